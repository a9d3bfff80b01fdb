"""Write downtime after a power loss under the realistic workload, for pgherd and Patroni."""

import contextlib
import os
import statistics
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from bench import report
from bench.cli import installed_products, log, make_parser, positive_int, recording_failure, subset_of
from bench.outage.cluster import OutageCluster, running_cluster
from bench.outage.layout_clusters import create_cluster
from bench.outage.layouts import THREE, WITNESS
from bench.outage.measure import measure
from bench.outage.observers import HAPROXY, PROBE_INTERVAL_S
from bench.outage.outages import Outage
from harness.clients import Client, Session, Target
from harness.network import Network
from harness.node import Node
from harness.paths import TARGET
from harness.processes import clear_dcs_environment
from harness.products import PGHERD, Product
from harness.workload import Workload, configure_for_workload

LAYOUTS = {outage.name: outage for outage in (THREE, WITNESS)}
# For every round of pgherd, in addition to the replay of WAL that was already received.
TARGET_S = 5
LOGS = TARGET / "workload"


class Round(NamedTuple):
    downtime_s: float
    replay_s: float
    backlog_bytes: int
    lost: int


# By layout and product.
Results = dict[tuple[str, str], list[Round]]


class ReplayProbe(Client):
    """Times the replay of the WAL that a standby had at the first sample. Time without progress does not count."""

    POSITIONS = "SELECT (pg_last_wal_receive_lsn() - '0/0')::bigint, (pg_last_wal_replay_lsn() - '0/0')::bigint"

    def __init__(self, node: Node) -> None:
        super().__init__(Target(node.name, node.conninfo()))
        self.seconds = 0.0
        self.backlog_bytes = self._received = 0
        self._previous: tuple[float, int] | None = None

    def on_connect(self) -> None:
        self._previous = None

    def step(self, session: Session, target: Target) -> float:
        ((received, replayed),) = session.query(self.POSITIONS)
        now = time.monotonic()
        if not self._received:
            self._received, self.backlog_bytes = received, received - replayed
        if self._previous and self._previous[1] < min(replayed, self._received):
            self.seconds += now - self._previous[0]
        self._previous = now, replayed
        return PROBE_INTERVAL_S


def measure_round(cluster: OutageCluster, workload: Workload, outage: Outage, lease_age: float) -> Round:
    probes: list[ReplayProbe] = []

    @contextlib.contextmanager
    def precondition(cluster: OutageCluster, primary: Node) -> Iterator[None]:
        with outage.precondition(cluster, primary), workload.peak(cluster.others(primary)):
            yield

    @contextlib.contextmanager
    def fault(cluster: OutageCluster, primary: Node) -> Iterator[None]:
        assert all(workload.reports[node].holding for node in cluster.others(primary)), "a report ended before the power loss"
        with outage.fault(cluster, primary), contextlib.ExitStack() as stack:
            probes.extend(stack.enter_context(ReplayProbe(node)) for node in cluster.others(primary))
            yield

    record = measure(cluster, replace(outage, precondition=precondition, fault=fault), lease_age, rows=0)
    client = record["clients"][HAPROXY]
    assert not client["until_repair"], f"writes did not resume within {outage.limit_s} s"
    assert record["lost"] is not None, "the cluster did not recover"
    assert not record["two_writable_s"], "split-brain"
    return Round(client["pause_s"], max(probe.seconds for probe in probes), max(probe.backlog_bytes for probe in probes), record["lost"])


def measure_rounds(product: Product, pgherd: Product, outage: Outage, count: int, results: Results) -> None:
    def create(home: Path, network: Network) -> OutageCluster:
        cluster = create_cluster(product, pgherd, outage.setup, home, network)
        configure_for_workload(cluster)
        return cluster

    with running_cluster(create, outage.setup, LOGS / f"{outage.name}-{product.name.lower()}") as cluster, Workload(cluster) as workload:
        for number in range(count):
            result = measure_round(cluster, workload, outage, (number + 0.5) / count)
            log(f"{outage.name}, {product.name}: {result.downtime_s:.2f} s of downtime, {result.replay_s:.2f} s of replay")
            results.setdefault((outage.name, product.name), []).append(result)
        workload.verify()


def render(results: Results, alone: bool) -> str:
    lines = [f"{report.measured_by('workload', alone)}: medians, with the slowest round in parentheses.", "", f"Machine: {report.machine()}.", ""]
    lines += report.header(["layout", "product", "write downtime, s", "replay, s", "WAL to replay, MB", "lost commits", "rounds"])
    for (layout, product), rounds in results.items():
        downtimes, replays, backlogs, lost = zip(*rounds, strict=True)
        times = (f"{statistics.median(values):.2f} ({max(values):.2f})" for values in (downtimes, replays))
        lines.append(report.row([LAYOUTS[layout].label, product, *times, f"{statistics.median(backlogs) / 1e6:.1f}", str(sum(lost)), str(len(rounds))]))
    return "\n".join([*lines, ""])


def misses(results: Results) -> Iterator[str]:
    for layout in LAYOUTS:
        for result in results.get((layout, PGHERD), []):
            if result.downtime_s > TARGET_S + result.replay_s:
                yield f"{layout}: {result.downtime_s:.2f} s of downtime exceeds {TARGET_S} s plus {result.replay_s:.2f} s of replay"
            if result.lost:
                yield f"{layout}: {result.lost} acknowledged commits were lost"


def main() -> None:
    parser = make_parser(__doc__, rounds=3)
    parser.add_argument("--only", type=subset_of(LAYOUTS), default={THREE.name}, metavar="LAYOUT,...", help=f"{THREE.name} (default), {WITNESS.name} or all")
    parser.add_argument("--patroni-rounds", type=positive_int, default=1, help="each takes more than a minute")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("bench: the workload benchmark needs root to create network namespaces")
    clear_dcs_environment()
    results: Results = {}
    failures: list[str] = []
    with installed_products(arguments) as products:
        log(f"logs: {LOGS}")
        for layout in sorted(arguments.only):
            for product in products:
                with recording_failure(f"{layout}, {product.name}", failures):
                    measure_rounds(product, products[0], LAYOUTS[layout], arguments.rounds if product.name == PGHERD else arguments.patroni_rounds, results)
    if results:
        report.publish("workload", render(results, arguments.alone), arguments.save)
    report.exit_if_missed([*failures, *misses(results)])


if __name__ == "__main__":
    main()
