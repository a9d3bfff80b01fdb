"""pgherd beside Patroni: same machine, same run, same settings file, in turns. Writes a page to standard output.

Each round makes a new cluster of each product and takes it through all events in the same order; the death of the node is
the last. `--only` takes a comma-separated choice of: idle, short (ttl 3, pgherd alone), and the names in CYCLE. Two are measured only
if they are named there: `idle` is about the program for packages, and Patroni takes a quarter of an hour for four rounds of `early_death`.
"""

import argparse
import contextlib
import math
import sys
import time

import events
import report
import table
from client import Client
from cluster import both, made, measured
from servers import theirs_version

# ttl (Patroni's minimum), loop_wait (the default), retry_timeout (what fits)
TIMING = (20, 10, 5)
SHORT = (3, 1, 1)
DEFAULTS = (30, 10, 10)

CYCLE = {
    "undisturbed": events.undisturbed,
    "switchover": events.switchover,
    "loaded": events.switchover_under_load,
    "restart": events.restart_of_primary,
    "crash": events.crash_and_start_again,
    "replica_restart": events.restart_of_replica,
    "replica_new": events.new_replica,
    "sync_switchover": events.synchronous_switchover,
    "sync_second": events.second_synchronous_standby,
    "sync_stall": events.death_of_synchronous_standby,
    "crash_move": events.crash_and_move,
    "death": events.death,
}

HOW = [
    "- `ttl: 20`, `loop_wait: 10`, `retry_timeout: 5`, unless the row says otherwise.",
    "- One client for each node writes one row after the other. It waits 2 ms after each acknowledgement, and 8 ms after a failure before it connects again.",
    "- `pgbench -c 4` (scale 10) keeps both cores busy where the row says so.",
    "- In the rows about synchronous replication there are one synchronous standby and one other replica.",
    "- A node dies by SIGKILL of its agent, guard process and PostgreSQL at once. etcd lives on.",
]
HOW_IDLE = ["- Both products rest at the same time, with the default times. The most expensive node counts, with its guard process."]


def say(text):
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


def whole(cluster, chosen, note):
    """One round of one product."""
    note("nothing", events.from_nothing(cluster))
    cluster.settle()
    names = [name for name in CYCLE if name in chosen]
    client = Client(cluster)
    try:
        for name in names:
            try:
                value = CYCLE[name](cluster, client)
            except events.Wrong as wrong:
                say(f"{cluster.product}: {name}: {wrong}")
                value = (math.inf,) * 3 if name == "death" else math.inf
            if name == "death":
                note("death", value[1])
                note("death_total", value[2])
            else:
                note(name, value)
                cluster.settle()
    finally:
        client.stop()


def short(cluster, note):
    """The death of a node at the smallest times, which only pgherd takes."""
    cluster.start()
    cluster.settle()
    client = Client(cluster)
    try:
        time.sleep(1)
        _, lapsed, total = events.death(cluster, client)
        note("death_short", total)
        note("death_short_lapsed", lapsed)
    finally:
        client.stop()


def early(cluster, note):
    """The primary's node is lost in two ways, in both synchronous modes. Patroni waits for the lease each time."""
    cluster.start()
    cluster.settle()
    client = Client(cluster)
    try:
        for name, mode, standbys in (("on", True, 1), ("quorum", "quorum", 2)):
            change = {"synchronous_mode": mode, "early_failover": True}
            cluster.configure(change if cluster.product == "pgherd" else {"synchronous_mode": mode})
            for loss in ("killed", "frozen"):
                note(f"early_{loss}_{name}", events.early_death(cluster, client, standbys, loss == "frozen"))
    finally:
        client.stop()


def quiet(products, arguments, noting):
    """All products rest at the same time: what a wake-up costs changes from minute to minute with what else the machine does."""
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(made(product, command, DEFAULTS)) for product, command in products.items()]
        for cluster in clusters:
            cluster.start()
        for cluster in clusters:
            cluster.settle()
        time.sleep(arguments.settle_seconds)
        for _ in range(arguments.rounds):
            for cluster, (cpu, memory) in events.idle(clusters, arguments.idle_seconds).items():
                note = noting(cluster.product)
                note("cpu", cpu)
                note("memory", memory)


def run(arguments, products, chosen):
    found: dict[str, dict] = {product: {} for product in products}

    def noting(product):
        def note(key, value):
            say(f"{product}: {key} {value:.3f}")
            found[product].setdefault(key, []).append(value)
        return note

    if "idle" in chosen:
        quiet(products, arguments, noting)
    for n in range(arguments.rounds):
        say(f"round {n + 1} of {arguments.rounds}")
        if chosen & {"nothing", *CYCLE}:
            for product, command in products.items():
                measured(product, command, TIMING, lambda cluster: whole(cluster, chosen, noting(cluster.product)))
        if "short" in chosen:
            measured("pgherd", products["pgherd"], SHORT, lambda cluster: short(cluster, noting("pgherd")))
        if "early_death" in chosen:
            for product, command in products.items():
                if product == "pgherd" or n < arguments.their_early_deaths:
                    measured(product, command, DEFAULTS, lambda cluster: early(cluster, noting(cluster.product)))
    return found


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pgherd", required=True)
    parser.add_argument("--patroni", required=True, help="directory with Patroni and what it needs")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--settle-seconds", type=int, default=15)
    parser.add_argument("--idle-seconds", type=int, default=60)
    parser.add_argument("--only", default="")
    parser.add_argument("--their-early-deaths", type=int, default=1, help="in how many of the rounds Patroni takes part in early_death")
    parser.add_argument("--alone", action="store_true", help="without Patroni, to look for where the time goes")
    parser.add_argument("--save", action="store_true", help="write the result into docs/reference/performance.md")
    arguments = parser.parse_args()

    usual = {"short", "nothing", *CYCLE}
    known = {*usual, "idle", "early_death"}
    chosen = set(filter(None, arguments.only.split(","))) or usual
    if chosen - known:
        parser.error(f"--only: unknown {', '.join(sorted(chosen - known))}; known are {', '.join(sorted(known))}")
    products = both(arguments.pgherd, arguments.patroni)
    if arguments.alone:
        del products["Patroni"]
    found = run(arguments, products, chosen)
    found.setdefault("Patroni", {})
    text, misses = table.page(found, theirs_version(arguments.patroni), arguments.rounds, HOW_IDLE if chosen == {"idle"} else HOW)
    print(text)
    if arguments.save:
        report.save("make bench", text)
    if misses:
        sys.exit("\n".join(["missed:", *misses]))


if __name__ == "__main__":
    main()
