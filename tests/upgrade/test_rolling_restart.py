"""`pgherd restart --rolling` under writes through PgBouncer."""

import pytest

from harness.wait import wait_until

from .binaries import OLD
from .cluster import UpgradeCluster

RESTART = ("restart", UpgradeCluster.scope, "--rolling", "--force")


def change_max_connections(cluster: UpgradeCluster, difference: int) -> str:
    value = str(int(cluster.leader().scalar("SHOW max_connections")) + difference)
    cluster.run("edit-config", "-p", f"max_connections={value}", "--force")
    # A standby keeps a higher value for as long as the primary has it.
    for node in cluster.nodes if difference > 0 else [cluster.leader()]:
        wait_until(f"a restart is pending on {node}", lambda node=node: cluster.json_key(f"members/{node.name}").get("pending_restart"))
    return value


def restart(cluster: UpgradeCluster) -> dict:
    return cluster.json_key("operation")["restart"]


def wait_for_end(cluster: UpgradeCluster) -> dict:
    wait_until("the rolling restart has ended", lambda: restart(cluster)["phase"] != "restarting", 120)
    return restart(cluster)


def start_order(cluster: UpgradeCluster) -> list:
    return sorted(cluster.nodes, key=lambda node: node.scalar("SELECT pg_postmaster_start_time()"))


def assert_applied(cluster: UpgradeCluster, value: str) -> None:
    cluster.wait_settled(OLD)
    assert [node.scalar("SHOW max_connections") for node in cluster.nodes] == [value] * 3
    for node in cluster.nodes:
        wait_until(f"no restart is pending on {node}", lambda node=node: not node.rest.get("/patroni").expect(200).json().get("pending_restart"), 15)


@pytest.mark.parametrize("options", [(), ("--pending",)], ids=["all", "pending"])
@pytest.mark.parametrize("difference", [20, -20], ids=["raised", "lowered"])
def test_max_connections(cluster: UpgradeCluster, difference: int, options: tuple[str, ...]) -> None:
    primary = cluster.leader()
    with cluster.writers() as writers:
        value = change_max_connections(cluster, difference)
        cluster.run(*RESTART, *options)
        assert_applied(cluster, value)
        if difference > 0:
            assert start_order(cluster)[-1] is primary
            assert cluster.leader() is not primary
        else:
            assert start_order(cluster)[0] is primary
            assert cluster.leader() is primary
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
        cluster.assert_same_data(writers)


def test_continues_without_the_command(cluster: UpgradeCluster) -> None:
    with cluster.writers() as writers:
        value = change_max_connections(cluster, 10)
        with cluster.background(*RESTART) as command:
            command.kill()
            assert restart(cluster)["phase"] == "restarting"
        assert wait_for_end(cluster)["phase"] == "done", restart(cluster)
        assert_applied(cluster, value)
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
        cluster.assert_same_data(writers)


@pytest.mark.parametrize("step", [0, 1, 2])
def test_continues_after_the_leaders_agent_is_killed(cluster: UpgradeCluster, step: int) -> None:
    primary = cluster.leader()
    with cluster.writers() as writers:
        value = change_max_connections(cluster, 10)
        with cluster.background(*RESTART):
            wait_until(f"step {step} has begun", lambda: restart(cluster)["step"] >= step, interval=0.01)
            primary.kill_agent()
            assert restart(cluster)["phase"] == "restarting"
            primary.start()
            assert wait_for_end(cluster)["phase"] == "done", restart(cluster)
        assert_applied(cluster, value)
        cluster.wait_for_writes(writers)
        cluster.assert_same_data(writers)


def test_stops_at_the_first_failure(cluster: UpgradeCluster) -> None:
    primary = cluster.leader()
    first, second = cluster.others(primary)
    postmasters = cluster.postmasters()
    with cluster.writers() as writers:
        first.query("ALTER SYSTEM SET shared_preload_libraries = 'no_such_library'")
        output = cluster.run(*RESTART, exit_code=1)
        assert f"stopped at {first.name}" in output
        assert "no_such_library" in output
        assert (restart(cluster)["phase"], restart(cluster)["step"]) == ("failed", 0)
        cluster.wait_for_writes(writers)
        assert cluster.leader() is primary
        for node in (primary, second):
            assert node.postmaster_pid() == postmasters[node.name]
        assert writers.failures() == []

        first.query("ALTER SYSTEM RESET shared_preload_libraries")
        first.query("SELECT pg_reload_conf()")
        wait_until(f"{first} reports no problem", lambda: "no_such_library" not in cluster.key(f"members/{first.name}"), 30)
        cluster.wait_settled(OLD)
        cluster.run(*RESTART)
        cluster.wait_settled(OLD)
        cluster.assert_same_data(writers)
