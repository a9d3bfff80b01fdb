"""A primary or a standby that advances is not given up while its link is saturated."""

from collections.abc import Callable
from pathlib import Path

from harness import slow_scenarios
from harness.clients import Session
from harness.disturbances import DEFAULT_TTL
from harness.impact import wait_ready
from harness.processes import frozen
from harness.products import Product
from harness.slow import MB, wait_for_replay
from harness.slow_cluster import Outcome, running_cluster
from harness.slow_scenarios import CREATE_BULK, Scenario, authentication_blocked, load_bulk
from harness.wait import wait_until

Measure = Callable[[Scenario], Outcome]

POSITION = "SELECT pg_current_wal_flush_lsn() - '0/0'"


def test_primary_is_kept_while_new_connections_wait_for_a_lock(measure: Measure) -> None:
    outcome = measure(slow_scenarios.CATALOG_LOCK)
    assert outcome.lost_commits == 0
    assert outcome.primary == "kept"


def test_commits_wait_for_a_standby_that_catches_up_after_a_failover(measure: Measure) -> None:
    outcome = measure(slow_scenarios.BULK_LOAD)
    assert outcome.lost_commits == 0
    assert outcome.asynchronous_s == 0
    assert outcome.primary == "moved"


def test_primary_is_kept_while_logins_wait_and_commits_wait_for_a_bulk_load(measure: Measure) -> None:
    outcome = measure(slow_scenarios.LOCKED_BULK_LOAD)
    assert outcome.lost_commits == 0
    assert outcome.primary == "kept"
    assert outcome.write_gap_s > DEFAULT_TTL, "the link did not delay the commits"


def test_lag_is_published_while_logins_wait_for_a_lock(scratch_dir: Path, pgherd: Product) -> None:
    with running_cluster(scratch_dir, pgherd, pgherd, ("--async",)) as cluster:
        primary = wait_ready(cluster)
        with Session(primary.conninfo(connect_timeout=10, tcp_user_timeout=0)) as session:
            session.query(CREATE_BULK)
            load_bulk(session, MB)
            session.query(POSITION)
            with authentication_blocked(primary):
                wait_until("the agent is rejected", lambda: "rejects" in primary.log_file.read_text())
                load_bulk(session, 20 * MB)
                ((position,),) = session.query(POSITION)
                wait_until("the position is published", lambda: cluster.json_key("status")["optime"] >= position, 30)


def test_standby_that_reads_nothing_for_a_while_stays_connected(scratch_dir: Path, pgherd: Product) -> None:
    with running_cluster(scratch_dir, pgherd, pgherd, ("--async",)) as cluster:
        primary = wait_ready(cluster)
        standby = cluster.others(primary)[0]
        receiver = standby.scalar("SELECT pid FROM pg_stat_wal_receiver")
        silence = f"SELECT extract(epoch FROM now() - reply_time) FROM pg_stat_replication WHERE application_name = '{standby.name}'"
        with Session(primary.conninfo(connect_timeout=10)) as session, frozen(lambda: [receiver]):
            session.query(CREATE_BULK)
            load_bulk(session, 50 * MB)
            wait_until("the connection has outlasted the TCP timeouts", lambda: (primary.scalar(silence) or 0) > 35, 50)
        wait_for_replay(cluster, primary)
        assert standby.scalar("SELECT pid FROM pg_stat_wal_receiver") == receiver


def test_primary_serves_during_a_stop_while_its_standbys_flush_slowly(scratch_dir: Path, pgherd: Product) -> None:
    with running_cluster(scratch_dir, pgherd, pgherd, ("--async",)) as cluster:
        primary = wait_ready(cluster)
        receivers = [standby.scalar("SELECT pid FROM pg_stat_wal_receiver") for standby in cluster.others(primary)]
        silence = "SELECT extract(epoch FROM now() - max(reply_time)) FROM pg_stat_replication"
        with Session(primary.conninfo(connect_timeout=10)) as session, frozen(lambda: receivers):
            session.query(CREATE_BULK)
            load_bulk(session, 50 * MB)
            primary.agent.terminate()
            wait_until("the standbys have confirmed nothing for long", lambda: session.query(silence)[0][0] > 35, 50)
            session.query("CREATE TABLE last_commit ()")
        assert primary.agent.wait(120) == 0
        successor = wait_until("a new primary", lambda: next((node for node in cluster.others(primary) if node.rest.healthy("/primary")), None))
        assert successor.scalar("SELECT to_regclass('last_commit') IS NOT NULL")
