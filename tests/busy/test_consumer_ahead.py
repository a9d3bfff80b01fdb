"""A subscriber either waits for the standbys that may be promoted, or is stopped or reported if it was ahead of the new primary."""

import contextlib
import re
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import psycopg
import pytest

from harness.node import Node
from harness.processes import chown_to_postgres, spawn, unprivileged
from harness.wait import wait_until

from .cluster import SHORT_TTL, BusyCluster
from .sessions import session
from .variants import variants

# Skips 48 MB of WAL positions, as a bulk load would.
BULK_LOAD = "SELECT pg_logical_emit_message(false, 'load', ''), pg_switch_wal() FROM generate_series(1, 4)"
INSERT = "INSERT INTO orders SELECT FROM generate_series(1, 10)"
ORDERS = "TABLE orders ORDER BY id"
# Standbys that receive no WAL then remain candidates, and the primary steps down only after half of `ttl`.
STRICT = {"synchronous_mode_strict": True, "ttl": 40, "loop_wait": 2}


class Subscriber:
    def __init__(self, home: Path) -> None:
        self.home = home

    def query(self, statement: str) -> list[tuple]:
        with psycopg.connect(host=str(self.home), port=5432, user="postgres", dbname="postgres", autocommit=True) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def subscribe(self, primary: Node) -> None:
        self.query(f"CREATE SUBSCRIPTION feed CONNECTION $${primary.conninfo()}$$ PUBLICATION feed")
        wait_until("the table is synchronized", lambda: self.query("SELECT srsubstate FROM pg_subscription_rel") in ([("s",)], [("r",)]))

    def disable(self) -> None:
        self.query("ALTER SUBSCRIPTION feed DISABLE")
        wait_until("the apply worker exits", lambda: self.query("SELECT pid FROM pg_stat_subscription") == [(None,)])

    def follow(self, primary: Node) -> None:
        self.query(f"ALTER SUBSCRIPTION feed CONNECTION $${primary.conninfo()}$$")
        self.query("ALTER SUBSCRIPTION feed ENABLE")

    def assert_complete(self, primary: Node) -> None:
        primary.query(INSERT, connect_timeout=10)
        wait_until("the subscriber has exactly the primary's rows", lambda: self.query(ORDERS) == primary.query(ORDERS))


@pytest.fixture
def subscriber(cluster: BusyCluster) -> Iterator[Subscriber]:
    home, bin_dir = cluster.home / "subscriber", cluster.bin_dir
    home.mkdir()
    chown_to_postgres(home)
    subprocess.run(unprivileged([bin_dir / "initdb", "--no-sync", "--username=postgres", home / "data"]), check=True, capture_output=True, cwd=home)
    options = ["--port=5432", "--listen_addresses=", "--wal_retrieve_retry_interval=200ms", "--wal_receiver_status_interval=1"]
    process = spawn(unprivileged([bin_dir / "postgres", "-D", home / "data", "-k", home, *options]), home / "postgres.log")
    try:
        server = Subscriber(home)
        wait_until("the subscriber accepts connections", lambda: server.query("SELECT 1"))
        yield server
    finally:
        process.send_signal(signal.SIGQUIT)
        process.wait(30)


def conditions(node: Node, kind: str) -> list[dict]:
    return [condition for condition in node.rest.get("/patroni").expect(200).json()["pgherd"]["conditions"] if condition["id"] == kind]


def is_unchecked(primary: Node) -> bool:
    return (primary.data_dir / "pg_replslot/feed/pgherd_unchecked").exists()


def has_lease(primary: Node) -> bool:
    return bool(re.search(rf"LEASE +ACTIVE +WRITE +{primary.agent.pid} ", Path("/proc/locks").read_text()))


def is_held(primary: Node) -> bool:
    pid = primary.scalar("SELECT active_pid FROM pg_replication_slots WHERE slot_name = 'feed'")
    return bool(re.search(rf"BREAKER +READ +{pid} ", Path("/proc/locks").read_text()))


def is_recorded(primary: Node) -> bool:
    """Unlike the condition, the file is up to date as soon as the slot has been checked."""
    return (primary.store_dir.with_name("consumers_ahead") / "feed").exists()


def can_wait(primary: Node) -> bool:
    return primary.scalar("SELECT current_setting('server_version_num')::int >= 170000")


def bootstrap(cluster: BusyCluster, subscriber: Subscriber, waits: bool = True, **dynamic: object) -> Node:
    primary = cluster.bootstrap(manage_synchronized_standby_slots=waits, postgresql={"parameters": {"wal_level": "logical"}}, **dynamic)
    # A sequence could repeat the ids of lost rows.
    primary.query("CREATE TABLE orders (id uuid DEFAULT gen_random_uuid()); CREATE PUBLICATION feed FOR TABLE orders")
    subscriber.query("CREATE TABLE orders (id uuid)")
    subscriber.subscribe(primary)
    subscriber.assert_complete(primary)
    return primary


def wait_for_failover_slot(primary: Node) -> None:
    wait_until("the slot is a failover slot", lambda: primary.scalar("SELECT failover FROM pg_replication_slots WHERE slot_name = 'feed'"))
    wait_until("the change is logged", lambda: "set failover = true on replication slot feed" in primary.log_file.read_text())
    wait_until("the slot is not reported", lambda: not conditions(primary, "consumer_not_waiting"))


def wait_for_copies(cluster: BusyCluster, primary: Node, is_native: bool = False) -> None:
    def are_safe() -> bool:
        primary.query("CHECKPOINT")
        copy = f"SELECT count(*) FROM pg_replication_slots WHERE slot_name = 'feed' AND {'synced AND NOT temporary' if is_native else 'true'}"
        return all(node.scalar(copy) and node.rest.get("/patroni").json()["pgherd"].get("safe_slots") == ["feed"] for node in cluster.others(primary))

    wait_until("all copies are safe", are_safe, timeout=180, interval=1)
    cluster.wait_synchronous()


def lose_primary_during_load(
    cluster: BusyCluster, subscriber: Subscriber, primary: Node, waits: bool, await_successor: Callable[[], Node] | None = None
) -> Node:
    """The standbys lack the load and the next rows when the power fails. Returns the new primary; the subscription is disabled."""
    before = len(subscriber.query(ORDERS))
    waiting = """SELECT count(*) FROM pg_stat_activity JOIN pg_replication_slots ON active_pid = pid
        WHERE slot_name = 'feed' AND wait_event ILIKE '%StandbyConfirmation'"""
    with contextlib.ExitStack() as outage:
        outage.enter_context(cluster.replication_blocked(primary))
        primary.query(BULK_LOAD)
        outage.enter_context(session(primary, running=INSERT))
        commit = f"SELECT count(*) FROM pg_stat_activity WHERE query = '{INSERT}' AND wait_event = 'SyncRep'"
        wait_until("the commit waits for a standby", lambda: primary.scalar(commit))
        if waits:
            wait_until("the subscriber waits for the standbys", lambda: primary.scalar(waiting))
        else:
            wait_until("the subscriber has rows that no standby has", lambda: len(subscriber.query(ORDERS)) > before)
        with primary.vanished():
            subscriber.disable()
            successor = (await_successor or cluster.wait_for_writes)()
            outage.close()
    assert successor is not primary
    return successor


def slots(primary: Node) -> dict[str, str]:
    return dict(primary.query("SELECT slot_name, slot_type FROM pg_replication_slots WHERE slot_name LIKE '%feed'"))


def resume(subscriber: Subscriber, primary: Node, problem: str, unacknowledged: set[tuple]) -> None:
    """Follows the hint of the problem. The subscriber must then have each row once."""
    subscriber.disable()
    (fork,), (statement,) = re.findall(r"the WAL ended at (\w+/\w+)", problem), re.findall(r"SELECT [^;]+", problem)
    subscriber.query(f"SELECT pg_replication_origin_advance('pg_' || oid, '{fork}') FROM pg_subscription")
    primary.query(statement)
    subscriber.follow(primary)
    wait_until("the subscriber has every row", lambda: sorted(subscriber.query(ORDERS)) == sorted({*primary.query(ORDERS), *unacknowledged}))
    wait_until("the condition ends", lambda: not conditions(primary, "consumer_ahead"))
    assert slots(primary) == {"feed": "logical"}


@pytest.mark.parametrize("cluster", [("quorum", 15)], ids=["quorum_pg15"], indirect=True)
@pytest.mark.parametrize("is_permanent", [pytest.param(False, marks=pytest.mark.smoke, id="own"), pytest.param(True, id="permanent")])
def test_a_subscriber_that_was_ahead_is_stopped_and_resumes_without_a_gap(cluster, subscriber, is_permanent) -> None:
    former = bootstrap(cluster, subscriber, **STRICT)
    if is_permanent:
        cluster.run("edit-config", "-s", "slots.feed={type: logical, database: postgres, plugin: pgoutput}", "--force")
    wait_for_copies(cluster, former)
    primary = lose_primary_during_load(cluster, subscriber, former, waits=False)
    unacknowledged = set(subscriber.query(ORDERS)) - set(primary.query(ORDERS))
    primary.query(INSERT)
    subscriber.follow(primary)
    wait_until("the subscriber is stopped", lambda: slots(primary) == {"feed": "physical", "pgherd_kept_feed": "logical"})

    # The setting applies to later failovers. Without it, a permanent slot must not be created again.
    cluster.run("edit-config", "-s", "manage_synchronized_standby_slots=false", "--force", node=primary)
    before = subscriber.query(ORDERS)
    for statement in (BULK_LOAD, BULK_LOAD, INSERT):
        primary.query(statement)
    primary.kill_agent()
    primary.start()
    assert cluster.assert_recovers() is primary
    (text,) = cluster.wait_for_problem(primary, "consumer_ahead", primary)
    assert slots(primary)["feed"] == "physical"
    assert subscriber.query(ORDERS) == before

    resume(subscriber, primary, text, unacknowledged)


@pytest.mark.smoke
@pytest.mark.parametrize("cluster", [("quorum", 15)], ids=["quorum_pg15"], indirect=True)
def test_a_subscriber_that_was_ahead_receives_no_later_row_however_slow_the_agent_is(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, **STRICT)
    wait_for_copies(cluster, former)
    primary = lose_primary_during_load(cluster, subscriber, former, waits=False)
    before = subscriber.query(ORDERS)
    unacknowledged = set(before) - set(primary.query(ORDERS))
    wait_until("the agent holds the lease", lambda: has_lease(primary))
    # The subscriber would skip the first rows, and receive the last.
    for statement in (INSERT, BULK_LOAD, BULK_LOAD, INSERT):
        primary.query(statement)
    assert cluster.assert_recovers() is primary

    primary.agent.send_signal(signal.SIGSTOP)
    try:
        subscriber.follow(primary)
        wait_until("the walsender is held, or has sent rows", lambda: is_held(primary) or subscriber.query(ORDERS) != before)
    finally:
        primary.agent.send_signal(signal.SIGCONT)
    wait_until("the subscriber is stopped", lambda: slots(primary) == {"feed": "physical", "pgherd_kept_feed": "logical"})
    (text,) = cluster.wait_for_problem(primary, "consumer_ahead", primary)
    assert subscriber.query(ORDERS) == before
    resume(subscriber, primary, text, unacknowledged)
    wait_until("the lease has ended", lambda: not has_lease(primary))


@pytest.mark.parametrize("cluster", [("quorum", 15)], ids=["quorum_pg15"], indirect=True)
def test_a_subscriber_that_returns_before_the_agent_has_seen_the_promotion_is_refused(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, **STRICT)
    wait_for_copies(cluster, former)

    def freeze_agent_during_promotion() -> Node:
        def promoted() -> Node | None:
            return next((node for node in cluster.others(former) if not (node.data_dir / "standby.signal").exists()), None)

        successor = wait_until("a standby leaves recovery", promoted, interval=0.001)
        successor.agent.send_signal(signal.SIGSTOP)
        try:
            before = subscriber.query(ORDERS)
            wait_until("the promotion ends", lambda: not successor.scalar("SELECT pg_is_in_recovery()"))
            unacknowledged.update(set(before) - set(successor.query(ORDERS)))
            for statement in (INSERT, BULK_LOAD, BULK_LOAD, INSERT):
                successor.query(f"SET synchronous_commit = local; {statement}")
            subscriber.follow(successor)
            log = subscriber.home / "postgres.log"
            wait_until("the subscriber has connected", lambda: "xid-pgherd" in log.read_text() or is_held(successor) or subscriber.query(ORDERS) != before)
            assert subscriber.query(ORDERS) == before
        finally:
            successor.agent.send_signal(signal.SIGCONT)
        return successor

    unacknowledged: set[tuple] = set()
    primary = lose_primary_during_load(cluster, subscriber, former, waits=False, await_successor=freeze_agent_during_promotion)
    wait_until("the subscriber is stopped", lambda: slots(primary) == {"feed": "physical", "pgherd_kept_feed": "logical"})
    assert cluster.assert_recovers() is primary
    (text,) = cluster.wait_for_problem(primary, "consumer_ahead", primary)
    resume(subscriber, primary, text, unacknowledged)


@pytest.mark.parametrize("cluster", [("quorum", 15)], ids=["quorum_pg15"], indirect=True)
def test_an_absent_consumer_prevents_neither_archiving_with_gzip_nor_a_restart(cluster) -> None:
    archive = cluster.home / "archive"
    parameters = {"wal_level": "logical", "archive_mode": "on", "archive_command": f"gzip -c %p > {archive}/%f"}
    former = cluster.bootstrap(postgresql={"parameters": parameters})
    former.query("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
    wait_for_copies(cluster, former)
    with former.vanished():
        primary = cluster.wait_for_writes()
        wait_until("the agent holds the lease", lambda: has_lease(primary))
        archive.mkdir()
        chown_to_postgres(archive)
        primary.query("SELECT pg_switch_wal()")
        wait_until("the history file is archived", (primary.data_dir / "pg_wal/archive_status/00000002.history.done").exists)
    assert cluster.assert_recovers() is primary

    # As after a crash while consumers are refused.
    standby = cluster.others(primary)[0]
    wait_for_copies(cluster, primary)
    (standby.data_dir / "pg_replslot/feed/xid-pgherd-checks-consumer").mkdir()
    standby.kill_postmaster()
    assert cluster.assert_recovers() is primary


@pytest.mark.parametrize("cluster", [("quorum", 15)], ids=["quorum_pg15"], indirect=True)
def test_a_subscriber_whose_first_connection_was_missed_is_stopped_and_the_copies_leave_slots_free(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, **STRICT)
    wait_for_copies(cluster, former)
    primary = lose_primary_during_load(cluster, subscriber, former, waits=False)
    wait_until("the slot is copied", lambda: "pgherd_kept_feed" in slots(primary))
    primary.query(BULK_LOAD)
    primary.query(BULK_LOAD)
    # As a connection that confirms the subscriber's position, and then fails.
    primary.kill_agent()
    primary.query("SELECT pg_replication_slot_advance('feed', pg_current_wal_lsn())")
    primary.start()
    assert cluster.assert_recovers() is primary

    free = "current_setting('max_replication_slots')::int - (SELECT count(*) FROM pg_replication_slots)"
    primary.query(f"SELECT pg_create_physical_replication_slot('other' || n) FROM generate_series(1, {free}) n")
    wait_until("the copy has given up its slot", lambda: slots(primary) == {"feed": "logical"})
    subscriber.follow(primary)
    wait_until("the subscriber is stopped", lambda: slots(primary) == {"feed": "physical"})


@pytest.mark.parametrize("cluster", [("quorum", 15)], ids=["quorum_pg15"], indirect=True)
def test_a_subscriber_that_the_new_wal_has_passed_is_stopped_also_on_the_next_primary(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, **STRICT)
    wait_for_copies(cluster, former)
    primary = lose_primary_during_load(cluster, subscriber, former, waits=False)
    for statement in (INSERT, BULK_LOAD, BULK_LOAD):
        primary.query(statement)
    subscriber.follow(primary)
    wait_until("the subscriber is stopped", lambda: slots(primary) == {"feed": "physical", "pgherd_kept_feed": "logical"})

    assert cluster.assert_recovers() is primary
    refusal = cluster.cli("switchover", "--force", node=primary)
    assert refusal.returncode == 1 and "only this primary keeps its changes" in refusal.stdout, refusal
    wait_until("no standby has a readable copy", lambda: all(slots(node) == {"feed": "physical"} for node in cluster.others(primary)))
    with primary.vanished():
        successor = cluster.wait_for_writes()
        cluster.wait_for_problem(successor, "consumer_ahead", successor)
        assert slots(successor) == {"feed": "physical"}


@variants("quorum")
def test_a_subscriber_that_was_ahead_is_reported_until_it_is_reinitialized(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, waits=False, **STRICT)
    wait_for_copies(cluster, former)
    primary = lose_primary_during_load(cluster, subscriber, former, waits=False)
    subscriber.follow(primary)
    primary.query(INSERT)
    (text,) = cluster.wait_for_problem(primary, "consumer_ahead", primary)
    assert "slot feed" in text
    assert conditions(primary, "consumer_ahead")[0]["severity"] == "critical"

    # The slot now looks normal, and the consumer's next request is valid.
    primary.query(BULK_LOAD)
    primary.query(BULK_LOAD)
    before = len(subscriber.query(ORDERS))
    primary.query(INSERT)
    wait_until("the subscriber applies changes again", lambda: len(subscriber.query(ORDERS)) > before)
    assert len(set(primary.query(ORDERS)) - set(subscriber.query(ORDERS))) == 10
    subscriber.disable()
    subscriber.follow(primary)
    primary.kill_agent()
    primary.start()
    wait_until("the restarted agent reports the slot", lambda: conditions(primary, "consumer_ahead"))

    # The agent need not see that the slot is missing.
    assert cluster.assert_recovers() is primary
    subscriber.query("DROP SUBSCRIPTION feed")
    subscriber.query("TRUNCATE orders")
    subscriber.subscribe(primary)
    wait_until("the condition ends", lambda: not conditions(primary, "consumer_ahead"))
    subscriber.assert_complete(primary)


@variants("quorum")
def test_a_subscriber_that_returns_late_is_reported_beyond_the_next_leader_change(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, waits=False, **STRICT)
    wait_for_copies(cluster, former)
    primary = lose_primary_during_load(cluster, subscriber, former, waits=False)
    # The slot is never beyond the end of WAL.
    primary.query(BULK_LOAD)
    primary.query(BULK_LOAD)
    primary.kill_agent()
    primary.start()
    assert cluster.assert_recovers() is primary
    subscriber.follow(primary)
    cluster.wait_for_problem(primary, "consumer_ahead", primary)

    wait_for_copies(cluster, primary)
    cluster.run("switchover", "--force")
    successor = cluster.assert_recovers()
    assert not is_unchecked(successor)
    assert slots(successor) == {"feed": "logical"}
    subscriber.follow(successor)
    (text,) = cluster.wait_for_problem(successor, "consumer_ahead", primary)
    Path(re.findall(r"delete (\S+)", text)[0]).unlink()
    cluster.wait_status_ok(successor)


@variants("quorum")
def test_a_subscriber_that_was_not_ahead_misses_no_row_and_is_not_reported(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, **STRICT)
    if can_wait(former):
        wait_for_failover_slot(former)
        wait_for_copies(cluster, former, is_native=True)
        primary = lose_primary_during_load(cluster, subscriber, former, waits=True)
    else:
        wait_for_copies(cluster, former)
        # The setting has no effect on this version, and causes no complaint.
        cluster.wait_status_ok(former)
        assert not conditions(former, "consumer_not_waiting")
        assert not [node for node in cluster.nodes if "synchronized_standby_slots" in node.postgres_log.read_text()]
        with former.vanished():
            subscriber.disable()
            primary = cluster.wait_for_writes()
    assert is_unchecked(primary)
    subscriber.follow(primary)
    subscriber.assert_complete(primary)
    wait_until("the primary has checked the subscriber", lambda: not is_unchecked(primary))
    assert not is_recorded(primary)
    wait_until("the copy of the slot is dropped", lambda: slots(primary) == {"feed": "logical"})


@pytest.mark.parametrize("cluster", [("quorum", 18)], ids=["quorum_pg18"], indirect=True)
def test_a_subscriber_that_is_already_streaming_is_held_back_once_the_setting_is_on(cluster, subscriber) -> None:
    former = bootstrap(cluster, subscriber, waits=False, **STRICT)
    wait_for_copies(cluster, former)
    cluster.run("edit-config", "-s", "manage_synchronized_standby_slots=true", "--force")
    wait_for_failover_slot(former)
    wait_for_copies(cluster, former, is_native=True)
    primary = lose_primary_during_load(cluster, subscriber, former, waits=True)
    subscriber.follow(primary)
    subscriber.assert_complete(primary)


@pytest.mark.parametrize("cluster", [("quorum", 18), ("witness", 18)], ids=["quorum_pg18", "witness_pg18"], indirect=True)
def test_a_subscriber_does_not_wait_for_a_dead_stopped_or_disconnected_standby(cluster, subscriber) -> None:
    primary = bootstrap(cluster, subscriber, **SHORT_TTL)
    wait_for_failover_slot(primary)
    standby = cluster.others(primary)[0]

    def wait_until_listed() -> None:
        assert cluster.assert_recovers() is primary
        wait_until(f"consumers wait for {standby}", lambda: standby.name in primary.scalar("SHOW synchronized_standby_slots"))

    wait_until_listed()
    with standby.vanished():
        subscriber.assert_complete(primary)
    wait_until_listed()
    with cluster.replication_blocked(primary, standby):
        subscriber.assert_complete(primary)
    wait_until_listed()
    standby.terminate()
    subscriber.assert_complete(primary)
    # As after the removal of the member.
    cluster.run("edit-config", "-s", "member_slots_ttl=0", "--force", node=primary)
    wait_until("the slot is dropped", lambda: not primary.query(f"SELECT 1 FROM pg_replication_slots WHERE slot_name = '{standby.name}'"))
    subscriber.assert_complete(primary)
