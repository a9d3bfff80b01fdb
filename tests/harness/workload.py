"""A realistic workload for pgherd and Patroni, throttled for two cores.

It puts PostgreSQL into the states of a production server, not under its load. All clients follow
the primary, and every table has a bounded size.

    configure_for_workload(cluster)
    with cluster:
        cluster.start()
        with Workload(cluster) as workload:
            ...
            workload.verify()
"""

import contextlib
import itertools
import os
import random
import select
import subprocess
import time
import uuid
from collections.abc import Iterator, Sequence
from typing import Self

import psycopg

from harness.clients import Client, Failure, Pacing, Session, Target, query, query_value
from harness.cluster import Cluster
from harness.node import Node
from harness.products import postgres_bin_dir
from harness.wait import wait_until

SLOT = "workload"
SECOND_DATABASE = "catalog"
ACCOUNTS = 2000
# More WAL than the default `maximum_lag_on_failover` of 1 MB.
BULK_ROWS = 8000
# A backend caches the ids of 64 subtransactions.
SUBTRANSACTIONS = 100
TIMEOUT = 180
POLL_INTERVAL = 0.5
# The SQLSTATEs unique_violation, data_corrupted and index_corrupted.
CORRUPTION = ("23505", "XX001", "XX002")

SCHEMA = f"""
    CREATE SCHEMA workload;
    CREATE TABLE workload.accounts (id int PRIMARY KEY, balance bigint NOT NULL DEFAULT 0);
    INSERT INTO workload.accounts SELECT generate_series(1, {ACCOUNTS});
    CREATE TABLE workload.invoices (id int PRIMARY KEY, runs int NOT NULL DEFAULT 0);
    INSERT INTO workload.invoices SELECT generate_series(1, {SUBTRANSACTIONS});
    CREATE TABLE workload.payments AS SELECT 0 AS settled;
    CREATE TABLE workload.sales (id int, item text);
    CREATE UNLOGGED TABLE workload.sessions (id int PRIMARY KEY, seen timestamptz)"""
SECOND_SCHEMA = """
    CREATE EXTENSION pg_trgm;
    CREATE TABLE products (id int PRIMARY KEY, name text);
    CREATE INDEX ON products USING gin (name gin_trgm_ops)"""
INVARIANTS = {
    "a transfer was applied in part": "SELECT sum(balance) = 0 FROM workload.accounts",
    "a batch job was applied in part": "SELECT min(runs) = max(runs) FROM workload.invoices",
    "a bulk load was applied in part": f"SELECT count(*) = {BULK_ROWS} FROM workload.sales",
}


def configure_for_workload(cluster: Cluster, **parameters: object) -> None:
    """Adds the workload's requirements and further PostgreSQL parameters. Call it before entering the cluster."""
    section = cluster.dynamic.get("postgresql", {})
    parameters = section.get("parameters", {}) | {"wal_level": "logical", "max_prepared_transactions": 10} | parameters
    cluster.dynamic["postgresql"] = section | {"parameters": parameters}


class Job(Client):
    """One ingredient of the workload. `count` grows only if the job has had its intended effect."""

    label: str
    database = "postgres"
    session_attrs = "primary"

    def __init__(self, nodes: Sequence[Node]) -> None:
        # A session that its client abandoned during a partition must not keep its locks.
        options = {"dbname": self.database, "target_session_attrs": self.session_attrs, "options": "-c idle_in_transaction_session_timeout=60s"}
        targets = (Target(node.name, node.conninfo(application_name=f"workload {type(self).__name__}", **options)) for node in nodes)
        super().__init__(*targets, pacing=Pacing(after_failure=1))
        self.count = 0
        self.last_failure: Failure | None = None
        self.hold_requested = self.holding = False

    def record_failure(self, failure: Failure) -> None:
        """Keeps only the failures that no fault can explain."""
        self.last_failure = failure
        if failure.sqlstate in CORRUPTION:
            super().record_failure(failure)

    def keep_open(self, session: Session, seconds: float) -> None:
        """Runs queries for `seconds`, and for as long as a hold is requested. A hold ends with its transaction."""
        deadline = time.monotonic() + seconds
        try:
            while self.hold_requested or time.monotonic() < deadline:
                self.holding = self.hold_requested
                session.query("SELECT pg_sleep($1)", POLL_INTERVAL)
        finally:
            if self.holding:
                self.hold_requested = self.holding = False


class Transfers(Job):
    label = "OLTP transactions"

    def step(self, session: Session, target: Target) -> float:
        session.query("BEGIN")
        for account, amount in zip(random.sample(range(1, ACCOUNTS + 1), 2), (-10, 10), strict=True):
            session.query("UPDATE workload.accounts SET balance = balance + $2 WHERE id = $1", account, amount)
        session.query("COMMIT")
        self.count += 1
        return 0.1


class Batch(Job):
    """A standby that starts from one of this job's checkpoints accepts no sessions until the job ends."""

    label = "overflowed checkpoints"
    LOOP = f"""DO $$ BEGIN FOR number IN 1..{SUBTRANSACTIONS} LOOP
        BEGIN UPDATE workload.invoices SET runs = runs + 1 WHERE id = number; EXCEPTION WHEN check_violation THEN NULL; END;
        END LOOP; END $$"""
    # Before PostgreSQL 16, only the snapshot of another session shows the overflow.
    OVERFLOWED = "SELECT pg_read_file('pg_snapshots/' || pg_export_snapshot()) LIKE '%sof:1%'"

    def step(self, session: Session, target: Target) -> float:
        session.query("BEGIN")
        session.query(self.LOOP)
        with Session(target.conninfo, self._stopping) as observer:
            # A snapshot omits transactions that are newer than the latest completed one.
            observer.query("SELECT pg_current_xact_id()")
            for _ in range(2):
                observer.query("CHECKPOINT", timeout=30)
                if observer.query(self.OVERFLOWED)[0][0]:
                    self.count += 1
                    self.keep_open(session, 7)
        session.query("COMMIT")
        return 4


class BulkLoad(Job):
    label = "bulk loads with index builds"

    def step(self, session: Session, target: Target) -> float:
        session.query("BEGIN")
        session.query("TRUNCATE workload.sales")
        session.query("DROP INDEX IF EXISTS workload.sales_item")
        session.query("INSERT INTO workload.sales SELECT id, md5(id::text) FROM generate_series(1, $1::int) AS id", BULK_ROWS)
        session.query("CREATE UNIQUE INDEX sales_item ON workload.sales (item)")
        session.query("COMMIT")
        self.count += 1
        return 13


class Report(Job):
    """Reads the table of the bulk load on one standby, until replay has waited for its lock for some seconds.

    The conflict is about a lock, because the logical slot enables `hot_standby_feedback`, which
    prevents conflicts with vacuum.
    """

    label = "reports that blocked replay"
    session_attrs = "any"
    # On a standby, only the startup process requests this lock mode.
    STATE = """SELECT pg_is_in_recovery(),
        EXISTS (SELECT FROM pg_locks WHERE relation = 'workload.sales'::regclass AND mode = 'AccessExclusiveLock' AND NOT granted)
        FROM pg_sleep($1)"""

    def __init__(self, node: Node, phase: int) -> None:
        """Reports with different phases end at different times."""
        super().__init__([node])
        self._durations = itertools.islice(itertools.cycle((1, 4, 9)), phase, None)

    def step(self, session: Session, target: Target) -> float:
        ((is_standby,),) = session.query("SELECT pg_is_in_recovery()")
        if is_standby:
            # Keeps the lock, but no snapshot, with which replay could conflict unnoticed before the next bulk load.
            session.query("BEGIN ISOLATION LEVEL READ COMMITTED")
            session.query("SELECT count(*), max(item) FROM workload.sales")
            blocks_replay = False
            while is_standby and not blocks_replay:
                ((is_standby, blocks_replay),) = session.query(self.STATE, POLL_INTERVAL)
            if is_standby:
                self.count += 1
                self.keep_open(session, next(self._durations))
            session.query("COMMIT")
        return 1


class TwoPhaseCommit(Job):
    """Like a transaction manager, it also commits what a lost connection has left prepared."""

    label = "prepared transactions"
    # The transactions that were committed by another session than the one that prepared them.
    recovered = 0

    def step(self, session: Session, target: Target) -> float:
        for (name,) in session.query("SELECT gid FROM pg_prepared_xacts WHERE gid LIKE 'workload-%'"):
            session.query(f"COMMIT PREPARED '{name}'")
            self.recovered += 1
        name = f"workload-{uuid.uuid4()}"
        session.query("BEGIN")
        session.query("UPDATE workload.payments SET settled = settled + 1")
        session.query(f"PREPARE TRANSACTION '{name}'")
        self.keep_open(session, 4)
        session.query(f"COMMIT PREPARED '{name}'")
        self.count += 1
        return 1


class LogicalConsumer(Job):
    """Streams from a permanent slot, so the primary has a logical walsender to wait for at shutdown."""

    label = "decoded transactions"

    def step(self, session: Session, target: Target) -> float:
        options = ["--start", "--no-loop", f"--slot={SLOT}", "--file=-", "--status-interval=1", "--fsync-interval=1", "--option=skip-empty-xacts"]
        command = [str(postgres_bin_dir() / "pg_recvlogical"), *options, f"--dbname={target.conninfo}"]
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, pipesize=1 << 20) as process:
            assert process.stdout
            output = b""
            try:
                while not self._stopping.wait(POLL_INTERVAL):
                    if not select.select([process.stdout], [], [], 0)[0]:
                        # pg_recvlogical would wait forever for a frozen server.
                        session.query("SELECT")
                    elif chunk := os.read(process.stdout.fileno(), 1 << 20):
                        output = chunk
                        self.count += chunk.count(b"\nCOMMIT ")
                    else:
                        raise psycopg.OperationalError(f"pg_recvlogical exited: {output[-400:].decode(errors='replace')}")
            finally:
                process.kill()
        return 0


class UnloggedWrites(Job):
    label = "unlogged writes"

    def step(self, session: Session, target: Target) -> float:
        session.query("INSERT INTO workload.sessions VALUES ($1, now()) ON CONFLICT (id) DO UPDATE SET seen = now()", self.count % 500)
        self.count += 1
        return 0.5


class SecondDatabase(Job):
    label = "writes to the second database"
    database = SECOND_DATABASE

    def step(self, session: Session, target: Target) -> float:
        session.query("INSERT INTO products VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET name = $2", self.count % 200, uuid.uuid4())
        self.count += 1
        return 1


class Workload:
    """A context manager that creates the schema in a new cluster, and runs all jobs."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.batch, self.two_phase = Batch(cluster.nodes), TwoPhaseCommit(cluster.nodes)
        self.reports = {node: Report(node, phase) for phase, node in enumerate(cluster.nodes)}
        self._consumer = LogicalConsumer(cluster.nodes)
        others = (kind(cluster.nodes) for kind in (Transfers, BulkLoad, UnloggedWrites, SecondDatabase))
        self._jobs: list[Job] = [*others, self._consumer, self.batch, self.two_phase, *self.reports.values()]

    def __enter__(self) -> Self:
        primary = self._cluster.wait_healthy(TIMEOUT)
        # A slot from the bootstrap would need WAL that the standbys never had.
        slots = {SLOT: {"type": "logical", "database": "postgres", "plugin": "test_decoding"}}
        self._cluster.rest_with_credentials(primary).request("PATCH", "/config", {"slots": slots}).expect(200)
        # Before PostgreSQL 17, a standby restarts once to get its copy. Later versions need an active consumer.
        has_slot = f"SELECT current_setting('server_version_num')::int >= 170000 OR EXISTS (SELECT FROM pg_replication_slots WHERE slot_name = '{SLOT}')"
        for node in self._cluster.nodes:
            wait_until(f"{node} has the logical slot", lambda: query_value(node.conninfo(), has_slot), TIMEOUT, POLL_INTERVAL)
        query(primary.conninfo(), f"CREATE DATABASE {SECOND_DATABASE}", timeout=TIMEOUT)
        for database, schema in (("postgres", SCHEMA), (SECOND_DATABASE, SECOND_SCHEMA)):
            query(primary.conninfo(dbname=database), f"DO $$ BEGIN {schema}; END $$", timeout=TIMEOUT)
        # A standby that is still starting would have to wait for the first batch job.
        self._cluster.wait_healthy(TIMEOUT)
        for job in self._jobs:
            job.start()
        return self

    def __exit__(self, *_: object) -> None:
        for job in self._jobs:
            job.request_stop()
        for job in self._jobs:
            job.stop()

    def stop_consumer(self) -> None:
        """Abandons the logical slot. `verify` then expects no progress from its consumer."""
        self._consumer.stop()
        self._jobs.remove(self._consumer)

    def counts(self) -> dict[str, int]:
        return {job.label: sum(other.count for other in self._jobs if other.label == job.label) for job in self._jobs}

    def verify(self, since: dict[str, int] | None = None) -> None:
        """Waits until every count exceeds that in `since` (default: now), and checks the primary's data."""
        before = since or self.counts()

        def advanced() -> bool:
            counts = self.counts()
            stalled = [f"no {job.label}; last failure: {job.last_failure}" for job in self._jobs if counts[job.label] == before[job.label]]
            assert not stalled, stalled
            return True

        wait_until("every job of the workload makes progress", advanced, TIMEOUT)
        corruption = [failure for job in self._jobs for failure in job.failures]
        assert not corruption, corruption
        primary = wait_until("a leader", self._cluster.leader)
        for violation, invariant in INVARIANTS.items():
            assert query_value(primary.conninfo(), invariant, timeout=TIMEOUT), violation

    @contextlib.contextmanager
    def peak(self, standbys: Sequence[Node]) -> Iterator[None]:
        """The worst moment for a failover.

        The batch job is open over a checkpoint, a transaction is prepared, and a report blocks
        replay on each of `standbys`. Each lasts until the block ends or its session fails.
        """
        on_primary: list[Job] = [self.batch, self.two_phase]
        all_jobs = [*on_primary, *(self.reports[node] for node in standbys)]
        try:
            # The reports come last, because PostgreSQL cancels them after `max_standby_streaming_delay`.
            for jobs in (on_primary, all_jobs):
                for job in jobs:
                    job.hold_requested = True
                wait_until("the peak of the workload", lambda: _assert_holding(jobs), TIMEOUT)
            yield
        finally:
            for job in all_jobs:
                job.hold_requested = False


def _assert_holding(jobs: Sequence[Job]) -> bool:
    for job in jobs:
        assert job.holding, f"no {job.label} on {job.name}; last failure: {job.last_failure}"
    return True
