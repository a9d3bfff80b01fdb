"""Derives the duration of single lease renewals from a leader's metrics."""

import itertools
import threading
import time
from typing import NamedTuple, Self

from harness.node import Node
from harness.rest import UnexpectedStatus

# Shorter than any `loop_wait`, so that two samples normally differ by at most one renewal.
INTERVAL = 0.2


class Sample(NamedTuple):
    at: float
    renewals: float
    renewal_seconds: float
    remaining_seconds: float


class LeaseMonitor:
    def __init__(self, leader: Node) -> None:
        self._leader = leader
        self._samples = [self._sample()]
        self._failures = 0
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    def figures(self) -> dict[str, str]:
        """Renewals between the same two samples are added up, so the slowest is an upper bound."""
        pairs = list(itertools.pairwise(self._samples))
        return {
            "lease renewals": f"{self._samples[-1].renewals - self._samples[0].renewals:.0f}",
            "slowest lease renewal": f"{max((new.renewal_seconds - old.renewal_seconds for old, new in pairs), default=0):.3f} s",
            "least time left on the lease": f"{min(sample.remaining_seconds for sample in self._samples):.1f} s",
            "longest gap between samples": f"{max((new.at - old.at for old, new in pairs), default=0):.1f} s, {self._failures} failed",
        }

    def _sample(self) -> Sample:
        metrics = {series.partition("{")[0]: value for series, value in self._leader.rest.metrics().items() if 'request="read"' not in series}
        return Sample(time.monotonic(), metrics["pgherd_dcs_seconds_count"], metrics["pgherd_dcs_seconds_sum"], metrics["pgherd_lease_remaining_seconds"])

    def _run(self) -> None:
        while not self._stopping.wait(INTERVAL):
            try:
                self._samples.append(self._sample())
            except (OSError, UnexpectedStatus):
                self._failures += 1
