"""The primary loses power while replay on a standby waits for a report."""

import contextlib
import time

import pytest

from harness.clients import Client, Pacing
from harness.wait import wait_until

from .cluster import OUTAGE_TIMEOUT, SHORT_TTL
from .sessions import CONFLICTS, blocked_replay, bootstrap_for_reports, session, session_state, surviving_sessions
from .variants import variants

# The default of max_standby_streaming_delay, in seconds.
DEFAULT_DELAY = 30


@variants()
def test_a_failover_does_not_wait_for_the_default_delay(cluster) -> None:
    primary = bootstrap_for_reports(cluster, f"{DEFAULT_DELAY}s")
    standby = cluster.others(primary)[0]
    with surviving_sessions(standby), blocked_replay(cluster, primary, [standby]):
        with primary.vanished():
            start = time.monotonic()
            successor = cluster.wait_for_writes()
            downtime = time.monotonic() - start
            print(f"\nwrites resumed after {downtime:.1f} s")
            assert downtime < DEFAULT_DELAY / 2
        assert cluster.assert_recovers() is successor


@pytest.mark.parametrize("conflict", CONFLICTS)
@variants()
def test_a_failover_terminates_only_the_sessions_that_block_replay(cluster, conflict) -> None:
    primary = bootstrap_for_reports(cluster)
    standbys = cluster.others(primary)
    with surviving_sessions(standbys[0]), surviving_sessions(standbys[-1]), blocked_replay(cluster, primary, standbys, conflict):
        with primary.vanished():
            successor = cluster.wait_for_writes()
        assert cluster.assert_recovers() is successor


# Without early failover there is no fencing vote, so only the reconnection needs the standby's replay.
@pytest.mark.parametrize("dynamic", [{}, SHORT_TTL | {"early_failover": False}], ids=["early", "lease_expiry"])
@variants("quorum")
def test_the_other_standby_confirms_the_commits_of_the_new_primary(cluster, dynamic) -> None:
    primary = bootstrap_for_reports(cluster, **dynamic)
    successor, other = cluster.others(primary)
    with surviving_sessions(other), blocked_replay(cluster, primary, [other]):
        with cluster.replication_blocked(primary, other):
            # Only the successor has this commit, which decides the election.
            cluster.wait_for_writes()
            with primary.vanished():
                assert cluster.wait_for_writes() is successor
                wait_until(f"{other} streams from {successor}", lambda: other.name in successor.streaming_standbys(), OUTAGE_TIMEOUT)
        assert cluster.assert_recovers() is successor
    cluster.assert_commits_waited()


class RepeatedReport(Client):
    def step(self, session, target) -> float:
        session.query("SELECT count(*), pg_sleep(5) FROM sales", timeout=OUTAGE_TIMEOUT)
        return 0


@variants("witness", witness_pg18=pytest.mark.smoke)
def test_reports_that_reconnect_do_not_prolong_a_failover(cluster) -> None:
    primary = bootstrap_for_reports(cluster)
    (standby,) = cluster.others(primary)
    with contextlib.ExitStack() as stack:
        for _ in range(40):
            stack.enter_context(session(standby, *CONFLICTS["snapshot"].report, database="reports"))
        stack.enter_context(blocked_replay(cluster, primary, [standby]))
        for _ in range(8):
            stack.enter_context(RepeatedReport(standby.local_target(dbname="reports"), pacing=Pacing(after_failure=0.05)))
        reload = "TRUNCATE sales; INSERT INTO sales SELECT generate_series(1, 1000)"
        with session(primary, *[reload] * 300, database="reports"), primary.vanished():
            assert cluster.wait_for_writes() is standby
    # After the first conflict, PostgreSQL cancels the reports without waiting for the agent.
    assert standby.log_file.read_text().count("terminating session") < 150
    wait_until("the configured delay applies again", lambda: standby.scalar("SHOW max_standby_streaming_delay") == "-1")
    assert cluster.assert_recovers() is standby


@variants("witness")
def test_with_remote_apply_commits_do_not_wait_for_a_report(cluster) -> None:
    cluster.dynamic["postgresql"]["parameters"]["synchronous_commit"] = "remote_apply"
    primary = bootstrap_for_reports(cluster)
    (standby,) = cluster.synchronous_standbys()
    conflict = CONFLICTS["table_lock"]
    with surviving_sessions(standby), session(standby, *conflict.report, database="reports") as report:
        primary.query(conflict.change[0], dbname="reports")
        assert cluster.wait_for_writes() is primary
        wait_until("the report has ended", lambda: session_state(standby, report) is None)
    cluster.assert_commits_waited()
