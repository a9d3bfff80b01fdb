"""A restore follows the cluster's own timelines, and a lost cluster is not replaced by an empty one."""

import os
import re
import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.host import free_port
from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import ASYNCHRONOUS, UpgradeCluster, make_directory, merged

from .cluster import FINISH, REVERT, BackupCluster, BackupNode

LATEST = ("restore", "--to-latest", "--force")


@pytest.fixture
def pair(scratch_dir: Path, pgherd: Product) -> Iterator[BackupCluster]:
    with BackupCluster(scratch_dir, pgherd, merged(ASYNCHRONOUS, {"postgresql": {"use_pg_rewind": True}}), 2) as cluster:
        cluster.bootstrap()
        cluster.mark("a")
        cluster.wait_for_replay()
        yield cluster


def history_file(cluster: BackupCluster, timeline: int) -> Path:
    return wait_until("the history file is archived", lambda: next(cluster.repository.glob(f"archive/test/*/{timeline:08}.history"), None))


def timeline_of(primary: BackupNode) -> int:
    return int(primary.scalar("SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)"), 16)


def wait_until_past(moment: float) -> None:
    """A target within a second of a promotion is refused for another reason."""
    wait_until("the promotion is in the past", lambda: time.time() > moment + 2)


def test_a_restore_does_not_follow_a_standby_that_was_promoted_outside_pgherd(pair: BackupCluster) -> None:
    primary = pair.leader()
    (standby,) = pair.others(primary)
    primary.binaries.hold("annotate")
    pair.run("pause", "--wait")
    standby.query("SELECT pg_promote()")
    wait_until_past(history_file(pair, 2).stat().st_mtime)
    after_b = pair.mark("b")
    pair.mark("c")
    primary.rest.request("POST", "/backup", {"kind": "wal"}).expect(200)
    into = ("--into", str(make_directory(pair.home / "copies") / "copy"), "--port", str(free_port()))
    for target in (LATEST[:2], after_b[:3]):
        refusal = pair.run(*target, *into, exit_code=1)
        assert "--timeline 1" in refusal and "--timeline 2" in refusal, refusal

    # The other branch now has the latest commit.
    standby.query("CREATE TABLE stray ()")
    segment = standby.write_segment()
    wait_until("that commit is archived", lambda: pair.is_archived(segment))
    pair.run("resume", "--wait")
    primary.binaries.release("annotate")
    wait_until("the lineage is recorded", lambda: "timeline 2 is not this cluster's" in primary.log(), 90)
    assert "on timeline 1" in pair.run("backup", "verify")
    for timeline in ("1", "2"):
        assert f"on timeline {timeline}" in pair.run(*LATEST, "--check", "--keep", "none", "--timeline", timeline)

    # The record outlasts the backups that had it.
    (first,) = primary.full_backups()
    pair.run("backup", "--full")
    pair.run("backup", "--full")
    assert first not in primary.full_backups()
    command = pair.mark("d")
    pair.mark("e")
    pair.run(*command, "--keep", "none")
    pair.run(*FINISH)
    pair.assert_tables("a", "b", "c", "d")


def test_a_switchover_does_not_reuse_the_timeline_of_a_promotion_outside_pgherd(pair: BackupCluster) -> None:
    (standby,) = pair.others(pair.leader())
    # Otherwise the standby might find the timeline in the repository in time.
    standby.binaries.hold("info")
    standby.query("SELECT pg_promote(wait => false)")
    history_file(pair, 2)
    wait_until("the standby is taken back", lambda: re.search("rewind|rewound", standby.log()))
    pair.wait_settled(OLD)
    pair.mark("b")
    pair.wait_until_eligible(standby)
    pair.run("switchover", "--candidate", standby.name, "--force")
    primary = pair.wait_settled(OLD)
    standby.binaries.release("info")
    assert timeline_of(primary) == 3
    segment = primary.write_segment()
    wait_until("the new timeline is archived", lambda: pair.is_archived(segment))


def test_a_target_after_a_revert_is_on_its_timeline_although_that_was_archived_late(pair: BackupCluster) -> None:
    command = pair.mark("b")
    pair.mark("c")
    pair.run(*command)
    pair.run(*REVERT)
    primary = pair.wait_settled(OLD)
    wait_until_past(time.time())
    target = primary.scalar("SELECT clock_timestamp()").isoformat()
    os.utime(history_file(pair, timeline_of(primary)), (0, time.time() + 5))
    pair.mark("d")
    pair.run("restore", "--to-time", target, "--force", "--keep", "none")
    pair.run(*FINISH)
    pair.assert_tables("a", "b", "c")


def test_a_member_that_has_lost_the_data_and_the_keys_creates_no_empty_database(scratch_dir: Path, pgherd: Product) -> None:
    with UpgradeCluster(scratch_dir, pgherd, ASYNCHRONOUS, 1) as cluster:
        node = cluster.bootstrap()
        record = node.store_dir.with_name("initialized")
        wait_until("the member has recorded its cluster", record.exists)
        node.terminate()
        for directory in (node.data_dir, node.wal_dir, node.tablespace):
            shutil.rmtree(directory)
        cluster.cli("remove", cluster.scope, stdin=f"{cluster.scope}\nYes I am aware\n").check_returncode()
        node.start()
        wait_until("the bootstrap is refused", lambda: "refusing to create an empty database" in node.log() and f"delete {record}" in node.log())
        assert not (node.data_dir / "PG_VERSION").exists()
        record.unlink()
        cluster.wait_settled(OLD)
