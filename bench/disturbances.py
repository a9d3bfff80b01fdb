"""What stalls, network outages, reboots and DCS outages cost with pgherd and with Patroni."""

import argparse
import itertools
import json
import math
import multiprocessing
import multiprocessing.connection
import os
import shutil
import sys
import time
import traceback
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from bench import report
from bench.cli import installed_products, log, make_parser, positive_int, subset_of
from bench.outage.layout_clusters import ColocatedEtcdCluster
from bench.outage.setups import DYNAMIC, Layout
from harness.disturbances import ASYNCHRONOUS_ROLE, DISTURBANCES, Disturbance
from harness.impact import IDLE_SESSIONS, Impact, measure, running
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.paths import TARGET, make_scratch_dir, save_logs
from harness.processes import clear_dcs_environment
from harness.products import Product

TOLERANCE_S = 10
PRODUCTS = {"pgherd": "pgherd", "tolerant": f"pgherd, `--tolerate-stalls {TOLERANCE_S}`", "patroni": "Patroni"}
LAYOUTS = {"three": "Three databases", "witness": "Two databases and a witness"}
COLUMNS = ("write gap", "sessions lost", "commits without a standby", "despite a healthy standby", "primary", "operator needed", "commits lost")
# Creating a cluster takes much CPU time, and several at once would stall the others.
START_INTERVAL_S = 4


@dataclass(frozen=True)
class Trial:
    disturbance: Disturbance
    layout: str
    product: str
    round: int
    results: Path

    def __str__(self) -> str:
        return f"{self.disturbance.name}-{self.layout}-{self.product}-{self.round}"

    @property
    def result_file(self) -> Path:
        return self.results / f"{self}.json"

    @property
    def logs(self) -> Path:
        return self.results / str(self)

    def impact(self) -> Impact | None:
        return Impact(**json.loads(self.result_file.read_text())) if self.result_file.exists() else None

    def misses(self) -> list[str]:
        if not (impact := self.impact()):
            return ["not measured; --resume repeats it"]
        return [] if self.product == "patroni" else impact.violations(self.disturbance, TOLERANCE_S if self.product == "tolerant" else 0)


def create_cluster(trial: Trial, installed: Sequence[Product], home: Path, network: Network) -> NetworkCluster:
    databases = 3 if trial.layout == "three" else 2
    if trial.product != "patroni":
        return InitCluster(home, installed[0], databases, network, ["--tolerate-stalls", str(TOLERANCE_S)] if trial.product == "tolerant" else [])
    pgherd, patroni = installed
    cluster = ColocatedEtcdCluster(home, patroni, pgherd, Layout(trial.layout, DYNAMIC, "init", databases), network)
    cluster.dynamic, cluster.disks = DYNAMIC | {"failsafe_mode": True}, {}
    return cluster


def batches(trials: Sequence[Trial], size: int) -> list[list[Trial]]:
    """The trials of a batch share a cluster. Large batches come first, which keeps all jobs busy."""
    groups: dict[object, list[Trial]] = {}
    for trial in trials:
        # The role outlasts its trial.
        setup = (str(trial.disturbance.dynamic), trial.disturbance is ASYNCHRONOUS_ROLE)
        groups.setdefault((trial.layout, trial.product, trial.round, setup), []).append(trial)
    counts = [(group, math.ceil(len(group) / size)) for group in groups.values()]
    return sorted((group[first::count] for group, count in counts for first in range(count)), key=len, reverse=True)


def run_trial(trial: Trial, cluster: NetworkCluster) -> Impact:
    start = time.monotonic()
    impact = measure(cluster, trial.disturbance)
    trial.result_file.write_text(json.dumps(asdict(impact)))
    save_logs(cluster.home, trial.logs)
    summary = ", ".join(f"{column} {cell}" for column, cell in zip(COLUMNS, cells([impact]), strict=True))
    log("; MISSED: ".join([f"{trial} ({time.monotonic() - start:.0f} s): {summary}", *trial.misses()]))
    return impact


def run_batch(pending: list[Trial], installed: Sequence[Product]) -> None:
    """After an error, or if the cluster needs an operator, the remaining trials get a new cluster."""
    # The parent forwards Ctrl-C as SIGTERM, and a second signal would interrupt the teardown.
    os.setpgrp()
    while pending:
        trial, home = pending.pop(0), make_scratch_dir("disturbance")
        try:
            with Network() as network, running(create_cluster(trial, installed, home, network), trial.disturbance.dynamic) as cluster:
                while not run_trial(trial, cluster).operator_needed and pending:
                    trial = pending.pop(0)
        except KeyboardInterrupt:
            return
        except Exception:
            log(f"{trial} failed\n{traceback.format_exc()}")
            save_logs(home, trial.logs)
        finally:
            shutil.rmtree(home)


def run_all(pending: Sequence[list[Trial]], installed: Sequence[Product], jobs: int) -> None:
    try:
        for batch in pending:
            while len(workers := multiprocessing.active_children()) >= jobs:
                multiprocessing.connection.wait([worker.sentinel for worker in workers])
            multiprocessing.get_context("fork").Process(target=run_batch, args=(batch, installed)).start()
            time.sleep(START_INTERVAL_S)
        for worker in multiprocessing.active_children():
            worker.join()
    finally:
        for worker in multiprocessing.active_children():
            worker.terminate()
        for worker in multiprocessing.active_children():
            worker.join()


def cells(rounds: Sequence[Impact]) -> list[str]:
    def outcomes(values: Sequence[str]) -> str:
        return values[0] if len(set(values)) == 1 else ", ".join(f"{value} ({count})" for value, count in Counter(values).most_common())

    lost = [impact.lost_commits for impact in rounds]
    return [
        f"{max(impact.write_gap_s for impact in rounds):.1f} s",
        str(max(impact.sessions_lost for impact in rounds)),
        str(max(impact.commits_without_standby for impact in rounds)),
        str(max(impact.commits_despite_standby for impact in rounds)),
        outcomes([impact.primary for impact in rounds]),
        outcomes(["yes" if impact.operator_needed else "no" for impact in rounds]),
        str(max(filter(None, lost), default="unknown" if None in lost else 0)),
    ]


def render(trials: Sequence[Trial], arguments: argparse.Namespace) -> str:
    lines = [
        f"{report.measured_by('disturbances', arguments.alone)} on {report.machine()}, with up to {arguments.jobs} clusters at a time. "
        + (f"Each figure is the worst of {arguments.rounds} rounds. " if arguments.rounds > 1 else "Each row is one run. ")
        + f"A client on each machine commits up to 20 times a second, and the primary has {IDLE_SESSIONS} idle sessions. "
        "A healthy standby is one of the original standbys that is not rebooted. A stopped primary was shut down but not replaced."
    ]
    for layout, of_layout in itertools.groupby(trials, lambda trial: trial.layout):
        lines += ["", f"### {LAYOUTS[layout]}", "", *report.header(["disturbance", "product", *COLUMNS])]
        previous = ""
        for (label, product), rounds in itertools.groupby(of_layout, lambda trial: (trial.disturbance.label, trial.product)):
            if impacts := [impact for trial in rounds if (impact := trial.impact())]:
                lines.append(report.row(["" if label == previous else label, PRODUCTS[product], *cells(impacts)]))
                previous = label
    return "\n".join(lines)


def parse_arguments() -> argparse.Namespace:
    parser = make_parser(__doc__, rounds=1)
    for option, names in {"--only": [row.name for row in DISTURBANCES], "--layouts": list(LAYOUTS), "--products": list(PRODUCTS)}.items():
        parser.add_argument(option, type=subset_of(names), default=set(names), metavar="NAME,...", help=f"any of {', '.join(names)}")
    parser.add_argument("--jobs", type=positive_int, default=4, help="clusters that run at the same time")
    parser.add_argument("--per-cluster", type=positive_int, default=11, help="trials that reuse a cluster; 1 rules out effects of earlier trials")
    parser.add_argument("--results", type=Path, default=TARGET / "disturbances", help="directory for the result and the logs of each trial")
    parser.add_argument("--resume", action="store_true", help="measure only what that directory does not contain yet")
    arguments = parser.parse_args()
    if arguments.alone:
        arguments.products.discard("patroni")
    arguments.alone = "patroni" not in arguments.products
    return arguments


def main() -> None:
    arguments = parse_arguments()
    if os.geteuid() != 0:
        sys.exit("bench: the disturbances benchmark needs root to create network namespaces")
    clear_dcs_environment()
    trials = [
        Trial(disturbance, layout, product, number + 1, arguments.results)
        for layout, disturbance, product, number in itertools.product(LAYOUTS, DISTURBANCES, PRODUCTS, range(arguments.rounds))
        if layout in arguments.layouts and disturbance.name in arguments.only and product in arguments.products
    ]
    with installed_products(arguments) as installed:
        arguments.results.mkdir(parents=True, exist_ok=True)
        log(f"results and logs: {arguments.results}")
        for trial in [] if arguments.resume else trials:
            trial.result_file.unlink(missing_ok=True)
        run_all(batches([trial for trial in trials if not trial.impact()], arguments.per_cluster), installed, arguments.jobs)
    report.publish("disturbances", render(trials, arguments), arguments.save, [f"{trial}: {miss}" for trial in trials for miss in trial.misses()])


if __name__ == "__main__":
    main()
