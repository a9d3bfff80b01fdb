"""What long checkpoints, slow disks and slow or faulty links cost with pgherd and with Patroni."""

import argparse
import contextlib
import functools
import json
import os
import shutil
import sys
import time
import traceback
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

from bench import report
from bench.cli import installed_products, log, make_parser, parse_trial_arguments, positive_int, subset_of
from bench.jobs import run_all
from harness import checkpointer_scenarios, connection_scenarios, link_faults, slow_scenarios, slow_slots
from harness.impact import measure, running
from harness.network import Network
from harness.paths import make_scratch_dir, save_logs
from harness.processes import clear_dcs_environment
from harness.products import PATRONI, PGHERD, Product
from harness.slow_cluster import Outcome, create_cluster
from harness.slow_scenarios import Scenario

PRODUCTS = {"pgherd": PGHERD, "patroni": PATRONI}
NO_WRITES, NO_PRIMARY, ASYNCHRONOUS, NO_REPLICATION = "no writes", "no `/primary`", "asynchronous commits", "no replication"
NO_REJOIN = "former primary not streaming"
SWITCHOVER_TARGET_S = 1.5
POWER_LOSS_TARGET_S = 5
REJOIN_TARGET_S = 10
# The primary would continue without its standby after this time.
RECONNECT_TARGET_S = 10
FULL_SPEED_PERCENT = 90
HISTORY_TOLERANCE_S = 3
# Smaller differences between the products are noise.
RESOLUTION_S = 0.5
KILL_THE_PRIMARY = (slow_scenarios.BULK_LOAD, *checkpointer_scenarios.RESTARTPOINT_POWER_LOSSES.values())


@dataclass(frozen=True)
class Result:
    # Seconds, by figure.
    figures: dict[str, float]
    lost_commits: int | None
    # What else happened that should not have.
    incidents: list[str]


@dataclass(frozen=True)
class Row:
    name: str
    label: str
    # Takes a scratch directory, the product under test, and pgherd, which generates the configuration.
    measure: Callable[[Path, Product, Product], Result]
    # For each figure of pgherd except NO_REJOIN, in addition to Patroni's figure.
    limit_s: float | None = None
    applies_to_patroni: bool = True

    def applies_to(self, product: str) -> bool:
        return self.applies_to_patroni or PRODUCTS[product] != PATRONI


def figure_incidents(outcome: Outcome) -> Iterator[str]:
    """What the figures that only some scenarios measure reveal."""
    figures = outcome.figures
    if abs(figures.get("reported_downtime_s", outcome.write_gap_s) - outcome.write_gap_s) > HISTORY_TOLERANCE_S:
        yield f"`history` shows {figures['reported_downtime_s']:.1f} s"
    if figures.get("throughput_percent", 100) < FULL_SPEED_PERCENT:
        yield f"{figures['throughput_percent']:.0f}% of the throughput after {checkpointer_scenarios.FULL_SPEED_AFTER_S} s"
    if not figures.get("wait_reported", True):
        yield "`status` does not report the wait"


def scenario_row(scenario: Scenario, figures: Sequence[str], primary: str, limit_s: float | None = None, *, synchronous: bool = False) -> Row:
    """`primary` is the correct value of `Outcome.primary`. With `synchronous`, an asynchronous commit is an incident."""

    def run(home: Path, product: Product, pgherd: Product) -> Result:
        outcome = scenario.run(home, product, pgherd)
        seconds = {NO_WRITES: outcome.write_gap_s, NO_PRIMARY: outcome.no_primary_s, ASYNCHRONOUS: outcome.asynchronous_s}
        seconds[NO_REJOIN] = outcome.figures.get("rejoin_s", 0)
        incidents = {
            f"primary {outcome.primary}": outcome.primary != primary,
            "no clean shutdown": outcome.unclean_stop and scenario not in KILL_THE_PRIMARY,
            "the command reported an error": bool(outcome.error),
            ASYNCHRONOUS: synchronous and outcome.asynchronous_commits > 0,
        } | dict.fromkeys(figure_incidents(outcome), True)
        return Result({figure: seconds[figure] for figure in figures}, outcome.lost_commits, [text for text, occurred in incidents.items() if occurred])

    return Row(scenario.name, scenario.label, run, limit_s)


def lose_large_packets(home: Path, product: Product, pgherd: Product) -> Result:
    with Network() as network, running(create_cluster(home, product, pgherd, network), {}) as cluster:
        impact = measure(cluster, link_faults.LARGE_PACKET_LOSS)
    return Result({NO_WRITES: impact.write_gap_s}, impact.lost_commits, ["operator needed"] if impact.operator_needed else [])


def hang_source_host(home: Path, product: Product, _pgherd: Product) -> Result:
    with link_faults.standby_sites(home, product) as sites:
        gap = link_faults.hang_first_source_host(sites)
    if gap.seconds >= link_faults.GIVE_UP_S:
        # The source still has the rows.
        return Result({NO_REPLICATION: gap.seconds}, 0, ["did not resume"])
    return Result({NO_REPLICATION: gap.seconds}, gap.missing_rows, [])


def exceed_slot_budget(home: Path, _product: Product, pgherd: Product) -> Result:
    outcome = slow_slots.exceed_member_budget(home, pgherd)
    return Result({}, outcome.lost_commits, ["slot invalidated"] if outcome.consumer_invalidated else [])


ROWS = [
    *(scenario_row(slow_scenarios.switchover(seconds), (NO_WRITES, NO_PRIMARY), "moved", SWITCHOVER_TARGET_S) for seconds in (20, 60, 110)),
    scenario_row(slow_scenarios.SLOW_VOLUME, (NO_WRITES,), "moved"),
    *(
        scenario_row(scenario, (NO_WRITES,), "moved", SWITCHOVER_TARGET_S, synchronous=True)
        for scenario in checkpointer_scenarios.RESTARTPOINT_SWITCHOVERS.values()
    ),
    *(
        scenario_row(scenario, (NO_WRITES,), "moved", POWER_LOSS_TARGET_S, synchronous=scenario.layout.databases > 2)
        for scenario in checkpointer_scenarios.RESTARTPOINT_POWER_LOSSES.values()
    ),
    scenario_row(checkpointer_scenarios.DIRTY_SUCCESSOR, (NO_WRITES,), "moved", SWITCHOVER_TARGET_S),
    scenario_row(checkpointer_scenarios.STANDBY_STOP, (NO_WRITES,), "kept"),
    scenario_row(checkpointer_scenarios.STANDBY_POWER_LOSS, (NO_WRITES,), "kept"),
    scenario_row(connection_scenarios.STOP_UNDER_LOAD, (NO_WRITES,), "moved"),
    scenario_row(connection_scenarios.SLOW_VOTERS, (NO_WRITES,), "kept", synchronous=True),
    scenario_row(connection_scenarios.STALLED_HANDSHAKE, (NO_WRITES, NO_REJOIN), "moved", SWITCHOVER_TARGET_S, synchronous=True),
    scenario_row(connection_scenarios.STALLED_HANDSHAKE_TWO, (NO_WRITES, NO_REJOIN), "moved", SWITCHOVER_TARGET_S, synchronous=True),
    scenario_row(connection_scenarios.DROPPED_CONNECTION, (NO_WRITES,), "kept", RECONNECT_TARGET_S, synchronous=True),
    scenario_row(slow_scenarios.CATALOG_LOCK, (NO_WRITES, NO_PRIMARY), "kept"),
    scenario_row(slow_scenarios.BULK_LOAD, (ASYNCHRONOUS,), "moved"),
    Row("large_packets", link_faults.LARGE_PACKET_LOSS.label, lose_large_packets),
    Row("source_host", "the first host of a standby cluster's source hangs", hang_source_host),
    Row("slot_budget", slow_slots.LABEL, exceed_slot_budget, applies_to_patroni=False),
]


@dataclass(frozen=True)
class Trial:
    row: Row
    product: str
    round: int
    results: Path

    def __str__(self) -> str:
        return f"{self.row.name}-{self.product}-{self.round}"

    @property
    def result_file(self) -> Path:
        return self.results / f"{self}.json"

    def result(self) -> Result | None:
        return Result(**json.loads(self.result_file.read_text())) if self.result_file.exists() else None


def run_trial(trial: Trial, installed: Sequence[Product]) -> None:
    product = next(product for product in installed if product.name == PRODUCTS[trial.product])
    start, home = time.monotonic(), make_scratch_dir("slow")
    try:
        # The harness prints the output of failed commands, and stdout is for the table.
        with contextlib.redirect_stdout(sys.stderr):
            result = trial.row.measure(home, product, installed[0])
        trial.result_file.write_text(json.dumps(asdict(result)))
        log(f"{trial} ({time.monotonic() - start:.0f} s): {cell(result)}")
    except KeyboardInterrupt:
        return
    except Exception:
        log(f"{trial} failed\n{traceback.format_exc()}")
    finally:
        save_logs(home, trial.results / str(trial))
        shutil.rmtree(home)


def worst(trials: Sequence[Trial], row: Row, product: str) -> Result | None:
    """The highest value of each figure, and every incident that occurred in any round."""
    rounds = [result for trial in trials if (trial.row, trial.product) == (row, product) and (result := trial.result())]
    if not rounds:
        return None
    lost = [result.lost_commits for result in rounds]
    return Result(
        {figure: max(result.figures[figure] for result in rounds) for figure in rounds[0].figures},
        None if None in lost else max(count or 0 for count in lost),
        list(dict.fromkeys(incident for result in rounds for incident in result.incidents)),
    )


def data_loss(result: Result) -> list[str]:
    return [] if result.lost_commits == 0 else ["**data loss unknown**" if result.lost_commits is None else f"**{result.lost_commits} commits lost**"]


def cell(result: Result | None) -> str:
    if not result:
        return "not measured"
    return ", ".join([*(f"{figure}: {seconds:.1f}" for figure, seconds in result.figures.items()), *result.incidents, *data_loss(result)]) or "no incident"


def misses(row: Row, ours: Result, theirs: Result | None) -> Iterator[str]:
    yield from (*ours.incidents, *data_loss(ours))
    for figure, seconds in ours.figures.items():
        limit_s = REJOIN_TARGET_S if figure == NO_REJOIN else row.limit_s
        if limit_s is not None and seconds > limit_s:
            yield f"{figure} for {seconds:.1f} s exceeds {limit_s} s"
        if theirs and seconds > theirs.figures[figure] + RESOLUTION_S:
            yield f"{figure} for {seconds:.1f} s exceeds Patroni's {theirs.figures[figure]:.1f} s"


def render(rows: Sequence[Row], trials: Sequence[Trial], arguments: argparse.Namespace) -> str:
    products = [product for product in PRODUCTS if product in arguments.products]
    rounds = f"the worst of {arguments.rounds} rounds" if arguments.rounds > 1 else "one round"
    lines = [f"{report.measured_by('slow', arguments.alone)}: seconds, in {rounds}.", "", f"Machine: {report.machine()}.", ""]
    lines += report.header(["situation", *(PRODUCTS[product] for product in products)])
    lines += [report.row([row.label, *(cell(worst(trials, row, product)) if row.applies_to(product) else "–" for product in products)]) for row in rows]
    if all((result := trial.result()) and result.lost_commits == 0 for trial in trials):
        lines += ["", "No acknowledged commit was lost."]
    return "\n".join(lines)


def parse_arguments() -> argparse.Namespace:
    parser = make_parser(__doc__, rounds=1)
    for option, names in {"--only": [row.name for row in ROWS], "--products": list(PRODUCTS)}.items():
        parser.add_argument(option, type=subset_of(names), default=set(names), metavar="NAME,...", help=f"all, or any of {', '.join(names)}")
    parser.add_argument("--jobs", type=positive_int, default=2, help="clusters that run at the same time; 1 measures the products in turn")
    return parse_trial_arguments(parser, "slow")


def main() -> None:
    arguments = parse_arguments()
    if os.geteuid() != 0:
        sys.exit("bench: the slow benchmark needs root to create network namespaces, loop devices and cgroups")
    clear_dcs_environment()
    rows = [row for row in ROWS if row.name in arguments.only]
    products = [product for product in PRODUCTS if product in arguments.products]
    rounds = range(1, arguments.rounds + 1)
    trials = [Trial(row, product, number, arguments.results) for row in rows for number in rounds for product in products if row.applies_to(product)]
    with installed_products(arguments) as installed:
        arguments.results.mkdir(parents=True, exist_ok=True)
        log(f"results and logs: {arguments.results}")
        for trial in [] if arguments.resume else trials:
            trial.result_file.unlink(missing_ok=True)
        # Row by row, so that the creation of the next cluster does not slow down a measurement.
        for row in rows:
            run_all([functools.partial(run_trial, trial, installed) for trial in trials if trial.row is row and not trial.result()], arguments.jobs)
    report.publish("slow", render(rows, trials, arguments), arguments.save)
    missed = [f"{trial}: not measured; --resume repeats it" for trial in trials if not trial.result()]
    for row in rows:
        if ours := worst(trials, row, "pgherd"):
            missed += [f"{row.name}: {miss}" for miss in misses(row, ours, worst(trials, row, "patroni"))]
    report.exit_if_missed(missed)


if __name__ == "__main__":
    main()
