"""Downtime, client errors and data loss under each kind of outage, for pgherd and Patroni."""

import argparse
import functools
import json
import os
import sys
import traceback
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path

from bench import chart, report
from bench.cli import installed_products, log, make_parser, positive_int, subset_of
from bench.outage import page
from bench.outage.backlog import DEFAULT_ROWS
from bench.outage.cluster import running_cluster
from bench.outage.layout_clusters import create_cluster
from bench.outage.measure import Record, measure
from bench.outage.outages import OUTAGES, Outage
from bench.outage.schedule import Batch, Trial, run_all
from bench.outage.setups import PRODUCTION
from harness.paths import TARGET
from harness.products import PGHERD, Product, patroni_version, pgherd_version

# The age of the lease at the fault in each round, as a fraction of `loop_wait`.
LEASE_AGES = (0.5, 0.2, 0.8)


@dataclass(frozen=True)
class Table:
    # Names the part of the performance page, and the directory of the raw values.
    name: str
    description: str | None
    outages: Sequence[Outage]
    render: Callable[[Record, Sequence[Record]], str]
    long_rounds: int = 1


class RawValues:
    """A JSON Lines file with a header that describes the set-up, and one record per trial.

    Several processes append to it.
    """

    def __init__(self, path: Path) -> None:
        self.path = path

    def begin(self, header: Record, resume: bool) -> None:
        if not (resume and self.path.exists()):
            self.path.parent.mkdir(parents=True, exist_ok=True)
            self.path.write_text(json.dumps(header) + "\n")
        elif (saved := self.read()[0]) != header:
            sys.exit(f"bench: cannot resume: {self.path} was measured with {saved}, but this run has {header}")

    def read(self) -> tuple[Record, list[Record]]:
        header, *records = map(json.loads, self.path.read_text().splitlines())
        return header, records

    def missing(self, trials: list[Trial]) -> list[Trial]:
        measured = {(record["product"], record["outage"], record["round"]) for record in self.read()[1]}
        return [trial for trial in trials if (trial.product.name, trial.outage.name, trial.round) not in measured]

    def add(self, trial: Trial, record: Record) -> None:
        with self.path.open("a") as file:
            file.write(json.dumps({"product": trial.product.name, "outage": trial.outage.name, "round": trial.round, **record}) + "\n")


def summary(record: Record) -> str:
    downtimes = ", ".join(
        f"{route} {'> ' if client['until_repair'] else ''}{client['pause_s']:.2f} s (errors: {client['disturbed']})"
        for route, client in record["clients"].items()
    )
    recovery = "not recovered" if record["whole_s"] is None else f"recovered after {record['whole_s']:.0f} s"
    return f"{downtimes}; lost {record['lost']}, two primaries {record['two_primaries_s']:.2f} s, both writable {record['two_writable_s']:.2f} s, {recovery}"


def run_batch(batch: Batch, pgherd: Product, values: RawValues, rows: int) -> None:
    """After an error, or if the cluster does not recover, the remaining trials get a new cluster."""
    pending = list(batch)
    while pending:
        trial = pending.pop(0)
        logs = values.path.parent / f"{trial.product.name.lower()}-{trial.round}-{trial.outage.name}"
        try:
            with running_cluster(functools.partial(create_cluster, trial.product, pgherd, trial.outage.setup), trial.outage.setup, logs) as cluster:
                while True:
                    record = measure(cluster, trial.outage, LEASE_AGES[trial.round % len(LEASE_AGES)], rows)
                    values.add(trial, record)
                    log(f"{trial}: {summary(record)}")
                    if not pending or record["whole_s"] is None:
                        break
                    trial = pending.pop(0)
        except Exception:
            log(f"{trial} failed; the logs are in {logs}\n{traceback.format_exc()}")


def parse_arguments(table: Table) -> argparse.Namespace:
    parser = make_parser(table.description, rounds=3)
    names = [outage.name for outage in table.outages]
    published = [outage.name for outage in table.outages if outage.published]
    parser.add_argument(
        "--long-rounds", type=positive_int, default=table.long_rounds, help="rounds for Patroni and for slow rows; rows of the chart get at least --rounds",
    )
    parser.add_argument("--only", type=subset_of(names), default=published, metavar="ROW,...", help=f"all, or any of {', '.join(names)}")
    parser.add_argument("--rows", type=positive_int, default=DEFAULT_ROWS, help="rows that are updated before an outage at production size")
    parser.add_argument("--jobs", type=positive_int, default=4, help="clusters that wait for timeouts at the same time")
    parser.add_argument("--values", type=Path, default=TARGET / table.name / "values.jsonl", help="file for the raw values; logs are saved next to it")
    parser.add_argument("--resume", "--go-on", action="store_true", help="measure only what that file does not contain yet")
    parser.add_argument("--render", action="store_true", help="measure nothing, and print the table for that file")
    return parser.parse_args()


def measure_all(table: Table, arguments: argparse.Namespace, values: RawValues) -> list[Trial]:
    """Returns the trials that could not be measured."""
    if os.geteuid() != 0:
        sys.exit("bench: the outage benchmark needs root to create network namespaces and disks")

    def rounds(product: Product, outage: Outage) -> int:
        is_long = product.name != PGHERD or outage.setup is PRODUCTION or outage.is_long
        minimum = arguments.rounds if outage.name in chart.CAPTIONS else 1
        return max(arguments.long_rounds, minimum) if is_long else arguments.rounds

    with installed_products(arguments) as products:
        versions = {product.name: pgherd_version(arguments.pgherd) if product.name == PGHERD else patroni_version() for product in products}
        values.begin({"versions": versions, "machine": report.machine(), "rows": arguments.rows}, arguments.resume)
        outages = [outage for outage in table.outages if outage.name in arguments.only]
        trials = [Trial(product, outage, number) for product in products for outage in outages for number in range(rounds(product, outage))]
        run_all(values.missing(trials), lambda batch: run_batch(batch, products[0], values, arguments.rows), arguments.jobs)
    return values.missing(trials)


def main(table: Table) -> None:
    arguments = parse_arguments(table)
    values = RawValues(arguments.values)
    if arguments.render and not values.path.exists():
        sys.exit(f"bench: {values.path} does not exist: name the raw values of a run with --values")
    failed = [] if arguments.render else measure_all(table, arguments, values)
    header, records = values.read()
    if not records:
        sys.exit(f"bench: no outage could be measured; the logs are in {values.path.parent}")
    report.publish(table.name, table.render(header, records), arguments.save)
    misses = [f"{trial}: not measured; --resume repeats it" for trial in failed]
    if arguments.save:
        try:
            chart.save()
        except chart.MissingFigure as error:
            misses.append(str(error))
    report.exit_if_missed(misses)


if __name__ == "__main__":
    main(Table("outage", __doc__, OUTAGES, page.render))
