"""What stalls, network outages, reboots and DCS outages cost with pgherd and with Patroni."""

import argparse
import functools
import itertools
import json
import math
import os
import shutil
import sys
import time
import traceback
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from bench import report
from bench.cli import installed_products, log, make_parser, parse_trial_arguments, positive_int, subset_of
from bench.jobs import run_all
from bench.outage.layout_clusters import ColocatedEtcdCluster
from bench.outage.setups import DYNAMIC, Layout
from harness.disturbances import ASYNCHRONOUS_ROLE, DISTURBANCES, Disturbance
from harness.impact import Impact, measure, running
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.paths import make_scratch_dir, save_logs
from harness.processes import clear_dcs_environment
from harness.products import Product

TOLERANCE_S = 10
PRODUCTS = {"pgherd": "pgherd", "tolerant": f"pgherd, `--tolerate-stalls {TOLERANCE_S}`", "patroni": "Patroni"}
LAYOUTS = {"three": "Three databases", "witness": "Two databases and a witness"}
# The rows of the performance page. The other disturbances are variants of these.
PUBLISHED = {
    "frozen_3", "frozen_14", "link_8", "network_3", "network_8", "frozen_standby_3", "packet_loss",
    "reboot_primary", "reboot_standby", "blackout", "power_loss", "dcs_2", "dcs_1.3_no_failsafe",
}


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
    log("; MISSED: ".join([f"{trial} ({time.monotonic() - start:.0f} s): {cell([impact])}", *trial.misses()]))
    return impact


def run_batch(pending: list[Trial], installed: Sequence[Product]) -> None:
    """After an error, or if the cluster needs an operator, the remaining trials get a new cluster."""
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


def cell(rounds: Sequence[Impact]) -> str:
    """The longest write gap, and every other consequence that occurred in any round."""
    lost = max(impact.lost_commits or 0 for impact in rounds)
    consequences = {
        "failover": any(impact.primary == "moved" for impact in rounds),
        "restart": any(impact.primary == "stopped" for impact in rounds),
        "sessions lost": any(impact.primary == "kept" and impact.sessions_lost for impact in rounds),
        "unreplicated": any(impact.commits_without_standby for impact in rounds),
        "**operator needed**": any(impact.operator_needed for impact in rounds),
        f"**{lost} commits lost**": lost > 0,
        "**data loss unknown**": any(impact.lost_commits is None for impact in rounds),
    }
    return ", ".join([f"{max(impact.write_gap_s for impact in rounds):.1f}", *(text for text, occurred in consequences.items() if occurred)])


def render(trials: Sequence[Trial], arguments: argparse.Namespace) -> str:
    lines = [
        f"{report.measured_by('disturbances', arguments.alone)}, with up to {arguments.jobs} clusters at a time: the longest write gap in seconds, "
        + (f"in the worst of {arguments.rounds} rounds." if arguments.rounds > 1 else "in one round."), "",
        f"Machine: {report.machine()}.",
    ]
    products = [label for product, label in PRODUCTS.items() if product in arguments.products]
    for layout, of_layout in itertools.groupby(trials, lambda trial: trial.layout):
        lines += ["", f"### {LAYOUTS[layout]}", "", *report.header(["disturbance", *products])]
        for label, of_row in itertools.groupby(of_layout, lambda trial: trial.disturbance.label):
            columns = [[impact for trial in rounds if (impact := trial.impact())] for _, rounds in itertools.groupby(of_row, lambda trial: trial.product)]
            lines.append(report.row([label, *(cell(impacts) if impacts else "not measured" for impacts in columns)]))
    lines += [
        "",
        "- Failover, restart: the primary was replaced or restarted, which terminates its sessions.",
        "- Unreplicated: some commits were acknowledged without a synchronous standby.",
        "- pgherd is in strict mode with three databases, and has `--without-standby continue` with two. Patroni is not in strict mode.",
    ]
    if all(impact.lost_commits == 0 and not impact.operator_needed for trial in trials if (impact := trial.impact())):
        lines.append("- No acknowledged commit was lost, and every cluster recovered without an operator.")
    return "\n".join(lines)


def parse_arguments() -> argparse.Namespace:
    parser = make_parser(__doc__, rounds=1)
    for option, names in {"--only": [row.name for row in DISTURBANCES], "--layouts": list(LAYOUTS), "--products": list(PRODUCTS)}.items():
        parser.add_argument(option, type=subset_of(names), default=set(names), metavar="NAME,...", help=f"all, or any of {', '.join(names)}")
    parser.set_defaults(only=PUBLISHED)
    parser.add_argument("--jobs", type=positive_int, default=4, help="clusters that run at the same time")
    parser.add_argument("--per-cluster", type=positive_int, default=11, help="trials that reuse a cluster; 1 rules out effects of earlier trials")
    return parse_trial_arguments(parser, "disturbances")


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
        pending = batches([trial for trial in trials if not trial.impact()], arguments.per_cluster)
        run_all([functools.partial(run_batch, batch, installed) for batch in pending], arguments.jobs)
    report.publish("disturbances", render(trials, arguments), arguments.save)
    report.exit_if_missed([f"{trial}: {miss}" for trial in trials for miss in trial.misses()])


if __name__ == "__main__":
    main()
