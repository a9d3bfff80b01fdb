"""Restores in place, under writes."""

import pytest

from harness.clients import missing_rows
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import STRICT_QUORUM, has_line

from .cluster import FINISH, REVERT, Accident, BackupCluster


@pytest.mark.smoke
def test_a_dropped_table_returns_on_every_member(cluster: BackupCluster) -> None:
    cluster.patch_config(STRICT_QUORUM | {"postgresql": {"parameters": {"work_mem": "9MB"}}})
    with cluster.writers() as writers:
        accident = Accident(cluster, writers)
        output = cluster.run(*accident.command)
        assert has_line(output, "discards", "commits since"), output
        assert cluster.wait_restored().has_table("accounts")
        assert "rejects pgherd's connections" not in cluster.leader().log()
        assert not cluster.kept().postgres_pids()
        cluster.run(*FINISH)
        cluster.wait_settled(OLD)
        accident.assert_undone()
    assert {node.scalar("SHOW work_mem") for node in cluster.nodes} == {"9MB"}


def test_a_failover_before_the_target(cluster: BackupCluster) -> None:
    with cluster.writers() as writers:
        former = cluster.leader()
        former.kill()
        wait_until("another member leads", lambda: cluster.leader() not in (None, former))
        former.start()
        cluster.wait_settled(OLD)
        accident = Accident(cluster, writers)
        cluster.run(*accident.command)
        cluster.run(*FINISH)
        cluster.wait_settled(OLD)
        accident.assert_undone()


@pytest.mark.parametrize("options", [(), ("--from-repository",)], ids=["kept_standby", "repository"])
def test_a_revert_returns_every_commit_from_before_the_restore(cluster: BackupCluster, options: tuple[str, ...]) -> None:
    with cluster.writers() as writers:
        command = cluster.mark("first")
        cluster.mark("second")
        cluster.wait_for_writes(writers)
    cluster.run(*command)
    assert not cluster.wait_restored().has_table("second")
    cluster.mark("abandoned")
    cluster.run(*REVERT, *options)
    cluster.assert_tables("first", "second")
    for node in cluster.nodes:
        assert not missing_rows(node.conninfo(), writers.acks())
    cluster.run("backup", "verify")


def test_further_restores_pick_the_timeline_of_their_target(cluster: BackupCluster) -> None:
    first, second, third = (cluster.mark(table) for table in ("a", "b", "c"))
    cluster.run(*second)
    cluster.run(*FINISH)
    cluster.assert_tables("a", "b")
    after_restore = cluster.mark("d")
    cluster.mark("e")
    for command, tables in ((third, "abc"), (after_restore, "abd"), (first, "a")):
        cluster.run(*command)
        cluster.run(*FINISH)
        cluster.assert_tables(*tables)


def test_a_restore_point_and_a_position_as_targets(cluster: BackupCluster) -> None:
    primary = cluster.leader()
    cluster.mark("a")
    position = primary.scalar("SELECT pg_current_wal_insert_lsn()::text")
    cluster.mark("b")
    primary.query("SELECT pg_create_restore_point('it''s here')")
    cluster.mark("c")
    for target, tables in ((("--to-name", "it's here"), "ab"), (("--to-lsn", position), "a")):
        cluster.run("restore", *target, "--force")
        cluster.run(*FINISH)
        cluster.assert_tables(*tables)


def test_an_unreachable_target_changes_nothing(cluster: BackupCluster) -> None:
    postmasters, command = cluster.postmasters(), cluster.mark("a")
    for target, cause in (
        (("--to-time", "2020-01-01 00:00:00"), "earliest"),
        (("--to-time", "2200-01-01 00:00:00+00"), "the archive ends"),
        (("--to-name", "unknown"), "restore point"),
        (("--to-lsn", "FFFFFFFF/FFFFFFFF"), "does not have"),
    ):
        assert cause in cluster.run("restore", *target, "--force", exit_code=1)
    assert "The target can be reached." in cluster.run(*command, "--check")
    assert "Aborted" in cluster.cli(*command[:-1], stdin="n\n").stderr
    assert cluster.postmasters() == postmasters
    cluster.assert_tables("a")


def test_requests_that_would_spoil_a_revert_are_refused(cluster: BackupCluster) -> None:
    command = cluster.mark("a")
    cluster.mark("b")
    cluster.run(*command)
    cluster.wait_restored()
    assert "--finish" in cluster.cli("reinit", cluster.scope, cluster.kept().name, "--force").stdout
    cluster.run("pause")
    assert "maintenance mode" in cluster.run(*REVERT, exit_code=1)
    cluster.run("resume")
    cluster.kept().kill_agent()
    assert "--from-repository" in cluster.run(*REVERT, exit_code=1)
    cluster.start()
    wait_until("the kept standby has returned", lambda: cluster.kept().rest.healthy("/restore") and cluster.stage(cluster.kept()) == "stopped")
    cluster.run(*REVERT)
    cluster.assert_tables("a", "b")
