"""The clients that observe an outage.

Application clients reach the primary by different routes. On each node, one probe records when
PostgreSQL responds to an application as a primary, and another one when it acknowledges writes.
"""

import itertools
import math
import re
import time
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Self

from psycopg.conninfo import make_conninfo

from bench.outage.cluster import APPLICATION_USER, CLIENT_HOST, VIRTUAL_IP, OutageCluster, PooledCluster
from harness.clients import INSERT_ROW, Client, Pacing, Session, Target, Writer
from harness.config import PASSWORD
from harness.node import Node
from harness.paths import REPOSITORY
from harness.poolers import HAPROXY_PORT, PGBOUNCER_PORT
from harness.products import PGHERD

DIRECT, PGBOUNCER, HAPROXY, VIP = ("direct", "PgBouncer", "HAProxy", "virtual IP")
CLIENT_PACING = Pacing(after_success=0.01, after_failure=0.02)
CLIENT_TIMEOUT_S = 10
PROBE_INTERVAL_S = 0.02
# Samples that are further apart prove nothing about the time between them.
MAX_SAMPLE_GAP_S = 0.5

_row_ids = itertools.count(1)


def documented_conninfo(example_host: str, host: str) -> str:
    """The connection string that docs/operate/clients.md recommends for `example_host`."""
    match = re.search(rf'psql "(host={re.escape(example_host)} [^"]*)"', (REPOSITORY / "docs/operate/clients.md").read_text())
    assert match, f"docs/operate/clients.md has no psql example with host={example_host}"
    return make_conninfo(match[1], host=host, user=APPLICATION_USER, password=PASSWORD, dbname="postgres")


def route_conninfos(cluster: OutageCluster, pooler: Node) -> dict[str, str]:
    direct = documented_conninfo("pg1,pg2,pg3", ",".join(node.address for node in cluster.nodes))
    routes = {
        DIRECT: direct,
        PGBOUNCER: make_conninfo(direct, host=pooler.address, port=PGBOUNCER_PORT, target_session_attrs="any"),
        HAPROXY: make_conninfo(direct, host="127.0.0.1", port=HAPROXY_PORT, target_session_attrs="any"),
    }
    if not isinstance(cluster, PooledCluster):
        return {HAPROXY: routes[HAPROXY]}
    if cluster.product == PGHERD:
        routes[VIP] = documented_conninfo("10.0.0.10", VIRTUAL_IP)
    return routes


def longest_pause(client: Writer, start: float, end: float) -> tuple[float, float]:
    """The beginning and end of the longest time without a commit, which can last until `end`."""
    times = [ack.at for ack in client.acks]
    moments = [max((at for at in times if at <= start), default=start), *(at for at in times if at > start), end]
    return max(itertools.pairwise(moments), key=lambda pause: pause[1] - pause[0])


def error_span(client: Writer, start: float, end: float) -> tuple[float, float]:
    """From the last commit before the first error to the first commit after the last one."""
    errors = [failure.at for failure in client.failures if failure.at > start]
    if not errors:
        return start, start
    times = [ack.at for ack in client.acks]
    return max((at for at in times if at < errors[0]), default=start), min((at for at in times if at > errors[-1]), default=end)


def error_episodes(client: Writer, start: float) -> list[float]:
    """The seconds after `start` at which an error followed a commit.

    The number of further errors only reflects the retry rate.
    """
    outcomes = sorted([(ack.at, False) for ack in client.acks] + [(failure.at, True) for failure in client.failures])
    return [at - start for (_, was_error), (at, is_error) in itertools.pairwise(outcomes) if at > start and is_error and not was_error]


@dataclass(frozen=True)
class Sample:
    sent_at: float
    received_at: float
    # Distinguishes a restarted primary from its predecessor.
    server_start: str


class PrimaryProbe(Client):
    """Samples a server while it responds as a primary."""

    def __init__(self, target: Target) -> None:
        super().__init__(target, pacing=Pacing(after_failure=PROBE_INTERVAL_S))
        self.samples: list[Sample] = []
        self._server_start = ""

    def on_connect(self) -> None:
        self._server_start = ""

    def step(self, session: Session, target: Target) -> float:
        if not self._server_start:
            # Unlike the postmaster, the checkpointer is also restarted after the crash of a backend.
            rows = session.query("SELECT backend_start::text FROM pg_stat_activity WHERE backend_type = 'checkpointer'", timeout=math.inf)
            self._server_start = rows[0][0] if rows else ""
            return 0
        sent_at = time.monotonic()
        ((is_standby,),) = session.query("SELECT pg_is_in_recovery()", timeout=math.inf)
        if not is_standby and self.confirm(session):
            self.samples.append(Sample(sent_at, time.monotonic(), self._server_start))
        return PROBE_INTERVAL_S

    def confirm(self, session: Session) -> bool:
        return True

    def periods(self) -> Iterator[tuple[float, float]]:
        """The periods in which the server was certainly a primary."""
        runs: list[list[Sample]] = []
        for sample in self.samples:
            last = runs[-1][-1] if runs else None
            if last and sample.server_start == last.server_start and sample.received_at < last.received_at + MAX_SAMPLE_GAP_S:
                runs[-1].append(sample)
            else:
                runs.append([sample])
        return ((run[0].received_at, max(run[0].received_at, run[-1].sent_at)) for run in runs)


class WriteProbe(PrimaryProbe):
    """Takes a sample only if the primary also acknowledges a write."""

    def __init__(self, target: Target) -> None:
        super().__init__(target)
        self.row_ids: set[int] = set()

    def confirm(self, session: Session) -> bool:
        row_id = next(_row_ids)
        session.query(INSERT_ROW, row_id, timeout=math.inf)
        # PostgreSQL warns if it did not wait for its synchronous standbys.
        if session.warnings:
            return False
        self.row_ids.add(row_id)
        return True


class Observers:
    """A context manager that runs all clients and probes."""

    def __init__(self, cluster: OutageCluster, pooler: Node) -> None:
        """`pooler` is the node whose PgBouncer is used."""
        namespace = cluster.network.namespace(CLIENT_HOST)
        self.clients = [
            Writer(Target(route, conninfo, namespace), pacing=CLIENT_PACING, timeout=CLIENT_TIMEOUT_S, ids=_row_ids)
            for route, conninfo in route_conninfos(cluster, pooler).items()
        ]
        # No partition separates a probe from its server. Reads use TCP, as an application on the
        # server's side of the partition does. Writes use the most privileged access.
        self._primary_probes = [PrimaryProbe(target) for target in cluster.local_targets(user=APPLICATION_USER, tcp_user_timeout=0)]
        self._write_probes = [WriteProbe(Target(node.name, node.conninfo(host=str(node.home)))) for node in cluster.nodes]
        self._all: list[Client] = [*self.clients, *self._primary_probes, *self._write_probes]

    def __enter__(self) -> Self:
        for client in self._all:
            client.start()
        return self

    def __exit__(self, *_: object) -> None:
        for client in self._all:
            client.request_stop()
        for client in self._all:
            client.stop()

    def all_committed(self, count: int, since: float) -> bool:
        return all(len(client.acks_since(since)) >= count for client in self.clients)

    def new_primary_time(self, since: float) -> float | None:
        """When a promoted or restarted server first reported that it is a primary."""
        samples = [(sample.received_at, (probe.name, sample.server_start)) for probe in self._primary_probes for sample in list(probe.samples)]
        known = {server for at, server in samples if at <= since}
        return min((at for at, server in samples if at > since and server not in known), default=None)

    def failover_seconds(self, old_primary: Node, start: float, end: float) -> float | None:
        """From `start` to the first commit on another node, if there was one before `end`."""
        times = (sample.received_at for probe in self._write_probes if probe.name != old_primary.name for sample in probe.samples)
        return min((at - start for at in times if start < at < end), default=None)

    def two_primaries_seconds(self, since: float) -> float:
        """For how long two servers responded to applications as primaries."""
        periods = [[period for period in probe.periods() if period[1] > since] for probe in self._primary_probes]
        pairs = [pair for one, other in itertools.combinations(periods, 2) for pair in itertools.product(one, other)]
        return sum(max(0, min(one[1], other[1]) - max(one[0], other[0])) for one, other in pairs)

    def two_writable_seconds(self) -> float:
        """For how long an old primary acknowledged writes sent after its successor's commit."""
        primaries = [list(run) for probe in self._write_probes for _, run in itertools.groupby(probe.samples, lambda sample: sample.server_start)]
        primaries.sort(key=lambda samples: samples[0].received_at)
        return sum(max(0, old[-1].sent_at - new[0].received_at) for old, new in itertools.combinations(primaries, 2))

    def acknowledged_ids(self) -> set[int]:
        return {ack.id for client in self.clients for ack in client.acks}.union(*(probe.row_ids for probe in self._write_probes))
