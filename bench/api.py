"""The REST API of pgherd and Patroni, with a new cluster of each per round.

Measures health checks and status requests on the leader, health checks while PostgreSQL and etcd
are frozen, and the cost of 1,000 subscribers to the event stream.
"""

import resource
import signal
import statistics
import time

from bench import api_page, report
from bench.api_page import Results
from bench.cli import installed_products, log, make_parser, positive_int, recording_failure, subset_of
from bench.cluster import BenchCluster, Timing, new_cluster
from bench.load import Load, Subscribers, run_ab
from harness.node import Node
from harness.processes import resident_mib, signal_all
from harness.products import PGHERD

# The lease outlasts the time for which etcd is frozen.
TIMING = Timing(60, 10, 10)
PARTS = ("load", "frozen", "followers")
LOADS = (Load("/primary", 1), Load("/primary", 64), Load("/patroni", 16, keep_alive=True))
FROZEN_LOAD = Load("/primary", 16, frozen=True)
FROZEN_S = 4
SUBSCRIBERS = 1000
EVENTS = 20
# Long enough to contain a lease renewal.
LEASE_WINDOW_S = TIMING.loop_wait + 2


def measure(node: Node, load: Load, seconds: int, results: Results) -> None:
    throughput = run_ab(node, load, seconds)
    log(f"{node.product.name}: {load}: {throughput}")
    results.requests.setdefault((node.product.name, load), []).append(throughput)


def measure_load(node: Node, seconds: int, results: Results) -> None:
    # Warm-up.
    run_ab(node, Load("/primary", 64), 1)
    for load in LOADS:
        measure(node, load, seconds, results)


def measure_frozen(cluster: BenchCluster, results: Results) -> None:
    node = cluster.primary()
    pids = [cluster.etcd.members[0].process.pid, *node.postgres_pids()]
    signal_all(pids, signal.SIGSTOP)
    try:
        measure(node, FROZEN_LOAD, FROZEN_S, results)
    finally:
        signal_all(pids, signal.SIGCONT)


def minimum_lease(node: Node, seconds: float) -> float:
    """The lowest remaining lease time within a window. A late renewal lowers it."""
    deadline, samples = time.monotonic() + seconds, []
    while time.monotonic() < deadline:
        samples.append(node.rest.metric("pgherd_lease_remaining_seconds"))
        time.sleep(0.1)
    return min(samples)


def measure_subscribers(node: Node, results: Results) -> None:
    baseline_lease = minimum_lease(node, LEASE_WINDOW_S)
    baseline_memory = resident_mib(node.agent.pid)
    with Subscribers(node, SUBSCRIBERS, "request") as subscribers:
        latencies, leases = [], []
        for _ in range(EVENTS):
            start = time.monotonic()
            # On Linux this request only emits an event.
            node.rest.post("/sigterm", {}).expect(202)
            latencies.append((subscribers.wait_for_event(b"sigterm", 30) - start) * 1000)
            leases.append(minimum_lease(node, LEASE_WINDOW_S / EVENTS))
        values = {
            "delivery_median": statistics.median(latencies),
            "renewal_delay": baseline_lease - min(leases),
            "memory": resident_mib(node.agent.pid) - baseline_memory,
        }
    for key, value in values.items():
        log(f"{node.product.name}: {key} {value:.2f}")
        results.subscribers.setdefault(key, []).append(value)


def main() -> None:
    parser = make_parser(__doc__, rounds=5)
    parser.add_argument("--seconds", type=positive_int, default=2, help="duration of each request measurement")
    parser.add_argument("--only", type=subset_of(PARTS), metavar="PART,...", help=f"any of {', '.join(PARTS)}")
    arguments = parser.parse_args()
    selected = arguments.only or PARTS
    # Each subscriber needs a descriptor here and one in the agent, which inherits the limit.
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(4 * SUBSCRIBERS, hard)), hard))

    results = Results()
    failures: list[str] = []
    with installed_products(arguments) as products:
        for number in range(arguments.rounds):
            log(f"round {number + 1} of {arguments.rounds}")
            for product in products:
                with recording_failure(f"{product.name}, round {number + 1}", failures), new_cluster(product, TIMING) as cluster:
                    cluster.start()
                    primary = cluster.wait_healthy()
                    if "load" in selected:
                        measure_load(primary, arguments.seconds, results)
                    if "followers" in selected and product.name == PGHERD:
                        measure_subscribers(primary, results)
                    if "frozen" in selected:
                        measure_frozen(cluster, results)

    text, misses = api_page.render(results, arguments.alone)
    report.publish("api", text, arguments.save)
    report.exit_if_missed([*failures, *misses])


if __name__ == "__main__":
    main()
