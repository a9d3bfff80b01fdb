"""With `backup.verify`, one member tests a restore on a schedule."""

import os
import signal
from pathlib import Path

import pytest

from harness.disks import MemoryDisk
from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import ASYNCHRONOUS, make_directory

from .cluster import BackupCluster, BackupNode

YEARLY = "0 4 1 1 *"


def schedule(cluster: BackupCluster, expression: str = YEARLY) -> None:
    """The first test is due at once."""
    cluster.patch_config({"backup": {"verify": expression}})


def scratch(node: BackupNode) -> Path:
    return node.store_dir.with_name("verify")


def has_files(node: BackupNode) -> bool:
    return scratch(node).exists() and any(scratch(node).iterdir())


def runs(cluster: BackupCluster) -> dict[str, int]:
    return {node.name: count for node in cluster.nodes if (count := node.log().count("testing a restore"))}


def metrics(node: BackupNode) -> str:
    return node.rest.get("/metrics").expect(200).text


def wait_until_passed(cluster: BackupCluster) -> None:
    cluster.wait_for_status("a restore test passed at")
    wait_until("no problem remains", lambda: not any(node.problems() for node in cluster.nodes))


def assert_alerts(cluster: BackupCluster, node: BackupNode, problem: str, *words: str) -> None:
    cluster.wait_for_status(*words)
    assert [line for line in metrics(node).splitlines() if f'problem="{problem}"' in line and line.endswith(" 1")]
    assert "restore test passed" not in cluster.cli("status").stdout and "pgherd_backup_verified_seconds{" not in metrics(node)
    assert not has_files(node) and runs(cluster) == {node.name: 1}


def test_one_standby_tests_the_backup_at_each_scheduled_time(cluster: BackupCluster) -> None:
    primary, standby = cluster.leader(), cluster.asynchronous_standby()
    assert "backup.verify" in cluster.cli("doctor").stdout
    schedule(cluster)
    cluster.wait_for_status("OK", "a restore test passed at", "its recovery took")
    wait_until("the primary has the metrics", lambda: "pgherd_backup_verified_recovery_seconds{" in metrics(primary))
    assert runs(cluster) == {standby.name: 1} and not has_files(standby)
    assert "backup.verify" not in cluster.cli("doctor").stdout

    cluster.stop_member(standby)
    assert "a restore test passed at" in " ".join(cluster.cli("status", node=primary).stdout.split())
    standby.start()
    cluster.wait_settled(OLD)
    assert runs(cluster) == {standby.name: 1}
    schedule(cluster, "* * * * *")
    wait_until("the test is repeated", lambda: sum(runs(cluster).values()) == 2, 120)


def test_neither_a_new_volume_nor_an_event_trigger_fails_the_test(single: BackupCluster) -> None:
    (node,) = single.nodes
    node.query("CREATE FUNCTION refuse() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN RAISE $$no DDL$$; END'")
    node.query("CREATE EVENT TRIGGER refuse ON ddl_command_start EXECUTE FUNCTION refuse()")
    single.run("backup")
    (make_directory(scratch(node)) / "lost+found").mkdir(mode=0o700)
    schedule(single)
    wait_until_passed(single)
    assert [path.name for path in scratch(node).iterdir()] == ["lost+found"]


def test_a_damaged_backup_fails_the_test(single: BackupCluster) -> None:
    single.run("backup", "--full")
    bundle = max(single.repository.glob("backup/test/latest/bundle/*"), key=lambda path: path.stat().st_size)
    bundle.write_bytes(bytes(bundle.stat().st_size))
    schedule(single)
    assert_alerts(single, single.leader(), "backup_verify_failed", "CRITICAL", "verify has failed")
    single.run("backup", "--full")
    single.run("backup", "verify")
    wait_until_passed(single)


def test_a_gap_in_the_wal_is_reported(single: BackupCluster) -> None:
    (node,) = single.nodes
    segments = [node.write_segment() for _ in range(3)]
    wait_until("the segments are archived", lambda: all(map(single.is_archived, segments)))
    # Without a schedule, no new backup bridges the gap.
    single.patch_config({"backup": {"full": "off", "incremental": "off"}})
    next(single.repository.glob(f"archive/test/*/*/{segments[1]}-*")).unlink()
    # A segment of the last minute's uploads may still be on its way.
    for segment in single.repository.glob("archive/test/*/*/*"):
        os.utime(segment, (0, segment.stat().st_mtime - 3600))
    latest = node.write_segment()
    wait_until("a later segment is archived", lambda: single.is_archived(latest))
    schedule(single)
    assert_alerts(single, node, "backup_verify_skipped", "restore test was skipped", segments[1])


def test_a_wrong_passphrase_is_reported(scratch_dir: Path, pgherd: Product) -> None:
    cluster = BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 2)
    cluster.backup["options"] = {"repo1-cipher-type": "aes-256-cbc", "repo1-cipher-pass": "right words"}
    with cluster:
        (standby,) = cluster.others(cluster.bootstrap())
        cluster.backup["options"]["repo1-cipher-pass"] = "wrong words"
        standby.reload()
        wait_until("the standby cannot read the repository", lambda: "repository_failing" in standby.problems())
        schedule(cluster)
        assert_alerts(cluster, standby, "backup_verify_skipped", "restore test was skipped", "passphrase")


def test_a_test_without_disk_space_is_reported_as_skipped(single: BackupCluster) -> None:
    (node,) = single.nodes
    with MemoryDisk(make_directory(scratch(node)), 20 << 20):
        schedule(single)
        assert_alerts(single, node, "backup_verify_skipped", "WARNING", "restore test was skipped")
    single.run("backup", "verify")
    wait_until_passed(single)


def test_a_failover_interrupts_the_test_and_another_member_repeats_it(scratch_dir: Path, pgherd: Product) -> None:
    with BackupCluster(scratch_dir, pgherd, size=2) as cluster:
        former = cluster.bootstrap()
        (standby,) = cluster.others(former)
        standby.binaries.hold("restore")
        schedule(cluster)
        wait_until("the test hangs", (standby.home / "held-restore").exists)
        former.kill()
        wait_until("the standby is promoted", lambda: standby.rest.healthy("/primary"))
        wait_until("the test is interrupted", lambda: "restore test was interrupted" in standby.log())
        assert not {"backup_verify_failed", "backup_verify_skipped"} & standby.problems()
        standby.binaries.release("restore")
        former.start()
        cluster.wait_for_status("a restore test passed at")
        assert not any(map(has_files, cluster.nodes))


@pytest.mark.parametrize("end", ["kill_agent", "terminate"])
def test_the_copy_does_not_outlast_the_agent(single: BackupCluster, end: str) -> None:
    (node,) = single.nodes
    schedule(single)
    pid = wait_until("the copy's server is running", lambda: (scratch(node) / "data/postmaster.pid").read_text().partition("\n")[0], interval=0.01)
    os.kill(int(pid), signal.SIGSTOP)
    getattr(node, end)()
    if end == "kill_agent":
        node.start()
    wait_until("the copy's server has exited", lambda: not Path(f"/proc/{pid}/cwd").exists())
    if end == "terminate":
        assert not has_files(node)
        node.start()
    wait_until_passed(single)
    assert not has_files(node)
