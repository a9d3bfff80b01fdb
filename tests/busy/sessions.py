"""Sessions that stay open during a fault: a batch job on the primary, and reports on a standby."""

import contextlib
from collections.abc import Iterator
from typing import NamedTuple

from harness.node import Node
from harness.wait import wait_until

from .cluster import BusyCluster

SLEEP = "SELECT pg_sleep(3600)"
# A snapshot overflows above 64 subtransactions with a transaction id.
BATCH_JOB = """DO $$ BEGIN
    FOR item IN 1..100 LOOP
        BEGIN INSERT INTO batch VALUES (item); EXCEPTION WHEN unique_violation THEN NULL; END;
    END LOOP;
END $$"""


@contextlib.contextmanager
def session(node: Node, *statements: str, running: str = "", database: str = "postgres") -> Iterator[int]:
    """Executes `statements`, starts `running` without waiting for its result, and yields the backend's pid."""
    with contextlib.closing(node.connect(dbname=database, connect_timeout=10)) as connection:
        pid = connection.info.backend_pid
        for statement in statements:
            connection.execute(statement)
        if running:
            connection.pgconn.send_query(running.encode())
            wait_until(f"{node} executes {running}", lambda: session_state(node, pid) == "active")
        yield pid


def session_state(node: Node, pid: int) -> str | None:
    return node.scalar(f"SELECT state FROM pg_stat_activity WHERE pid = {pid}", connect_timeout=10)


@contextlib.contextmanager
def batch_job(cluster: BusyCluster, primary: Node) -> Iterator[None]:
    """Keeps many subtransactions open over a checkpoint, so that no member reaches hot standby after a restart."""
    with session(primary, "CREATE TABLE batch (id int PRIMARY KEY)", "BEGIN", BATCH_JOB):
        primary.query("CHECKPOINT")
        cluster.wait_for_replay(primary)
        redo = "SELECT redo_lsn FROM pg_control_checkpoint()"
        for standby in cluster.others(primary):
            standby.query("CHECKPOINT")
            assert standby.scalar(redo) == primary.scalar(redo), f"{standby} has no restartpoint within the job"
        yield


class Conflict(NamedTuple):
    """A recovery conflict on the table `sales`."""

    # The statements of the standby's session, and the query that it keeps running.
    report: tuple[str, ...]
    running: str
    # The statements on the primary whose replay has to wait.
    change: tuple[str, ...]
    # The wait event of the standby's startup process.
    wait_event: str


CONFLICTS = {
    "snapshot": Conflict(
        ("BEGIN ISOLATION LEVEL REPEATABLE READ", "TABLE sales"), SLEEP, ("DELETE FROM sales", "VACUUM (TRUNCATE off) sales"), "RecoveryConflictSnapshot"
    ),
    "table_lock": Conflict(("BEGIN", "TABLE sales"), "", ("BEGIN; LOCK sales; COMMIT",), "relation"),
    # Pruning aborted rows conflicts with no snapshot, but needs the page that the cursor has pinned.
    "buffer_pin": Conflict(("BEGIN", "DECLARE report CURSOR FOR TABLE sales", "FETCH report"), "", ("VACUUM sales",), "BufferPin"),
}


def bootstrap_for_reports(cluster: BusyCluster, delay: str = "-1", **dynamic: object) -> Node:
    """Like `bootstrap`, with the databases `reports` and `unrelated`. `delay` is max_standby_streaming_delay."""
    # Autovacuum would cause other conflicts than the one under test.
    parameters = {"max_standby_streaming_delay": delay, "hot_standby_feedback": "off", "autovacuum": "off", "log_recovery_conflict_waits": "on"}
    cluster.dynamic["postgresql"]["parameters"] |= parameters
    primary = cluster.bootstrap(**dynamic)
    primary.query("CREATE DATABASE reports")
    primary.query("CREATE DATABASE unrelated")
    primary.query("CREATE TABLE sales AS SELECT generate_series(1, 10) AS id", dbname="reports")
    primary.query("BEGIN; INSERT INTO sales TABLE sales; ROLLBACK", dbname="reports")
    # The next commit flushes the WAL of the aborted transaction.
    cluster.wait_for_writes()
    cluster.wait_for_replay(primary)
    return primary


@contextlib.contextmanager
def blocked_replay(cluster: BusyCluster, primary: Node, standbys: list[Node], kind: str = "snapshot") -> Iterator[list[int]]:
    """Makes replay wait for a report on each of the standbys, and yields the pids of the reports."""
    conflict = CONFLICTS[kind]
    with contextlib.ExitStack() as reports:
        pids = [reports.enter_context(session(node, *conflict.report, running=conflict.running, database="reports")) for node in standbys]
        for statement in conflict.change:
            primary.query(statement, dbname="reports")
            # A transaction that was open during a statement could keep VACUUM from removing its rows.
            cluster.wait_for_writes()
        for node in standbys:
            wait_until(f"replay on {node} waits for {conflict.wait_event}", lambda: replay_wait_event(node) == conflict.wait_event)
        yield pids


def replay_wait_event(standby: Node) -> str | None:
    return standby.scalar("SELECT wait_event FROM pg_stat_activity WHERE backend_type = 'startup'")


def pause_replay(cluster: BusyCluster, standby: Node) -> None:
    """Returns when there is a commit that the standby does not replay."""
    standby.query("SELECT pg_wal_replay_pause()")
    wait_until(f"replay on {standby} is paused", lambda: standby.scalar("SELECT pg_get_wal_replay_pause_state()") == "paused")
    cluster.wait_for_writes()


@contextlib.contextmanager
def surviving_sessions(standby: Node) -> Iterator[None]:
    """Asserts that an idle session beside the reports, and a long query in another database, survive the block."""
    with session(standby, "TABLE sales", database="reports") as idle, session(standby, running=SLEEP, database="unrelated") as query:
        yield
        states = (session_state(standby, idle), session_state(standby, query))
        assert states == ("idle", "active"), f"sessions on {standby} that did not block replay were disturbed: {states}"
