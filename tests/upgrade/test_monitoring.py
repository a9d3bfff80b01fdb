"""What the summary, the metrics and the events show during an upgrade."""

from harness.wait import wait_until

from .cluster import UPGRADE, UpgradeCluster


def test_an_upgrade_is_shown_as_planned_work(cluster: UpgradeCluster) -> None:
    leader, summaries = cluster.leader(), []

    def has_finished() -> bool:
        summaries.append(leader.rest.get("/summary", timeout=10).expect(200).json())
        return summaries[-1].get("operation", {}).get("upgrade", {}).get("phase") == "unconfirmed"

    with cluster.background(*UPGRADE):
        wait_until("the upgrade is unconfirmed", has_finished, 180, 0.2)
    paused = [summary for summary in summaries if "writes are paused" in summary.get("operation", {}).get("text", "")]
    assert paused
    assert [summary for summary in paused if summary["level"] != "ok"] == []

    wait_until("pgherd status is OK", lambda: cluster.cli("status").returncode == 0, 30)
    assert "In progress: major upgrade" in cluster.run("list")
    kept = next(node for node in cluster.nodes if node.name == cluster.upgrade()["kept"])
    diagnosis = cluster.cli("doctor", node=kept).stdout
    assert "Note: major upgrade" in diagnosis and "not running" not in diagnosis
    for node in cluster.nodes:
        (series,) = [line for line in node.rest.get("/metrics").expect(200).text.splitlines() if line.startswith("pgherd_upgrade_planned_stop")]
        assert series.endswith(" 1" if node is kept else " 0")
    events = leader.rest.get("/events?type=upgrade.phase").expect(200).json()["events"]
    assert [event["data"]["phase"] for event in events][-3:] == ["switching", "finishing", "unconfirmed"]
