"""The two versions never share a WAL archive, in either direction and on any member."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.products import Product
from harness.wait import wait_until

from .archive import ArchiveCluster, ArchiveNode, SharedLinkCluster
from .binaries import NEW, OLD
from .cluster import ASYNCHRONOUS, REVERT, UPGRADE, UpgradeCluster, merged

FOREIGN_WAL = "still contains WAL of"


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product, request: pytest.FixtureRequest) -> Iterator[ArchiveCluster]:
    with getattr(request, "param", ArchiveCluster)(scratch_dir, pgherd) as cluster:
        cluster.bootstrap()
        cluster.archive_wal()
        yield cluster


def upgrade(cluster: ArchiveCluster) -> ArchiveNode:
    """Returns the kept standby, once the new version has archived WAL."""
    cluster.run(*UPGRADE)
    kept = cluster.kept()
    with cluster.without(kept):
        cluster.wait_settled(NEW)
        for node in cluster.nodes:
            node.wait_for_archive(NEW)
        cluster.archive_wal()
    return kept


@pytest.mark.parametrize("cluster", [SharedLinkCluster], ids=["shared_link"], indirect=True)
def test_revert_after_a_switchover_on_each_version(cluster: ArchiveCluster) -> None:
    """Both archives have a file 00000002.history, with different contents, and the kept standby's link points to the new one."""
    first_primary = cluster.switch_over()
    cluster.archive_wal()
    rows = first_primary.query("SELECT id FROM ledger ORDER BY id")
    kept = upgrade(cluster)
    with cluster.without(kept):
        second_primary = cluster.switch_over()
        cluster.archive_wal()
    assert len({(kept.archives / f"{version}/00000002.history").read_text() for version in (OLD, NEW)}) == 2

    cluster.run(*REVERT)
    assert cluster.wait_settled(OLD, 60) is kept
    for node in cluster.nodes:
        assert node.query("SELECT id FROM ledger ORDER BY id") == rows
        node.wait_for_archive(OLD)
    assert kept.script_calls() == [f"primary {NEW} {OLD}"]
    assert first_primary.script_calls() == [f"primary {OLD} {NEW}", f"replica {NEW} {OLD}"]
    assert second_primary.script_calls() == [f"replica {OLD} {NEW}", f"replica {NEW} {OLD}"]
    cluster.archive_wal()
    cluster.assert_separate_archives()


def assert_suspended_until_corrected(cluster: ArchiveCluster, primary: ArchiveNode, version: int) -> None:
    """Corrects one script after another. The primary is first, because the standbys wait for it."""
    for node in (primary, *cluster.others(primary)):

        def has_probed() -> bool:
            return node.version() == version and (FOREIGN_WAL in node.log() or not node.archive_is_suspended())

        wait_until(f"{node} has probed the archive", has_probed)
        assert node.archive_is_suspended(), f"{node} uses the archive of the other version"
        wait_until("the primary is writable", lambda: primary.rest.healthy("/primary"), 30)
        primary.query("UPDATE accounts SET balance = balance + 1 WHERE id = 1")
        node.install_script()
        node.wait_for_archive(version)
    assert cluster.wait_settled(version) is primary
    cluster.archive_wal()
    cluster.assert_separate_archives()


def test_a_script_that_does_nothing(cluster: ArchiveCluster) -> None:
    primary = cluster.leader()
    for node in cluster.nodes:
        node.install_script(None)
    with cluster.background(*UPGRADE, "--keep", "none"):
        assert cluster.wait_for_phase("finishing", "done", "aborted") != "aborted", cluster.upgrade()
        assert_suspended_until_corrected(cluster, primary, NEW)
        cluster.wait_for_phase("done")


def test_a_script_that_ignores_its_arguments_on_revert(cluster: ArchiveCluster) -> None:
    for node in cluster.nodes:
        node.install_script(str(NEW))
    kept = upgrade(cluster)
    cluster.run(*REVERT)
    assert_suspended_until_corrected(cluster, kept, OLD)


def test_a_standby_that_has_streamed_takes_over_while_its_script_hangs(scratch_dir: Path, pgherd: Product) -> None:
    with ArchiveCluster(scratch_dir, pgherd, size=2) as cluster:
        primary = cluster.bootstrap()
        (standby,) = cluster.others(primary)
        cluster.run(*UPGRADE, "--keep", "none")
        standby.wait_for_archive(NEW)
        standby.terminate()
        standby.remove_data()
        standby.script.write_text(f'#!/bin/sh\necho "$@" >{standby.home}/hangs\nexec sleep 600\n')
        standby.start()
        cluster.wait_settled(NEW)
        wait_until("the script has begun", (standby.home / "hangs").exists)
        primary.query("INSERT INTO ledger VALUES (1)")
        cluster.wait_until_eligible(standby)

        primary.kill()
        wait_until(f"{standby} is promoted", lambda: not standby.scalar("SELECT pg_is_in_recovery()"), 45)
        assert standby.query("SELECT id FROM ledger") == [(1,)]
        assert standby.archive_is_suspended()


def test_the_check_refuses_a_script_that_cannot_be_run(scratch_dir: Path, pgherd: Product) -> None:
    with ArchiveCluster(scratch_dir, pgherd, ASYNCHRONOUS, size=1) as cluster:
        cluster.bootstrap().script.chmod(0o644)
        result = cluster.cli(*UPGRADE, "--keep", "none", "--check")
        assert result.returncode != 0 and "cannot be run" in result.stdout + result.stderr, result


def test_the_check_refuses_an_archive_command_beside_an_archive_library(scratch_dir: Path, pgherd: Product) -> None:
    with ArchiveCluster(scratch_dir, pgherd, ASYNCHRONOUS, size=1) as cluster:
        node = cluster.bootstrap()
        cluster.patch_config({"postgresql": {"parameters": {"archive_library": "basic_archive"}}})
        wait_until("the library is set", lambda: node.scalar("SHOW archive_library"))
        assert "both archive_command and archive_library" in cluster.run(*UPGRADE, "--keep", "none", "--check", exit_code=1)


def test_a_former_primary_keeps_the_wal_that_its_archive_library_has_not_archived(scratch_dir: Path, pgherd: Product) -> None:
    """Without its directory, the library archives nothing."""
    dynamic = merged(ASYNCHRONOUS, {"postgresql": {"parameters": {"archive_mode": "on", "archive_library": "basic_archive"}}})
    with UpgradeCluster(scratch_dir, pgherd, dynamic, size=2) as cluster:
        former = cluster.bootstrap()
        segment = former.scalar("SELECT pg_walfile_name(pg_switch_wal())")
        cluster.wait_for_replay()
        cluster.run("switchover", "--force")
        saved = former.store_dir.with_name("backup") / "unarchived" / segment
        wait_until("the segment is saved and reported", lambda: saved.exists() and "archive_library requires" in " ".join(cluster.cli("status").stdout.split()))
