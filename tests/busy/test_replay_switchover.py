"""Replay on a standby does not advance while the primary is healthy."""

import subprocess

import pytest

from harness.clients import longest_gap
from harness.node import Node
from harness.wait import wait_until

from .cluster import BusyCluster
from .sessions import blocked_replay, bootstrap_for_reports, pause_replay, session_state, surviving_sessions
from .variants import variants

# In seconds, with a margin for a loaded machine. The agent reports stalled replay after about 10 s.
SWITCHOVER_DOWNTIME, CONDITION_TIMEOUT = 15, 40


def switch_over(cluster: BusyCluster, candidate: Node) -> subprocess.CompletedProcess[str]:
    return cluster.cli("switchover", "--candidate", candidate.name, "--force")


def assert_short_downtime(cluster: BusyCluster) -> None:
    before, after = longest_gap(cluster.writers.acks())
    assert after.at - before.at < SWITCHOVER_DOWNTIME


def assert_switchover_resolves(cluster: BusyCluster, conflict: str) -> None:
    primary = bootstrap_for_reports(cluster)
    candidate = cluster.others(primary)[0]
    with surviving_sessions(candidate), blocked_replay(cluster, primary, [candidate], conflict):
        result = switch_over(cluster, candidate)
        assert result.returncode == 0, result.stdout + result.stderr
        assert cluster.assert_recovers() is candidate
    assert_short_downtime(cluster)


def wait_for_condition(cluster: BusyCluster, primary: Node, stalled: list[Node]) -> None:
    def is_reported() -> bool:
        problems = cluster.problems(primary)
        assert {member for problem, member in problems if problem == "replay_stalled"} == {node.name for node in stalled}, problems
        return True

    wait_until(f"pgherd status reports replay_stalled for {stalled or 'no member'}", is_reported, CONDITION_TIMEOUT, interval=1)


@variants(quorum_pg18=pytest.mark.smoke)
def test_a_switchover_terminates_a_query_with_a_conflicting_snapshot(cluster) -> None:
    assert_switchover_resolves(cluster, "snapshot")


@pytest.mark.parametrize("conflict", ["table_lock", "buffer_pin"])
@variants()
def test_a_switchover_terminates_a_conflicting_idle_transaction(cluster, conflict) -> None:
    assert_switchover_resolves(cluster, conflict)


@variants()
def test_paused_replay_on_the_candidate_causes_no_outage(cluster) -> None:
    """The switchover either succeeds, or is refused before the primary is stopped."""
    primary = cluster.bootstrap()
    candidate = cluster.others(primary)[0]
    pause_replay(cluster, candidate)
    if switch_over(cluster, candidate).returncode == 0:
        assert cluster.assert_recovers() is candidate
    else:
        assert cluster.wait_for_writes() is primary
        candidate.query("SELECT pg_wal_replay_resume()")
        assert cluster.assert_recovers() is primary
        assert cluster.writers.failures(primary.name) == []
    assert_short_downtime(cluster)


@variants()
def test_status_reports_replay_that_waits_for_a_query(cluster) -> None:
    primary = bootstrap_for_reports(cluster)
    standby = cluster.others(primary)[0]
    with blocked_replay(cluster, primary, [standby]) as (report,):
        wait_for_condition(cluster, primary, [standby])
        # No write depends on the replay, so the report may continue.
        assert session_state(standby, report) == "active"
        standby.query(f"SELECT pg_terminate_backend({report})")
    wait_for_condition(cluster, primary, [])
