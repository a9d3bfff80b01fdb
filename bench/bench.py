"""Downtime and startup times of pgherd and Patroni, in turn and with the same configuration.

Each round creates a cluster of each product and runs all events in the same order. `idle` and
`early_death` run only if --only names them: the first is meant for the packaged binary, and the
second takes Patroni several minutes per round. `short` uses a ttl of 3, which only pgherd accepts.
"""

import argparse
import contextlib
import math
import time
from collections.abc import Callable, Sequence

from bench import events, report, table
from bench.cli import installed_products, log, make_parser, recording_failure, subset_of
from bench.client import make_writers
from bench.cluster import DEFAULT_TIMING, BenchCluster, Timing, new_cluster
from harness.clients import Writers
from harness.products import PGHERD, Product

# Patroni's minimum ttl, the default loop_wait, and the largest retry_timeout that fits.
TIMING = Timing(20, 10, 5)
SHORT_TIMING = Timing(3, 1, 1)

EVENTS: dict[str, Callable[[BenchCluster, Writers], float]] = {
    "undisturbed": events.baseline,
    "switchover": events.switchover,
    "loaded": events.switchover_under_load,
    "restart": events.primary_restart,
    "crash": events.postmaster_crash,
    "replica_restart": events.replica_restart,
    "replica_new": events.new_replica,
    "sync_switchover": events.synchronous_switchover,
    "sync_second": events.second_synchronous_standby,
    "sync_stall": events.synchronous_standby_failure,
    "crash_move": events.postmaster_crash_with_failover,
}
# These share one cluster: "nothing" is its bootstrap, and "death" leaves it with two nodes.
CYCLE = ("nothing", *EVENTS, "death")

METHOD = [
    "- The timing is `ttl: 20`, `loop_wait: 10` and `retry_timeout: 5`.",
    "- One client per node inserts single rows, waiting 2 ms after a commit and 8 ms after a failure.",
]
# These notes concern only rows that the performance page omits.
UNSAVED_METHOD = [
    "- Replication is asynchronous. A row can state another mode or timing.",
    "- `pgbench -c 4` (scale 10) saturates both cores.",
    "- A node failure is a simultaneous SIGKILL of the agent, its guard process and PostgreSQL.",
]
IDLE_METHOD = ["- Both products are idle at the same time, with the default timing. The figures are for the most expensive node. CPU time includes the guard."]


def record(results: table.Results, product: str, key: str, value: float) -> None:
    log(f"{product}: {key} {value:.3f}")
    results.setdefault((product, key), []).append(value)


def run_cycle(product: Product, selected: set[str], results: table.Results) -> None:
    with new_cluster(product, TIMING) as cluster:
        record(results, product.name, "nothing", events.bootstrap(cluster))
        cluster.wait_healthy()
        with make_writers(cluster) as writers:
            for name in (name for name in EVENTS if name in selected):
                try:
                    seconds = EVENTS[name](cluster, writers)
                except events.UnexpectedOutcome as error:
                    log(f"{product.name}: {name}: {error}")
                    seconds = math.inf
                record(results, product.name, name, seconds)
                cluster.wait_healthy()
            if "death" in selected:
                try:
                    after_expiry, total = events.node_failure(cluster, writers)
                except events.UnexpectedOutcome as error:
                    log(f"{product.name}: death: {error}")
                    after_expiry = total = math.inf
                record(results, product.name, "death", after_expiry)
                record(results, product.name, "death_total", total)


def run_short_ttl(product: Product, results: table.Results) -> None:
    with new_cluster(product, SHORT_TIMING) as cluster:
        cluster.start()
        cluster.wait_healthy()
        with make_writers(cluster) as writers:
            time.sleep(events.BEFORE_EVENT_S)
            after_expiry, total = events.node_failure(cluster, writers)
    record(results, product.name, "death_short", total)
    record(results, product.name, "death_short_expired", after_expiry)


def run_early_failover(product: Product, results: table.Results) -> None:
    """Kills and freezes the primary's node in both synchronous modes.

    Patroni waits for the lease each time.
    """
    with new_cluster(product, DEFAULT_TIMING) as cluster:
        cluster.start()
        cluster.wait_healthy()
        with make_writers(cluster) as writers:
            for name, mode, standbys in (("on", True, 1), ("quorum", "quorum", 2)):
                cluster.configure({"synchronous_mode": mode, **({"early_failover": True} if product.name == PGHERD else {})})
                for failure in ("killed", "frozen"):
                    record(results, product.name, f"early_{failure}_{name}", events.early_failover(cluster, writers, standbys, failure == "frozen"))


def run_idle(products: Sequence[Product], arguments: argparse.Namespace, results: table.Results) -> None:
    """Runs all products at once, because the cost of a wake-up varies with other load."""
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(new_cluster(product, DEFAULT_TIMING)) for product in products]
        for cluster in clusters:
            cluster.start()
        for cluster in clusters:
            cluster.wait_healthy()
        time.sleep(arguments.settle_seconds)
        for _ in range(arguments.rounds):
            for product, (cpu, memory) in events.idle_cost(clusters, arguments.idle_seconds).items():
                record(results, product, "cpu", cpu)
                record(results, product, "memory", memory)


def main() -> None:
    parser = make_parser(__doc__, rounds=5)
    names = (*CYCLE, "short", "idle", "early_death")
    parser.add_argument("--only", type=subset_of(names), metavar="NAME,...", help=f"any of {', '.join(names)}")
    parser.add_argument("--settle-seconds", type=int, default=15, help="warm-up before the idle measurement")
    parser.add_argument("--idle-seconds", type=int, default=60, help="duration of each idle measurement")
    parser.add_argument("--their-early-deaths", type=int, default=1, metavar="ROUNDS", help="rounds of early_death that include Patroni")
    arguments = parser.parse_args()
    selected = arguments.only or {*CYCLE, "short"}

    results: table.Results = {}
    failures: list[str] = []
    with installed_products(arguments) as products:
        if "idle" in selected:
            with recording_failure("idle", failures):
                run_idle(products, arguments, results)
        for number in range(1, arguments.rounds + 1):
            log(f"round {number} of {arguments.rounds}")
            if selected.intersection(CYCLE):
                for product in products:
                    with recording_failure(f"{product.name}, round {number}", failures):
                        run_cycle(product, selected, results)
            if "short" in selected:
                with recording_failure(f"short, round {number}", failures):
                    run_short_ttl(products[0], results)
            if "early_death" in selected:
                for product in products if number <= arguments.their_early_deaths else products[:1]:
                    with recording_failure(f"{product.name}, early_death, round {number}", failures):
                        run_early_failover(product, results)

    text, misses = table.render(results, arguments.alone, IDLE_METHOD if selected == {"idle"} else [*METHOD, *UNSAVED_METHOD])
    unsaved_rows = [f"| {metric.label} |" for metric in table.METRICS if not metric.published]
    if arguments.save and not any(metric.published and (PGHERD, metric.key) in results for metric in table.METRICS):
        log("not saved: the performance page has none of the measured rows")
        arguments.save = False
    report.publish("failover", text, arguments.save, [*unsaved_rows, *UNSAVED_METHOD])
    report.exit_if_missed([*failures, *misses])


if __name__ == "__main__":
    main()
