"""Work that is slow but advances. The suite `large` and the benchmark `slow` share these scenarios. Requires root."""

import contextlib
import json
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

import psycopg

from harness.clients import Client, Pacing, Session, Target, query, query_value
from harness.disturbances import DEFAULT_TTL, FAILOVER_TIMEOUT_S, Machines
from harness.impact import server_start
from harness.network import entered
from harness.node import Node
from harness.products import PGHERD, Product
from harness.slow import (
    DIRTY_BYTES,
    LINK_MBIT,
    MB,
    STATEMENT_TIMEOUT_S,
    fill_buffers,
    long_checkpoint,
    shaped_links,
    slow_checkpointer,
    slow_disk,
    write_ballast_synchronously,
)
from harness.slow_cluster import DEFAULT_LAYOUT, Layout, Measurement, Outcome, running_cluster
from harness.wait import wait_until

# Twice as long as the slowest scenario should take.
OPERATION_TIMEOUT_S = 240
LOCK_WAIT_S = 2 * DEFAULT_TTL
PROMOTION_CHECKPOINT_S = 60

# Rows of this size are neither compressed nor moved to a TOAST table.
_BULK_ROW_BYTES = 1900
CREATE_BULK = "CREATE TABLE bulk (padding text) WITH (autovacuum_enabled = off)"


@dataclass(frozen=True)
class Scenario:
    name: str
    label: str
    # Starts the measurement, and returns after all limits have been removed.
    action: Callable[[Measurement], None]
    init_options: Sequence[str] = ()
    layout: Layout = DEFAULT_LAYOUT

    def run(self, home: Path, product: Product, pgherd: Product) -> Outcome:
        """Uses a new cluster. `pgherd` generates the configuration for either product."""
        with running_cluster(home, product, pgherd, self.init_options, self.layout) as cluster, Measurement(cluster) as measurement:
            self.action(measurement)
            return measurement.finish()


def run_command(measurement: Measurement, name: str, *arguments: str) -> str:
    """Runs pgherd or patronictl once on a standby's machine. Returns the output of a failure, or an empty string."""
    cluster = measurement.cluster
    node = cluster.others(measurement.primary)[-1]
    with entered(cluster.network.namespace(node.name)):
        result = cluster.cli(name, cluster.scope, *arguments, "--force", node=node, timeout=OPERATION_TIMEOUT_S)
    measurement.log(f"{name}: exit code {result.returncode}\n{result.stdout}{result.stderr}")
    last_line = (result.stderr.strip() or result.stdout.strip()).rpartition("\n")[2]
    return f"{name} exited with {result.returncode}: {last_line}" if result.returncode else ""


def _require(measurement: Measurement, name: str, *arguments: str) -> None:
    if error := run_command(measurement, name, *arguments):
        measurement.errors.append(error)


def _candidate(measurement: Measurement) -> Node:
    return measurement.cluster.synchronous_standbys()[0]


def switch_over(measurement: Measurement, candidate: Node | None = None) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    started_at = server_start(primary)
    _require(measurement, "switchover", "--candidate", (candidate or _candidate(measurement)).name)

    # patronictl returns before a long switchover has ended.
    def has_ended() -> bool:
        leader = cluster.leader()
        assert leader and leader.rest.healthy("/primary"), "the cluster has no primary"
        return leader is not primary or server_start(primary) not in (started_at, None)

    wait_until("the end of the switchover", has_ended, OPERATION_TIMEOUT_S, interval=0.5)


def _restart(measurement: Measurement) -> None:
    _require(measurement, "restart", measurement.primary.name)


def stop_agent(measurement: Measurement) -> None:
    if code := measurement.primary.terminate(OPERATION_TIMEOUT_S):
        measurement.errors.append(f"the agent exited with {code}")
    # Otherwise the agent could start again before another member has taken over.
    standbys = measurement.cluster.others(measurement.primary)
    wait_until("a new primary", lambda: any(node.rest.healthy("/primary") for node in standbys), FAILOVER_TIMEOUT_S)


def is_checkpointing(node: Node) -> bool:
    return query_value(node.conninfo(), "SELECT wait_event IS DISTINCT FROM 'CheckpointerMain' FROM pg_stat_activity WHERE backend_type = 'checkpointer'")


def _cancel_switchover(measurement: Measurement) -> None:
    primary = measurement.primary
    with ThreadPoolExecutor() as executor:
        switchover = executor.submit(run_command, measurement, "switchover", "--candidate", _candidate(measurement).name)
        wait_until("the checkpoint begins", lambda: is_checkpointing(primary))
        measurement.wait_for_commits()
        _require(measurement, "flush", "switchover")
        if not switchover.result():
            measurement.errors.append("the canceled switchover reported success")
    # PostgreSQL cannot cancel a checkpoint, and a shutdown could still follow it.
    wait_until("the checkpoint ends", lambda: not is_checkpointing(primary), OPERATION_TIMEOUT_S, interval=0.5)


def _with_checkpoint(name: str, label: str, seconds: int, operation: Callable[[Measurement], None]) -> Scenario:
    def action(measurement: Measurement) -> None:
        with long_checkpoint(measurement.cluster, measurement.primary, seconds):
            measurement.start()
            operation(measurement)

    return Scenario(f"{name}_{seconds}", f"{label}; the checkpoint takes {seconds} s", action)


def switchover(checkpoint_s: int) -> Scenario:
    return _with_checkpoint("switchover", "switchover", checkpoint_s, switch_over)


def canceled_switchover(checkpoint_s: int) -> Scenario:
    return _with_checkpoint("cancel", "canceled switchover", checkpoint_s, _cancel_switchover)


def restart(checkpoint_s: int) -> Scenario:
    return _with_checkpoint("restart", "restart of the primary", checkpoint_s, _restart)


def agent_stop(checkpoint_s: int) -> Scenario:
    return _with_checkpoint("stop", "stop of the primary's agent", checkpoint_s, stop_agent)


def _reported_downtime_s(measurement: Measurement) -> float:
    """The duration of the last leader change according to `pgherd history`."""

    def last_row() -> dict[str, float] | None:
        rows = json.loads(measurement.cluster.cli("history", "--extended", "--format", "json").stdout or "[]")
        return rows[-1] if rows and rows[-1]["Total ms"] is not None else None

    row = wait_until("the history has the duration", last_row, interval=1)
    measurement.log(f"history: {row}")
    return row["Total ms"] / 1000


def _leave_slow_volume(measurement: Measurement) -> None:
    fill_buffers(measurement.cluster, measurement.primary)
    with slow_disk(measurement.primary, 2 * MB):
        measurement.start()
        switch_over(measurement)
    if measurement.primary.product.name == PGHERD:
        measurement.figures["reported_downtime_s"] = _reported_downtime_s(measurement)


def load_bulk(session: Session, size_bytes: int) -> None:
    statement = f"INSERT INTO bulk SELECT repeat('x', {_BULK_ROW_BYTES}) FROM generate_series(1, {size_bytes // _BULK_ROW_BYTES})"
    session.query(statement, timeout=STATEMENT_TIMEOUT_S)


class _ContinuousLoad(Client):
    """Puts two standbys 64 MB behind, and then writes a little faster than they can receive."""

    loads = 0

    def step(self, session: Session, target: Target) -> float:
        session.query("TRUNCATE bulk", timeout=STATEMENT_TIMEOUT_S)
        load_bulk(session, (8 if self.loads else 64) * MB)
        self.loads += 1
        return 1


@contextlib.contextmanager
def authentication_blocked(primary: Node) -> Iterator[None]:
    """Every new connection waits for pg_authid behind VACUUM FULL, which waits for a lock that a dump holds."""
    conninfo = primary.conninfo(connect_timeout=10, tcp_user_timeout=0)
    with contextlib.closing(primary.connect(connect_timeout=10, tcp_user_timeout=0)) as vacuum, Session(conninfo) as dump:
        dump.query("BEGIN")
        dump.query("SELECT count(*) FROM pg_authid")
        vacuum.pgconn.send_query(b"VACUUM FULL pg_authid")
        wait_until("VACUUM FULL waits", lambda: dump.query("SELECT FROM pg_locks WHERE relation = 'pg_authid'::regclass AND NOT granted"))
        yield


def _wait_for_catalog_lock(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    query(primary.conninfo(connect_timeout=10), CREATE_BULK)
    target = next(target for target in cluster.local_targets(tcp_user_timeout=0) if target.name == primary.name)
    with shaped_links(cluster):
        measurement.start()
        with _ContinuousLoad(target, pacing=Pacing(after_failure=1)) as load:
            wait_until("the bulk load runs", lambda: load.loads > 1)
            with authentication_blocked(primary):
                time.sleep(LOCK_WAIT_S)


class _RetriedLoad(Client):
    """Loads once, as soon as its server is promoted. A standby needs about 35 s to receive the WAL."""

    has_begun = has_committed = False

    def step(self, session: Session, target: Target) -> float:
        if not self.has_committed and not session.query("SELECT pg_is_in_recovery()")[0][0]:
            self.has_begun = True
            load_bulk(session, 400 * MB)
            self.has_committed = True
        return 0.05


def _retry_bulk_load(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    query(primary.conninfo(connect_timeout=10), CREATE_BULK)
    survivors = cluster.others(primary)
    names = [node.name for node in survivors]
    loads = {node: _RetriedLoad(target) for node, target in zip(cluster.nodes, cluster.local_targets(tcp_user_timeout=0), strict=True) if node in survivors}
    with shaped_links(cluster), contextlib.ExitStack() as stack:
        measurement.start()
        for load in loads.values():
            stack.enter_context(load)
        # A standby that connects before the load begins would be in the state `streaming`.
        with cluster.network.ports_blocked(names[:1], names[1:], range(primary.port, primary.port + 1)):
            stack.enter_context(Machines(cluster, primary).powered_off(primary.name))
            successor = wait_until("the load is retried", lambda: next((node for node in survivors if loads[node].has_begun), None), FAILOVER_TIMEOUT_S)
            conninfo = successor.conninfo(connect_timeout=10)
            wait_until("the load is ahead of the standby", lambda: query_value(conninfo, "SELECT pg_relation_size('bulk')") > 32 * MB)

        def standby_states() -> list[str]:
            return [state for (state,) in query(conninfo, "SELECT state FROM pg_stat_replication")]

        wait_until("the standby is catching up", lambda: "catchup" in standby_states())
        wait_until("the standby has caught up", lambda: loads[successor].has_committed and "streaming" in standby_states(), OPERATION_TIMEOUT_S, 0.5)


def _load_under_catalog_lock(measurement: Measurement) -> None:
    """The standbys need about 50 s to receive the load, and every commit waits behind it."""
    cluster, primary = measurement.cluster, measurement.primary
    with Session(primary.conninfo(connect_timeout=10, tcp_user_timeout=0)) as session, shaped_links(cluster):
        session.query(CREATE_BULK)
        # A session reads pg_authid for its first statements.
        load_bulk(session, MB)
        measurement.start()
        with authentication_blocked(primary), contextlib.suppress(psycopg.OperationalError):
            load_bulk(session, 300 * MB)


def _stop_behind_load(measurement: Measurement) -> None:
    """The standbys need about 25 s to receive the load."""
    cluster, primary = measurement.cluster, measurement.primary
    with Session(primary.conninfo(connect_timeout=10)) as session, shaped_links(cluster):
        session.query(CREATE_BULK)
        measurement.start()
        load_bulk(session, 150 * MB)
        stop_agent(measurement)


def _fail_over_without_standby(measurement: Measurement) -> None:
    """Like a standby that needs a rewind or has much to replay, the survivor does not connect."""
    cluster, primary = measurement.cluster, measurement.primary
    survivors = cluster.others(primary)
    names = [node.name for node in survivors]
    fill_buffers(cluster, primary)
    with contextlib.ExitStack() as faults:
        for node in survivors:
            write_ballast_synchronously(node)
            faults.enter_context(slow_checkpointer(node, DIRTY_BYTES // PROMOTION_CHECKPOINT_S))
        measurement.start()
        faults.enter_context(cluster.network.ports_blocked(names[:1], names[1:], range(primary.port, primary.port + 1)))
        faults.enter_context(Machines(cluster, primary).powered_off(primary.name))
        wait_until("a new primary", lambda: any(node.rest.healthy("/primary") for node in survivors), FAILOVER_TIMEOUT_S)
        since = time.monotonic()
        wait_until("a commit on the new primary", lambda: measurement.writers.acks(since=since), OPERATION_TIMEOUT_S)


SLOW_VOLUME = Scenario("slow_volume", "switchover away from a volume that writes 2 MB/s, with 100 MB dirty", _leave_slow_volume)
CATALOG_LOCK = Scenario(
    "catalog_lock", f"asynchronous, {LINK_MBIT} Mbit/s: `VACUUM FULL pg_authid` waits for {LOCK_WAIT_S} s while open sessions commit",
    _wait_for_catalog_lock, init_options=("--async",),
)
BULK_LOAD = Scenario("bulk_load", f"a bulk load of 400 MB is retried right after a failover, at {LINK_MBIT} Mbit/s", _retry_bulk_load)
LOCKED_BULK_LOAD = Scenario(
    "locked_bulk_load", f"logins wait for a lock while commits wait behind a bulk load, at {LINK_MBIT} Mbit/s", _load_under_catalog_lock,
)
LATE_SURVIVOR = Scenario(
    "late_survivor", f"failover; the survivor does not connect, and the checkpoint takes {PROMOTION_CHECKPOINT_S} s", _fail_over_without_standby,
    init_options=("--without-standby", "continue"),
)
STOP_BEHIND_LOAD = Scenario("stop_behind_load", f"asynchronous, {LINK_MBIT} Mbit/s: the agent stops after a bulk load", _stop_behind_load, ("--async",))
