"""Distributes the measurements over as few clusters as possible, and runs them."""

import contextlib
import multiprocessing
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from bench.outage.outages import Outage
from bench.outage.setups import PRODUCTION
from harness.products import Product


@dataclass(frozen=True)
class Trial:
    product: Product
    outage: Outage
    round: int

    def __str__(self) -> str:
        return f"{self.product.name}, {self.outage.name}, round {self.round + 1}"


# Trials of one product and setup, which share a cluster.
Batch = list[Trial]


def batches(trials: Sequence[Trial]) -> list[Batch]:
    grouped: dict[tuple[str, str], Batch] = {}
    for trial in sorted(trials, key=lambda trial: (trial.outage.setup is PRODUCTION, trial.round)):
        grouped.setdefault((trial.outage.setup.name, trial.product.name), []).append(trial)
    return list(grouped.values())


def run_all(trials: Sequence[Trial], run_batch: Callable[[Batch], None], jobs: int) -> None:
    """Trials that wait for a timeout run in `jobs` clusters at once. All others have the machine to themselves."""
    slow = [trial for trial in trials if trial.product.name in trial.outage.slow_for]
    ordered = [trial for batch in batches(slow) for trial in batch]
    lanes = [ordered[len(ordered) * lane // jobs : len(ordered) * (lane + 1) // jobs] for lane in range(jobs)]

    def run_lane(lane: Sequence[Trial]) -> None:
        for batch in batches(lane):
            run_batch(batch)

    def run_worker(lane: Sequence[Trial]) -> None:
        with contextlib.suppress(KeyboardInterrupt):
            run_lane(lane)

    # Threads would delay each other's clients.
    workers = [multiprocessing.get_context("fork").Process(target=run_worker, args=(lane,)) for lane in lanes if lane]
    for worker in workers:
        worker.start()
    try:
        for worker in workers:
            worker.join()
    finally:
        for worker in workers:
            worker.terminate()
        for worker in workers:
            worker.join()
    run_lane([trial for trial in trials if trial not in slow])
