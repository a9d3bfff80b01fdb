"""A repository that is unavailable must harm neither the cluster nor the WAL that waits for it."""

import contextlib
from pathlib import Path

import psycopg
import pytest

from harness.disks import MemoryDisk
from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import ASYNCHRONOUS, DYNAMIC, merged

from .cluster import FINISH, BackupCluster

MB = 1 << 20


def test_a_cluster_with_full_disks_recovers_once_the_repository_is_back(scratch_dir: Path, pgherd: Product) -> None:
    dynamic = merged(DYNAMIC, {"postgresql": {"parameters": {"max_wal_size": "96MB"}}})
    cluster, segments = BackupCluster(scratch_dir, pgherd, dynamic, 2), []

    def all_disks_are_full() -> bool:
        for node in cluster.nodes:
            with contextlib.suppress(psycopg.Error):
                segments.append(node.write_segment())
        return all(len(list(node.wal_dir.glob("0" * 7 + "?" * 17))) >= 24 and not node.rest.healthy("/primary") for node in cluster.nodes)

    with MemoryDisk(cluster.nodes[0].wal_dir, 400 * MB), MemoryDisk(cluster.nodes[1].wal_dir, 400 * MB), cluster:
        primary = cluster.bootstrap()
        cluster.mark("a")
        with cluster.unmounted_repository():
            primary.write_segment()
            cluster.wait_for_status("will be full in")
            wait_until("all disks are full", all_disks_are_full, 180)
        cluster.wait_settled(OLD, 240)
        cluster.mark("b")
        cluster.assert_tables("a", "b")
        wait_until("all WAL is archived", lambda: all(map(cluster.is_archived, segments)))
        wait_until("no problem remains", lambda: not any(node.problems() for node in cluster.nodes), 90, 1)


@pytest.mark.parametrize("outage", [pytest.param("unmounted", marks=pytest.mark.smoke), "hung"])
def test_wal_beyond_the_limit_is_dropped_and_a_backup_follows(scratch_dir: Path, pgherd: Product, outage: str) -> None:
    cluster = BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 1)
    cluster.backup["options"] = {"archive-push-queue-max": "48MB"}
    with cluster:
        primary = cluster.bootstrap()
        with contextlib.ExitStack() as stack:
            if outage == "hung":
                primary.binaries.hold("all")
                stack.callback(primary.binaries.release, "all")
            else:
                stack.enter_context(cluster.unmounted_repository())
            first, *_ = (primary.write_segment() for _ in range(12))
            wait_until("the WAL is removed", lambda: primary.query("CHECKPOINT") or not (primary.wal_dir / first).exists(), 90, 1)
        wait_until("a backup follows the gap", lambda: len(primary.backups()["recoverable"]) == 2, 120, 1)
        assert "archive_gap" in primary.problems()


@pytest.mark.parametrize("event", ["switchover", "crash"])
def test_a_former_primary_rejoins_and_keeps_its_wal_while_the_repository_hangs(scratch_dir: Path, pgherd: Product, event: str) -> None:
    with BackupCluster(scratch_dir, pgherd, size=2) as cluster:
        former = cluster.bootstrap()
        (successor,) = cluster.others(former)
        for node in cluster.nodes:
            node.binaries.hold("all")
        segments = [former.write_segment() for _ in range(3)]
        former.query("CHECKPOINT")
        cluster.wait_until_eligible(successor)
        if event == "switchover":
            cluster.run("switchover", "--candidate", successor.name, "--force")
        else:
            successor.freeze()
            former.query("SELECT pg_terminate_backend(pid) FROM pg_stat_replication")
            former.query("SET synchronous_commit = local; CREATE TABLE diverged ()")
            former.kill()
            successor.thaw()
            wait_until("the standby is promoted", lambda: successor.rest.healthy("/primary"))
            former.start()
        cluster.wait_settled(OLD, 60)

        def segments_have_left_pg_wal() -> bool:
            for _ in range(4):
                successor.write_segment()
            for node in (successor, former):
                node.query("CHECKPOINT")
                cluster.wait_for_replay()
            return not (former.wal_dir / segments[-1]).exists()

        wait_until("the former primary has removed the segments", segments_have_left_pg_wal, 90, 1)
        former.binaries.release("all")
        wait_until("the former primary has archived them", lambda: all(map(cluster.is_archived, segments)))
        successor.binaries.release("all")
        cluster.run("backup", "verify")


@pytest.mark.parametrize("remedy", ["repair", "discard"])
def test_a_former_primary_that_cannot_save_its_wal_waits_for_the_repository(scratch_dir: Path, pgherd: Product, remedy: str) -> None:
    with BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 2) as cluster:
        former = cluster.bootstrap()
        (successor,) = cluster.others(former)
        with MemoryDisk(former.store_dir.with_name("backup") / "unarchived", MB):
            for node in cluster.nodes:
                node.binaries.hold("archive-push")
            segments = [former.write_segment() for _ in range(3)]
            cluster.wait_for_replay()
            cluster.run("switchover", "--candidate", successor.name, "--force")
            cluster.wait_for_status("discard_unsaved_wal")
            assert not successor.streaming_standbys()
            if remedy == "discard":
                cluster.run("edit-config", "-s", "discard_unsaved_wal=true", "--force")
            else:
                former.binaries.release("archive-push")
                wait_until("the former primary has archived its WAL", lambda: all(map(cluster.is_archived, segments)), 120)
            cluster.wait_settled(OLD)


def test_a_restore_does_not_wait_for_the_archiver(cluster: BackupCluster) -> None:
    primary = cluster.leader()
    primary.binaries.hold("archive-push")
    command = cluster.mark("a")
    cluster.mark("b")
    segments = [primary.write_segment() for _ in range(3)]
    cluster.run(*command)
    primary.binaries.release("archive-push")
    cluster.run(*FINISH)
    cluster.assert_tables("a")
    wait_until("the discarded WAL is archived", lambda: all(map(cluster.is_archived, segments)))


def test_verify_gives_up_before_the_disk_is_full(single: BackupCluster) -> None:
    """The backup fits, but the replay needs more."""
    single.leader().query("CREATE TABLE bulk AS SELECT repeat('x', 1900) FROM generate_series(1, 200000)")
    with MemoryDisk(single.home / "scratch", 450 * MB) as disk:
        output = single.run("backup", "verify", "--scratch", str(disk.path), exit_code=1)
        assert "was abandoned" in output and "No space left" not in output
        assert not list(disk.path.iterdir())
