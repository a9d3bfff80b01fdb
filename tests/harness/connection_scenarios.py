"""A connection is too slow for the load, stops in its handshake, or is dropped silently. Requires root and nftables."""

import contextlib
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from harness.clients import Client, Pacing, Session, Target, query, query_value
from harness.network import Network
from harness.node import Node
from harness.products import PGHERD
from harness.slow import MB, STATEMENT_TIMEOUT_S, shaped_links, slow_downlinks
from harness.slow_cluster import TWO_DATABASES, Layout, Measurement
from harness.slow_scenarios import OPERATION_TIMEOUT_S, Scenario, stop_agent, switch_over
from harness.wait import wait_until

_OVERLOADED_MBIT = 40
_OVERLOADED_BYTES_PER_S = _OVERLOADED_MBIT * MB // 8
_BACKLOG_S = 8
_LOAD_INTERVAL_S = 0.25
_VOTER_MBIT = 2
# A voter needs 16 s to receive it.
_BATCH_BYTES = 4 * MB
# The shutdown of an idle server takes a few hundredths of a second.
_SHUTDOWN_POLL_INTERVAL_S = 0.001

_COMMIT_WAL = "SELECT pg_logical_emit_message(true, '', repeat('x', $1::int))"
_BACKLOG_BYTES = "SELECT sum(pg_current_wal_flush_lsn() - flush_lsn)::bigint FROM pg_stat_replication"
_STREAMING_PORT = "SELECT client_port FROM pg_stat_replication WHERE application_name = $1 AND state = 'streaming' ORDER BY backend_start DESC"


class _SteadyLoad(Client):
    """Writes WAL at the rate of the link. Two standbys share that link, so each receives half as much."""

    def step(self, session: Session, target: Target) -> float:
        start = time.monotonic()
        session.query(_COMMIT_WAL, round(_OVERLOADED_BYTES_PER_S * _LOAD_INTERVAL_S), timeout=STATEMENT_TIMEOUT_S)
        return max(0, start + _LOAD_INTERVAL_S - time.monotonic())


def _stop_under_load(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    target = next(target for target in cluster.local_targets(tcp_user_timeout=0) if target.name == primary.name)

    def backlog_s() -> float:
        return float(query_value(primary.conninfo(connect_timeout=10), _BACKLOG_BYTES) / _OVERLOADED_BYTES_PER_S)

    with shaped_links(cluster, _OVERLOADED_MBIT):
        measurement.start()
        with _SteadyLoad(target, pacing=Pacing(after_failure=1)):
            wait_until("the standbys lag", lambda: backlog_s() >= _BACKLOG_S, interval=0.25)
            measurement.figures["backlog_s"] = backlog_s()
            measurement.log("stopping the agent")
            stop_agent(measurement)


def _limit_voters(measurement: Measurement, spare_count: int, voters: int) -> None:
    """Patroni has no such setting, and all its standbys vote."""
    cluster = measurement.cluster
    if measurement.primary.product.name == PGHERD:
        cluster.cli("edit-config", "--force", "-s", f"synchronous_spare_count={spare_count}").check_returncode()
        in_quorum = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'quorum'"
        wait_until(f"{voters} voters", lambda: len(cluster.synchronous_standbys()) == measurement.primary.scalar(in_quorum) == voters, interval=0.5)


def _slow_down_voters(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    # The default of `pgherd init`. The cluster starts and ends without it, because `wait_ready` expects every standby to vote.
    _limit_voters(measurement, spare_count=1, voters=2)
    measurement.start()
    with slow_downlinks(cluster, cluster.synchronous_standbys()[:2], _VOTER_MBIT):
        for _ in range(2):
            query(primary.conninfo(connect_timeout=10, tcp_user_timeout=0), _COMMIT_WAL, _BATCH_BYTES, timeout=STATEMENT_TIMEOUT_S)
            measurement.wait_for_commits()
    _limit_voters(measurement, spare_count=-1, voters=len(cluster.nodes) - 1)


def _connect_during_shutdown(node: Node, canceled: threading.Event) -> tuple[socket.socket, float] | None:
    """Returns a connection that has sent nothing, and when it was opened. The postmaster terminates only those that precede its shutdown."""
    pid_file = node.data_dir / "postmaster.pid"
    with contextlib.suppress(FileNotFoundError, ConnectionError):
        while not canceled.wait(_SHUTDOWN_POLL_INTERVAL_S):
            if "\nstopping" in pid_file.read_text():
                return socket.create_connection((node.address, node.port), timeout=10), time.monotonic()
    return None


def _switch_over_during_handshake(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    candidate, ended = cluster.synchronous_standbys()[0], threading.Event()
    measurement.start()
    with ThreadPoolExecutor() as executor:
        client = executor.submit(_connect_during_shutdown, primary, ended)
        try:
            switch_over(measurement, candidate)
        finally:
            ended.set()
    connected = client.result()
    assert connected, "the client did not connect during the shutdown"
    connection, connected_at = connected
    with connection:
        wait_until(f"{primary} streams", lambda: query_value(candidate.conninfo(), _STREAMING_PORT, primary.name), OPERATION_TIMEOUT_S, 0.25)
        measurement.figures["rejoin_s"] = time.monotonic() - connected_at


@contextlib.contextmanager
def _connection_dropped(network: Network, client: Node, client_port: int, server: Node) -> Iterator[None]:
    """Like a firewall that has lost its state: the packets of one connection vanish, and new connections work."""

    def nft(node: Node, script: str) -> None:
        subprocess.run(network.command(node.name, ["nft", script]), check=True)

    # The receiver drops them, because a sender would notice.
    matches = {server: f"ip saddr {client.address} tcp sport {client_port}", client: f"ip saddr {server.address} tcp dport {client_port}"}
    with contextlib.ExitStack() as repairs:
        for receiver, match in matches.items():
            nft(receiver, f"table inet firewall {{ chain input {{ type filter hook input priority 0; {match} drop; }}; }}")
            repairs.callback(nft, receiver, "delete table inet firewall")
        yield


def _drop_replication_connection(measurement: Measurement) -> None:
    cluster, primary = measurement.cluster, measurement.primary
    (standby,) = cluster.others(primary)
    measurement.start()
    port = query_value(primary.conninfo(), _STREAMING_PORT, standby.name)

    def has_reconnected() -> bool:
        return query_value(primary.conninfo(), _STREAMING_PORT, standby.name) not in (port, None)

    with _connection_dropped(cluster.network, standby, port, primary):
        wait_until(f"{standby} streams on a new connection", has_reconnected, OPERATION_TIMEOUT_S, 0.5)
        measurement.wait_for_commits()


_HANDSHAKE = "switchover while a client never completes its handshake with the old primary"

STOP_UNDER_LOAD = Scenario(
    "stop_under_load", f"asynchronous: the agent stops with a backlog of {_BACKLOG_S} s, while WAL is written twice as fast as it is sent",
    _stop_under_load, ("--async",),
)
SLOW_VOTERS = Scenario(
    "slow_voters", f"five databases: both voters receive only {_VOTER_MBIT} Mbit/s, and commits write {_BATCH_BYTES // MB} MB", _slow_down_voters,
    layout=Layout(databases=5, dynamic={"synchronous_spare_count": -1}),
)
SLOW_VOTERS_ONE_SPARE = Scenario(
    "slow_voters_one_spare", "the same with four databases", _slow_down_voters, layout=Layout(databases=4, dynamic={"synchronous_spare_count": -1}),
)
STALLED_HANDSHAKE = Scenario("stalled_handshake", _HANDSHAKE, _switch_over_during_handshake)
STALLED_HANDSHAKE_TWO = Scenario("stalled_handshake_two", f"two databases: {_HANDSHAKE}", _switch_over_during_handshake, layout=TWO_DATABASES)
DROPPED_CONNECTION = Scenario(
    "dropped_connection", "two databases: a firewall silently drops the replication connection", _drop_replication_connection, layout=TWO_DATABASES
)
