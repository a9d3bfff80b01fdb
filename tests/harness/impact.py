"""Measures what a disturbance costs the applications of a synchronous cluster."""

import contextlib
import itertools
import math
import signal
import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal

import psycopg

from harness.clients import CREATE_LEDGER, INSERT_ROW, Pacing, Session, Writers, missing_rows, query_value
from harness.config import PASSWORD, Config
from harness.disturbances import MACHINES, Disturbance, Machines, NoFailover
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.processes import kill_all, signal_all
from harness.products import PGHERD
from harness.wait import UNAVAILABLE, WaitTimeout, wait_until

IDLE_SESSIONS = 3
RECOVERY_TIMEOUT_S = 90

_USER = "app"
# A light load, so that several clusters can share a machine.
_PACING = Pacing(after_success=0.05, after_standby=0.1, after_failure=0.2)
_POLL_INTERVAL_S = 0.5
# They take at least three seconds, which exposes a delayed reaction to the disturbance.
_STABLE_COMMITS = 60
_INSERT = f"{INSERT_ROW} RETURNING current_setting('synchronous_standby_names')"


@dataclass(frozen=True)
class Impact:
    # The longest time in which no server acknowledged a commit to a client on its own machine.
    write_gap_s: float
    # Of IDLE_SESSIONS remote sessions on the primary.
    sessions_lost: int
    # Commits that began while `synchronous_standby_names` was empty.
    commits_without_standby: int
    # Of those, the commits for which one of the original standbys was available, because the
    # disturbance did not power it off.
    commits_despite_standby: int
    # "stopped" means that the primary was shut down, and no other member replaced it.
    primary: Literal["kept", "stopped", "moved"]
    promotions: int
    # Why the cluster needs an operator, or empty.
    operator_needed: str
    # None if there is no primary to check.
    lost_commits: int | None

    def violations(self, disturbance: Disturbance, tolerance_s: float = 0) -> list[str]:
        """The guarantees of pgherd that did not hold. `tolerance_s` is the value of `--tolerate-stalls`."""
        tolerated = disturbance.stall_s is not None and disturbance.stall_s < tolerance_s
        checks = {
            f"an operator is needed: {self.operator_needed}": self.operator_needed,
            f"{self.lost_commits} acknowledged commits were lost": self.lost_commits,
            f"{self.commits_despite_standby} commits did not wait for a healthy standby": self.commits_despite_standby,
            "the primary was shut down but not replaced": self.primary == "stopped" and not disturbance.stops_primary,
            "a DCS outage moved the primary": self.primary == "moved" and disturbance.dcs_only,
            f"a DCS outage caused {self.promotions} promotions": self.promotions > 1 and disturbance.dcs_only,
            "a tolerated stall terminated sessions": tolerated and self.sessions_lost,
        }
        return [message for message, violated in checks.items() if violated]


@contextlib.contextmanager
def running(cluster: NetworkCluster, dynamic: Config) -> Iterator[NetworkCluster]:
    """Starts a new cluster for `measure`, with these changes to its dynamic configuration."""
    cluster.dynamic.update(dynamic)
    with cluster:
        try:
            cluster.start()
            wait_ready(cluster).query(f"{CREATE_LEDGER}; CREATE USER {_USER} PASSWORD '{PASSWORD}'; GRANT INSERT ON ledger TO {_USER}")
            yield cluster
        finally:
            _abort(cluster)


def _abort(cluster: NetworkCluster) -> None:
    """A graceful shutdown would wait for the DCS, and a killed PostgreSQL would leak shared memory."""

    def servers() -> set[int]:
        return {pid for node in cluster.nodes for pid in node.postgres_pids()}

    kill_all(lambda: {pid for name in MACHINES for pid in cluster.network.pids(name)} - servers())
    for number in (signal.SIGQUIT, signal.SIGCONT):
        signal_all(servers(), number)
    wait_until("the immediate shutdown of PostgreSQL", lambda: not servers())


def _assert_recovered(cluster: NetworkCluster) -> Node:
    primary = cluster.leader()
    assert primary and primary.rest.healthy("/primary"), "the cluster has no primary"
    for node in cluster.others(primary):
        assert node.rest.healthy("/replica?replication_state=streaming"), f"{node} does not stream"
    is_synchronous = cluster.dynamic.get("synchronous_mode")
    assert cluster.synchronous_standbys() or not is_synchronous, "there is no synchronous standby"
    # Unlike Cluster.assert_healthy, this query times out if the server is suspended.
    states = query_value(primary.conninfo(), "SELECT array_agg(sync_state) FROM pg_stat_replication WHERE state = 'streaming'") or []
    assert len(states) == len(cluster.nodes) - 1 and ({"sync", "quorum"} & set(states) or not is_synchronous), f"the standbys of {primary} are {states}"
    return primary


def wait_ready(cluster: NetworkCluster) -> Node:
    """Waits until everything that protects the cluster is in place, and returns the primary."""

    def ready() -> Node:
        primary = _assert_recovered(cluster)
        assert cluster.etcd.serves(), "an etcd member is unavailable"
        if cluster.dynamic.get("synchronous_mode") == "quorum":
            assert cluster.synchronous_standbys() == cluster.others(primary), "a standby is not in the quorum"
        for node in cluster.nodes:
            assert not cluster.dynamic.get("failsafe_mode") or node.name in cluster.json_key("failsafe"), f"{node} is not in the failsafe key"
            if node.product.name == PGHERD and cluster.dynamic.get("synchronous_mode"):
                assert cluster.json_key(f"members/{node.name}").get("pgherd_early_failover"), f"{node} does not support early failover"
        return primary

    return wait_until("a healthy cluster", ready, 180, _POLL_INTERVAL_S)


def _wait_stable(cluster: NetworkCluster, writers: Writers) -> None:
    since = time.monotonic()

    def recovered() -> Node:
        # Like systemd, this restarts agents that have exited.
        cluster.start()
        assert len(writers.acks(since=since)) >= _STABLE_COMMITS, "commits have not resumed"
        return _assert_recovered(cluster)

    wait_until("recovery", recovered, RECOVERY_TIMEOUT_S, _POLL_INTERVAL_S)


def _is_lost(session: Session) -> bool:
    try:
        session.query("SELECT 1", timeout=5)
    except psycopg.Error:
        return True
    return False


def server_start(node: Node) -> object:
    with contextlib.suppress(psycopg.Error):
        return query_value(node.conninfo(connect_timeout=10), "SELECT backend_start FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
    return None


def _promotions(cluster: NetworkCluster) -> Counter[str]:
    """By member. Only the server's log shows a promotion that was too short for any client."""
    return Counter({node.name: node.postgres_log.read_bytes().count(b"selected new timeline ID") for node in cluster.nodes})


def _lost_commits(cluster: NetworkCluster, writers: Writers) -> int | None:
    with contextlib.suppress(AssertionError, *UNAVAILABLE):
        if leader := cluster.leader():
            return len(missing_rows(leader.conninfo(connect_timeout=10), writers.acks()))
    return None


def _log(cluster: NetworkCluster, text: str) -> None:
    with (cluster.home / "disturbance.log").open("a") as file:
        print(datetime.now(UTC).isoformat(timespec="milliseconds"), text, file=file)


def measure(cluster: NetworkCluster, disturbance: Disturbance) -> Impact:
    """Runs a disturbance during writes, and waits for the recovery. `disturbance.log` has the times."""
    primary = wait_ready(cluster)
    machines = Machines(cluster, primary)
    # pgherd soon does the same, and an election in etcd would dominate the short disturbances.
    if machines.etcd(machines.primary).is_leader():
        cluster.etcd.move_leader(machines.etcd(machines.third))
    # A writer waits for a suspended server until the writer is stopped.
    writers = Writers(cluster.local_targets(user=_USER, tcp_user_timeout=0), pacing=_PACING, timeout=math.inf, statement=_INSERT)
    operator_needed = ""
    with contextlib.ExitStack() as clients:
        with disturbance.precondition(machines):
            conninfo = primary.conninfo(user=_USER, tcp_user_timeout=0, connect_timeout=10)
            sessions = [clients.enter_context(Session(conninfo)) for _ in range(IDLE_SESSIONS)]
            clients.enter_context(writers)
            wait_until("commits before the disturbance", lambda: len(writers.acks(primary.name)) >= _STABLE_COMMITS)
            started_at, earlier_promotions = server_start(primary), _promotions(cluster)
            _log(cluster, f"begin: {disturbance.label} (primary {machines.primary}, standby {machines.standby})")
            start = writers.acks()[-1].at
            try:
                disturbance.run(machines)
            except NoFailover:
                operator_needed = "no member replaced the failed primary"
        _log(cluster, "repaired")
        try:
            _wait_stable(cluster, writers)
        except WaitTimeout as error:
            operator_needed = operator_needed or str(error)
        end = time.monotonic()
        writers.stop()
        sessions_lost = sum(map(_is_lost, sessions))

    acks = writers.acks(since=start)
    unreplicated = [ack for ack in acks if not ack.returned[0]]
    healthy_standbys = {node.name for node in cluster.others(primary)} - machines.rebooted
    promotions = _promotions(cluster) - earlier_promotions
    moved = {*promotions, *(ack.target for ack in acks)} - {primary.name}
    impact = Impact(
        write_gap_s=round(max(later - earlier for earlier, later in itertools.pairwise([start, *(ack.at for ack in acks), end])), 2),
        sessions_lost=sessions_lost,
        commits_without_standby=len(unreplicated),
        commits_despite_standby=sum(bool(healthy_standbys - {ack.target}) for ack in unreplicated),
        primary="moved" if moved else "kept" if server_start(primary) == started_at else "stopped",
        promotions=promotions.total(),
        operator_needed=operator_needed,
        lost_commits=_lost_commits(cluster, writers),
    )
    if unreplicated:
        _log(cluster, f"commits without a standby from {unreplicated[0].at - start:.1f} s to {unreplicated[-1].at - start:.1f} s after the beginning")
    _log(cluster, str(impact))
    return impact
