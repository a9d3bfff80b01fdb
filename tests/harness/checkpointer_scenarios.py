"""A leader change or a failure meets a checkpointer that is busy, or that has much to write. Requires root.

During a fast checkpoint or restartpoint, the checkpointer does not reload the configuration, and
only the checkpointer switches the wait for synchronous standbys on or off.
"""

import contextlib
import json
import re
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor

import psycopg

from harness.clients import Session, query
from harness.disturbances import Machines
from harness.network import entered
from harness.node import Node
from harness.products import PGHERD
from harness.slow import (
    DIRTY_BYTES,
    MB,
    STATEMENT_TIMEOUT_S,
    create_ballast,
    fill_buffers,
    limited_operations,
    slow_checkpointer,
    wait_for_replay,
    write_ballast_synchronously,
)
from harness.slow_cluster import TWO_DATABASES, Layout, Measurement
from harness.slow_scenarios import OPERATION_TIMEOUT_S, Scenario, is_checkpointing, switch_over
from harness.wait import wait_until

# Longer than the 30 s after which pgherd gives up an operation without progress.
CHECKPOINT_S = 40
OPERATIONS_PER_S = 400
# The application should be at full speed this long after a promotion. Throughput is averaged over the same time.
FULL_SPEED_AFTER_S = 5
WAITING_PROBLEM = "commits_await_checkpoint"

# Every second page is dirty, so that the kernel cannot merge the writes.
_SCATTERED_BYTES = 160 * MB
_DIRTY_EVERY_SECOND_PAGE = "UPDATE ballast SET version = version + 1 WHERE (ctid::text::point)[0]::int % 2 = 0"
# PostgreSQL 19 renames "immediate" to "fast".
_FAST_CHECKPOINT = re.compile(rb"checkpoint starting:.* (?:immediate|fast)")


def checkpoint(node: Node) -> None:
    """On a standby, this is a restartpoint."""
    query(node.conninfo(connect_timeout=10, tcp_user_timeout=0), "CHECKPOINT", timeout=STATEMENT_TIMEOUT_S)


def _timed_checkpoint(node: Node) -> float:
    start = time.monotonic()
    # The agent may stop the server.
    with contextlib.suppress(psycopg.OperationalError):
        checkpoint(node)
    return time.monotonic() - start


@contextlib.contextmanager
def _busy_checkpointers(measurement: Measurement, nodes: Sequence[Node]) -> Iterator[list[Future[float]]]:
    """Starts the measurement, and a user's CHECKPOINT on each node. The block ends with the last of them."""
    cluster, primary = measurement.cluster, measurement.primary
    fill_buffers(cluster, primary)
    if primary not in nodes:
        # A restartpoint needs a new checkpoint record.
        checkpoint(primary)
        wait_for_replay(cluster, primary)
    with ThreadPoolExecutor() as executor, contextlib.ExitStack() as limits:
        for node in nodes:
            write_ballast_synchronously(node)
            limits.enter_context(slow_checkpointer(node, DIRTY_BYTES // CHECKPOINT_S))
        measurement.start()
        checkpoints = [executor.submit(_timed_checkpoint, node) for node in nodes]
        wait_until("the checkpointers are busy", lambda: all(map(is_checkpointing, nodes)))
        measurement.log(f"the checkpointers of {nodes} are busy")
        yield checkpoints
        measurement.figures["checkpoint_s"] = min(future.result() for future in checkpoints)


def _switch_over_during_restartpoint(measurement: Measurement) -> None:
    candidate = measurement.cluster.synchronous_standbys()[0]
    with _busy_checkpointers(measurement, [candidate]):
        switch_over(measurement, candidate)


def _lose_primary_during_restartpoints(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    # The former primary boots last, because its rewind needs a checkpoint on its successor.
    with contextlib.ExitStack() as outage, _busy_checkpointers(measurement, cluster.others(primary)):
        outage.enter_context(Machines(cluster, primary).powered_off(primary.name))
        measurement.wait_for_next_commit()


def _stop_standby_during_checkpoint(measurement: Measurement) -> None:
    (standby,) = measurement.cluster.others(measurement.primary)
    with _busy_checkpointers(measurement, [measurement.primary]):
        if code := standby.terminate(OPERATION_TIMEOUT_S):
            measurement.errors.append(f"the agent exited with {code}")
        measurement.wait_for_next_commit()


def _problem_ids(measurement: Measurement) -> set[str]:
    cluster, primary = measurement.cluster, measurement.primary
    with entered(cluster.network.namespace(primary.name)):
        output = cluster.cli("status", "--format", "json", node=primary).stdout
    ids = {problem["id"] for problem in json.loads(output or "{}").get("problems", [])}
    measurement.log(f"status reports {sorted(ids)}")
    return ids


def _lose_standby_during_checkpoint(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    machines = Machines(cluster, primary)
    with _busy_checkpointers(measurement, [primary]) as (running,), machines.powered_off(machines.standby):
        if primary.product.name == PGHERD:
            wait_until("a report, or the end of the checkpoint", lambda: running.done() or WAITING_PROBLEM in _problem_ids(measurement), OPERATION_TIMEOUT_S, 2)
            measurement.figures["wait_reported"] = not running.done()
        measurement.wait_for_next_commit()


def _commits_after(measurement: Measurement, start: float) -> int:
    """The number of commits in the FULL_SPEED_AFTER_S seconds from `start`."""
    end = start + FULL_SPEED_AFTER_S
    wait_until("a commit after the sampled interval", lambda: measurement.writers.acks(since=end), OPERATION_TIMEOUT_S)
    return sum(ack.at <= end for ack in measurement.writers.acks(since=start))


def _promote_dirty_standby(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    candidate = cluster.synchronous_standbys()[0]
    create_ballast(primary, _SCATTERED_BYTES)
    wait_for_replay(cluster, primary)
    checkpoint(candidate)
    with Session(primary.conninfo(connect_timeout=10)) as session:
        session.query(_DIRTY_EVERY_SECOND_PAGE, timeout=STATEMENT_TIMEOUT_S)
    wait_for_replay(cluster, primary)
    with limited_operations(candidate, OPERATIONS_PER_S):
        measurement.start()
        before = _commits_after(measurement, time.monotonic())
        switch_over(measurement, candidate)
        first = wait_until("a commit on the new primary", lambda: measurement.writers.acks(candidate.name), OPERATION_TIMEOUT_S)[0]
        measurement.figures["throughput_percent"] = 100 * _commits_after(measurement, first.at + FULL_SPEED_AFTER_S) / before
    # A request accelerates the running checkpoint, but is logged only after that checkpoint has ended.
    measurement.wait_for_commits()
    since_promotion = candidate.postgres_log.read_bytes().rpartition(b"selected new timeline ID")[2]
    measurement.figures["fast_checkpoints"] = len(_FAST_CHECKPOINT.findall(since_promotion))


def _by_layout(name: str, label: str, action: Callable[[Measurement], None]) -> dict[str, Scenario]:
    """Strict mode, the default for three databases, never switches the wait for standbys off."""
    return {
        "three": Scenario(name, label, action),
        "continue": Scenario(f"{name}_continue", f"`--without-standby continue`: {label}", action, ("--without-standby", "continue")),
        "witness": Scenario(f"{name}_two", f"two databases: {label}", action, layout=TWO_DATABASES),
    }


RESTARTPOINT_SWITCHOVERS = _by_layout(
    "restartpoint_switchover", f"switchover during a restartpoint of {CHECKPOINT_S} s on the candidate", _switch_over_during_restartpoint
)
RESTARTPOINT_POWER_LOSSES = _by_layout(
    "restartpoint_power_loss", f"the primary loses power during a restartpoint of {CHECKPOINT_S} s on every standby", _lose_primary_during_restartpoints
)
STANDBY_STOP = Scenario(
    "standby_stop", f"two databases: the standby's agent stops during a user's checkpoint of {CHECKPOINT_S} s", _stop_standby_during_checkpoint,
    layout=TWO_DATABASES,
)
STANDBY_POWER_LOSS = Scenario(
    "standby_power_loss", f"two databases: the standby loses power during a user's checkpoint of {CHECKPOINT_S} s", _lose_standby_during_checkpoint,
    layout=TWO_DATABASES,
)
DIRTY_SUCCESSOR = Scenario(
    "dirty_successor", f"PostgreSQL 18: switchover to a standby with {_SCATTERED_BYTES // 2 // MB} MB dirty and {OPERATIONS_PER_S} disk operations a second",
    _promote_dirty_standby, layout=Layout(postgres_version=18),
)
