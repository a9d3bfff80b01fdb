"""The load that an idle cluster puts on etcd, and the effect of losing one of three etcd members.

etcd counts the requests and the Raft proposals, which cause its disk writes. Its gateway forwards
every request over gRPC, so both products are counted alike. The agent times the lease renewals.
Only the idle load is saved in the performance page.
"""

import math
import re
import statistics
import time

from bench import report
from bench.cli import installed_products, log, make_parser, recording_failure, subset_of
from bench.client import make_writers
from bench.cluster import DEFAULT_TIMING, Timing, new_cluster
from bench.events import downtime
from harness.node import Node
from harness.products import Product
from harness.wait import wait_until

FAST_TIMING = Timing(5, 1, 1)
# The part of the measurement window in which a thawed member catches up.
CATCH_UP_S = 3
PARTS = ("idle", "frozen", "failure")


def idle_load(product: Product, settle_seconds: float, seconds: float) -> dict[str, float]:
    """Returns rates per minute by row label."""
    with new_cluster(product, DEFAULT_TIMING) as cluster:
        cluster.start()
        cluster.wait_healthy()
        time.sleep(settle_seconds)
        before = cluster.etcd.members[0].rest.metrics()
        time.sleep(seconds)
        after = cluster.etcd.members[0].rest.metrics()

    def rate(name: str) -> float:
        increase = sum(value - before.get(series, 0) for series, value in after.items() if series.partition("{")[0] == name)
        return increase * 60 / seconds

    return {
        "requests": rate("grpc_server_started_total"),
        "writes (Raft proposals)": rate("etcd_server_proposals_applied_total"),
        "traffic, KiB": (rate("etcd_network_client_grpc_received_bytes_total") + rate("etcd_network_client_grpc_sent_bytes_total")) / 1024,
    }


def renewal_histogram(node: Node) -> dict[float, float]:
    """The cumulative number of lease renewals by upper bound of their duration."""
    return {
        float(bound[1]): count
        for series, count in node.rest.metrics().items()
        if series.startswith("pgherd_dcs_seconds_bucket") and 'request="renew"' in series and (bound := re.search(r'le="([^"]+)"', series))
    }


def renewals_with_frozen_member(product: Product, seconds: float) -> tuple[float, float]:
    """Freezes each etcd member in turn.

    Returns the number of the primary's renewals, and a bound on their p99.
    """
    with new_cluster(product, FAST_TIMING, etcd_members=3) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        before = renewal_histogram(primary)
        for member in cluster.etcd.members:
            member.freeze()
            time.sleep(seconds)
            member.thaw()
            time.sleep(CATCH_UP_S)
        assert primary.rest.healthy("/primary"), "the primary was demoted"
        histogram = {bound: count - before.get(bound, 0) for bound, count in renewal_histogram(primary).items()}
    total = histogram[math.inf]
    return total, min(bound for bound, count in histogram.items() if count >= 0.99 * total)


def simultaneous_failure(product: Product, rounds: int) -> dict[str, list[float]]:
    """Kills the primary's node together with an etcd member.

    Returns the write downtimes by the member's role.
    """
    downtimes: dict[str, list[float]] = {"follower": [], "leader": []}
    with new_cluster(product, FAST_TIMING, etcd_members=3) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        with make_writers(cluster) as writers:
            for role in list(downtimes) * rounds:
                member = next(member for member in cluster.etcd.members if member.is_leader() == (role == "leader"))

                def trigger() -> list[Node]:
                    primary.kill()
                    member.kill()
                    return cluster.others(primary)

                downtimes[role].append(downtime(writers, trigger))
                log(f"{product.name}: with an etcd {role}: {downtimes[role][-1]:.2f} s")
                member.start()
                wait_until("all etcd members serve reads", cluster.etcd.serves, 60)
                primary.start()
                primary = cluster.wait_healthy()
    return downtimes


def render(idle: dict[str, dict[str, float]], alone: bool) -> str:
    return "\n".join([
        f"{report.measured_by('etcd', alone)}: three idle nodes with the default timing, as counted by an external etcd.", "",
        *report.header(["per minute", *idle]),
        *(report.row([label, *(f"{rates[label]:.1f}" for rates in idle.values())]) for label in next(iter(idle.values()))), "",
    ])


def main() -> None:
    parser = make_parser(__doc__, rounds=5)
    parser.add_argument("--settle-seconds", type=float, default=30, help="warm-up before the idle measurement")
    parser.add_argument("--idle-seconds", type=float, default=120, help="duration of the idle measurement")
    parser.add_argument("--frozen-seconds", type=float, default=20, help="how long each etcd member is frozen")
    parser.add_argument("--only", type=subset_of(PARTS), default=PARTS, metavar="PART,...", help=f"any of {', '.join(PARTS)}")
    arguments = parser.parse_args()

    failures: list[str] = []
    with installed_products(arguments) as products:
        if "idle" in arguments.only:
            with recording_failure("idle", failures):
                log("idle cluster")
                idle = {product.name: idle_load(product, arguments.settle_seconds, arguments.idle_seconds) for product in products}
                report.publish("etcd", render(idle, arguments.alone), arguments.save)
        if "frozen" in arguments.only:
            with recording_failure("frozen", failures):
                log(f"each of three etcd members is frozen in turn, with {FAST_TIMING}")
                count, p99 = renewals_with_frozen_member(products[0], arguments.frozen_seconds)
                print(f"With a frozen etcd member, 99% of {count:.0f} lease renewals took at most {p99:g} s.")
        for product in products if "failure" in arguments.only else []:
            with recording_failure(f"{product.name}, failure", failures):
                log(f"{product.name}: an etcd member fails together with the primary's node, with {FAST_TIMING}")
                for role, times in simultaneous_failure(product, arguments.rounds).items():
                    print(f"{product.name}, loss of the primary and an etcd {role}: median {statistics.median(times):.2f} s, slowest {max(times):.2f} s")
    report.exit_if_missed(failures)


if __name__ == "__main__":
    main()
