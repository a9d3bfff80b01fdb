"""Agents and machines that die during a restore, and a repository that hangs."""

import pytest

from harness.clients import longest_gap
from harness.wait import wait_until
from upgrade.binaries import OLD

from .cluster import FINISH, REVERT, Accident, BackupCluster

# The command of pgBackRest that hangs in each phase.
HELD_COMMANDS = {"checking": "repo-ls", "keeping": "archive-push", "restoring": "restore"}


@pytest.mark.parametrize("phase", ["checking", "stopping", "keeping", "restoring", "unconfirmed"])
def test_all_agents_are_killed(cluster: BackupCluster, phase: str) -> None:
    """Before the data is overwritten, the restore may be aborted instead, and is then repeated."""
    primary = cluster.leader()
    with cluster.writers() as writers:
        accident = Accident(cluster, writers)
        if phase in ("checking", "restoring"):
            primary.binaries.hold(HELD_COMMANDS[phase])
        with cluster.background(*accident.command):
            if phase == "keeping":
                cluster.wait_for_phase("stopping")
                primary.binaries.hold(HELD_COMMANDS[phase])
            if phase in HELD_COMMANDS:
                primary.binaries.wait_until_held(HELD_COMMANDS[phase])
            cluster.wait_for_phase(phase)
            for node in cluster.nodes:
                node.kill_agent()
        for command in HELD_COMMANDS.values():
            primary.binaries.release(command)
        cluster.start()
        wait_until("the agents are back", lambda: all(node.rest.healthy("/restore") for node in cluster.nodes))
        if cluster.wait_for_phase("unconfirmed", "aborted") == "aborted":
            assert phase in ("checking", "stopping", "keeping")
            assert not cluster.wait_settled(OLD).has_table("accounts")
            cluster.run(*accident.command)
        cluster.run(*FINISH)
        cluster.wait_settled(OLD)
        accident.assert_undone()


def test_a_revert_needs_no_primary(cluster: BackupCluster) -> None:
    primary, command = cluster.leader(), cluster.mark("a")
    cluster.mark("b")
    primary.binaries.hold("restore")
    with cluster.background(*command):
        primary.binaries.wait_until_held("restore")
        primary.kill()
    primary.binaries.release("restore")
    cluster.run(*REVERT)
    assert cluster.leader() is cluster.kept()
    primary.start()
    cluster.assert_tables("a", "b")


def test_a_member_that_was_down_is_never_promoted_with_the_old_data(cluster: BackupCluster) -> None:
    command = cluster.mark("a")
    cluster.mark("b")
    cluster.wait_for_replay()
    absent = cluster.asynchronous_standby()
    cluster.stop_member(absent)
    cluster.run(*command)
    cluster.run(*FINISH)
    with cluster.without(absent):
        cluster.patch_config({"synchronous_mode": False})
        wait_until("no standby is synchronous", lambda: not cluster.synchronous_standbys())
        for node in cluster.nodes:
            node.kill()
    wait_until("the leader key has expired", lambda: not cluster.key("leader"))
    absent.start()
    wait_until(f"{absent} explains why it waits", lambda: "restore" in absent.rest.get("/explain").expect(200).text)
    assert not cluster.key("leader")
    cluster.dynamic = cluster.dynamic | {"synchronous_mode": False}
    cluster.start()
    cluster.assert_tables("a")


def test_a_hung_repository_delays_neither_a_switchover_nor_a_failover(cluster: BackupCluster) -> None:
    former, (successor,) = cluster.leader(), cluster.synchronous_standbys()
    for node in cluster.nodes:
        node.binaries.hold("all")
    with cluster.writers() as writers:
        former.query("SELECT pg_switch_wal()")
        former.binaries.wait_until_held("all")
        cluster.wait_until_eligible(successor)
        cluster.run("switchover", "--candidate", successor.name, "--force")
        cluster.wait_for_writes(writers)
        former.binaries.release("all")
        cluster.wait_settled(OLD)
        former.binaries.hold("all")
        successor.kill()
        cluster.wait_for_writes(writers)
        for node in cluster.nodes:
            node.binaries.release("all")
        successor.start()
        cluster.wait_settled(OLD)
        cluster.assert_same_data(writers)
    before, after = longest_gap(writers.acks())
    assert after.at - before.at < cluster.dynamic["ttl"]
    cluster.run("backup", "verify")


def test_a_damaged_backup_loses_nothing_even_without_a_kept_standby(cluster: BackupCluster) -> None:
    command = cluster.mark("a")
    cluster.mark("b")
    for bundle in cluster.repository.glob("backup/test/*/bundle/*"):
        bundle.unlink()
    assert "serves the data from before the restore" in cluster.run(*command, "--keep", "none", exit_code=1)
    cluster.assert_tables("a", "b")


def test_the_kept_standby_remains_usable_after_a_failed_revert_from_the_repository(cluster: BackupCluster) -> None:
    command = cluster.mark("a")
    cluster.mark("b")
    cluster.run(*command)
    primary = cluster.wait_restored()
    primary.binaries.hold("restore")
    primary.rest.request("POST", "/restore", {"action": "revert_from_repository"}).expect(202)
    primary.binaries.wait_until_held("restore")
    cluster.run(*REVERT)
    primary.binaries.release("restore")
    assert cluster.leader() is cluster.kept()
    cluster.assert_tables("a", "b")
