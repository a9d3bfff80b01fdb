"""A table of outages: how long clients cannot write, what they see, and what is lost, with pgherd and with Patroni. Both run in the same network
namespaces, one after the other. Prints the table; `--save` writes it into docs/reference/performance.md."""

import argparse
import json
import os
import pathlib
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass

import report
from cluster import both
from nodes import running
from observers import Observers
from outages import OUTAGES
from page import page
from servers import machine, ours_version, theirs_version
from steps import Failed, waiting
from world import EXPECTED

# so long an outage lasts at most: the longest `ttl` and the time to notice a disk that stands still, and some more
LIMIT_S = 75
# a client writes again when it has so many acknowledgements
ENOUGH = 20
# what looks like the end of an outage may be interrupted once more
AFTERMATH_S = 1
# of the lease in each round, as shares of `loop_wait`
AGES = (0.5, 0.2, 0.8)
TOOLS = ("ip", "ss", "fsfreeze", "mkfs.ext4", "mount", "etcd", "/usr/sbin/haproxy", "/usr/sbin/pgbouncer")

eventually = waiting(60, 0.1, EXPECTED)


def say(text):
    print(f"{time.strftime('%H:%M:%S')} {text}", file=sys.stderr, flush=True)


@dataclass
class Course:
    """When an outage began and when it was repaired, and whether clients could not write before."""

    begun: float
    repaired: float
    needed_repair: bool


def played(cluster, outage, old, seen):
    """An outage, until it is over or for as long as it may last, and its repair."""
    begun, needed_repair = time.monotonic(), False
    outage.strike(cluster, old)

    def over():
        outage.hold(cluster, old)
        since = seen.new_primary(begun) if outage.new_primary else begun + outage.least_s
        return since and seen.all_write(since, ENOUGH)

    try:
        eventually("end of the outage", over, begun + LIMIT_S - time.monotonic())
        time.sleep(AFTERMATH_S)
    except Failed:
        needed_repair = True
    repaired = time.monotonic()
    outage.repair(cluster, old)
    return Course(begun, repaired, needed_repair)


def whole_again(cluster, seen, repaired):
    """How long that took after the repair; None: it did not happen."""
    try:
        cluster.settled()
        since = time.monotonic()
        eventually("all clients write", lambda: seen.all_write(since, ENOUGH))
    except Failed as failed:
        say(f"{cluster.product}: {failed}")
        return None
    return time.monotonic() - repaired


def lost(cluster, acknowledged):
    """How many acknowledged rows the cluster does not have."""
    first = min(acknowledged)
    kept = set(cluster.settled().sql(f"SELECT id FROM ledger WHERE id >= {first}"))
    return len(acknowledged - kept)


def suffered(client, course, ended):
    since, until = client.longest_pause(course.begun, ended)
    until_repair = course.needed_repair and since < course.repaired < until
    failures = [failure for failure in client.failures if failure.at > course.begun]
    return {"pause_s": (course.repaired if until_repair else until) - since, "until_repair": until_repair,
            "disturbed": client.disturbed(course.begun), "failures": len(failures), "errors": sorted({failure.text for failure in failures})[:10]}


def await_age_of_lease(cluster, share):
    """How long a lost leader is waited for depends on when it renewed its lease. So both products are struck at the same age of it."""
    settings = cluster.settings()
    left = round(settings["ttl"] - share * settings["loop_wait"])
    eventually(f"the lease has {left} s left", lambda: cluster.lease_left() == left)


def measured(cluster, outage, share):
    old = cluster.settled()
    with Observers(cluster) as seen:
        since = time.monotonic()
        eventually("all clients write", lambda: seen.all_write(since, ENOUGH))
        if outage.by_lease:
            await_age_of_lease(cluster, share)
        course = played(cluster, outage, old, seen)
        whole_s = whole_again(cluster, seen, course.repaired)
        ended = time.monotonic()
    return {"clients": {client.name: suffered(client, course, ended) for client in seen.clients},
            "lost": None if whole_s is None else lost(cluster, seen.acknowledged()),
            "two_primaries_s": seen.two_primaries(course.begun), "two_writable_s": seen.two_writable(),
            "lasted_s": course.repaired - course.begun, "whole_s": whole_s}


def told(record):
    pauses = ", ".join(f"{way} {'> ' if client['until_repair'] else ''}{client['pause_s']:.2f} s (disturbed: {client['disturbed']})"
                       for way, client in record["clients"].items())
    return (f"{record['product']}, {record['outage']}: {pauses}; lost {record['lost']}, two primaries {record['two_primaries_s']:.2f} s, "
            f"both writable {record['two_writable_s']:.2f} s, whole after {record['whole_s'] and round(record['whole_s'])} s")


class Values:
    """The raw values: a line of JSON for what was measured, and one for each outage. A run may go on with those of an earlier one."""

    def __init__(self, path, header, go_on):
        self.path, self.header, self.records = path, header, []
        if go_on and path.exists():
            before, *self.records = [json.loads(line) for line in path.read_text().splitlines()]
            self.header["settings"] = before["settings"]
            if before != self.header:
                sys.exit(f"outage: {path} is about {before}, and this run about {self.header}")
        else:
            path.unlink(missing_ok=True)
        path.parent.mkdir(parents=True, exist_ok=True)

    def has(self, product, outage, number):
        return any((record["product"], record["outage"], record["round"]) == (product, outage.name, number) for record in self.records)

    def add(self, record):
        self.records.append(record)
        self.path.write_text("".join(json.dumps(line) + "\n" for line in (self.header, *self.records)))


def play(product, command, outages, number, home, values):
    """One round of one product. A cluster that does not recover is replaced by a new one for the outages that are left."""
    left = [outage for outage in outages if not values.has(product, outage, number)]
    while left:
        place = f"{product.lower()}-{number}-{left[0].name}"
        logs = values.path.parent / place
        with running(product, command, f"{home}/{place}", logs) as cluster:
            values.header["settings"].setdefault(product, cluster.settings())
            while left and is_whole_after(cluster, left.pop(0), number, values):
                pass


def is_whole_after(cluster, outage, number, values):
    """Plays an outage, and keeps its values."""
    try:
        record = {"product": cluster.product, "outage": outage.name, "round": number, **measured(cluster, outage, AGES[number % len(AGES)])}
    except (Failed, subprocess.SubprocessError, *EXPECTED) as failed:
        say(f"{cluster.product}, {outage.name}: not measured: {failed}")
        return False
    values.add(record)
    say(told(record))
    return record["whole_s"] is not None


def read_arguments():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--pgherd", required=True)
    parser.add_argument("--patroni", required=True, help="directory with Patroni and what it needs")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--only", default="", metavar="ROW,ROW", help=f"of {', '.join(outage.name for outage in OUTAGES)}")
    parser.add_argument("--alone", action="store_true", help="without Patroni")
    parser.add_argument("--values", type=pathlib.Path, default=pathlib.Path(os.environ.get("CARGO_TARGET_DIR", "target"), "outage/values.jsonl"),
                        help="file for the raw values")
    parser.add_argument("--go-on", action="store_true", help="measure only what that file does not have yet")
    parser.add_argument("--save", action="store_true", help="write the table into docs/reference/performance.md")
    arguments = parser.parse_args()
    chosen = set(filter(None, arguments.only.split(",")))
    unknown = chosen - {outage.name for outage in OUTAGES}
    if unknown:
        parser.error(f"--only: unknown {', '.join(sorted(unknown))}; known are {', '.join(outage.name for outage in OUTAGES)}")
    if arguments.rounds < 1:
        parser.error("--rounds: at least 1")
    arguments.outages = [outage for outage in OUTAGES if not chosen or outage.name in chosen]
    return arguments


def check_machine(program):
    """Before anything is started."""
    if os.geteuid() != 0:
        sys.exit("outage: needs root, to make network namespaces and disks")
    if not os.access(program, os.X_OK):
        sys.exit(f"outage: {program} is no program: run `make build`, or name another one with --pgherd")
    missing = [tool for tool in TOOLS if not shutil.which(tool)]
    if missing:
        sys.exit(f"outage: these programs are missing: {', '.join(missing)}")


def main():
    arguments = read_arguments()
    check_machine(arguments.pgherd)
    # ended from outside, it still removes what it made
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    products, versions = both(arguments.pgherd, arguments.patroni), {"pgherd": ours_version(arguments.pgherd)}
    if arguments.alone:
        del products["Patroni"]
    else:
        versions["Patroni"] = theirs_version(arguments.patroni)
    values = Values(arguments.values, {"versions": versions, "machine": machine(), "limit_s": LIMIT_S, "settings": {}}, arguments.go_on)
    home = tempfile.mkdtemp(prefix="pgherd-outage-")
    os.chmod(home, 0o755)
    try:
        commands = {product: command(home) for product, command in products.items()}
        for number in range(arguments.rounds):
            for product, command in commands.items():
                say(f"round {number + 1} of {arguments.rounds}: {product}")
                play(product, command, arguments.outages, number, home, values)
    except Failed as failed:
        sys.exit(f"outage: {failed}; logs are in {arguments.values.parent}")
    except KeyboardInterrupt:
        sys.exit("outage: ended from outside")
    finally:
        shutil.rmtree(home)
    if not values.records:
        sys.exit("outage: nothing could be measured")
    text = page(values.header, values.records)
    print(text)
    if arguments.save:
        report.save("make outage", text)


if __name__ == "__main__":
    main()
