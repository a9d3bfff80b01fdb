"""The result tables of api.py: medians of all rounds, checked against their targets."""

import math
import statistics
from collections.abc import Callable
from dataclasses import dataclass, field

from bench import report
from bench.load import Load, Throughput
from harness.products import PATRONI, PGHERD

# Key, label and upper limit.
SUBSCRIBER_TARGETS = (
    ("memory", "additional memory, MiB", 30),
    ("delivery_median", "delivery of an event to all subscribers, ms", 100),
    ("renewal_delay", "delay of the leader's lease renewal, s", 0.5),
)


@dataclass
class Results:
    """One value per round."""

    requests: dict[tuple[str, Load], list[Throughput]] = field(default_factory=dict)
    subscribers: dict[str, list[float]] = field(default_factory=dict)


def summarize(rounds: list[Throughput]) -> Throughput:
    """The median of each figure, and the sum of the failures."""
    medians = Throughput(*map(statistics.median, zip(*rounds, strict=True)))
    return medians._replace(failures=sum(throughput.failures for throughput in rounds))


class Tables:
    def __init__(self, results: Results) -> None:
        self.results = results
        self.ours, self.theirs = (
            {load: summarize(rounds) for (name, load), rounds in results.requests.items() if name == product} for product in (PGHERD, PATRONI)
        )
        self.misses: list[str] = []

    def check(self, label: str, value: float, target: float, digits: int = 2, at_least: bool = False) -> None:
        if not (value >= target if at_least else value <= target):
            self.misses.append(f"{label} {value:.{digits}f}, target {'≥' if at_least else '≤'} {target:g}")

    def failures(self, load: Load) -> str:
        """A note on failed requests for the row's label. A failure of pgherd is a missed target."""
        products = ((PGHERD, self.ours), (PATRONI, self.theirs))
        notes = [f"{name}: {figures[load].failures:.0f} failed" for name, figures in products if load in figures and figures[load].failures]
        if self.ours[load].failures:
            self.misses.append(f"{load}: {notes[0]}")
        return f" ({'; '.join(notes)})" if notes else ""

    def cells(self, load: Load, figure: Callable[[Throughput], float], digits: int) -> list[str]:
        values = [figure(figures[load]) if load in figures else None for figures in (self.ours, self.theirs)]
        return ["-" if value is None else "no response" if math.isinf(value) else f"{value:.{digits}f}" for value in values]

    def rate_and_latency(self, load: Load) -> list[str]:
        return self.cells(load, lambda figures: figures.requests_per_s, 0) + self.cells(load, lambda figures: figures.p99_ms, 2)

    def check_against_patroni(self, load: Load) -> None:
        if load not in self.theirs:
            return
        ours, theirs = self.ours[load], self.theirs[load]
        self.check(f"{load}: CPU ratio", ours.cpu_us_per_request / theirs.cpu_us_per_request, 0.10 if load.keep_alive else 0.15)
        if load.keep_alive:
            self.check(f"{load}: throughput ratio", ours.requests_per_s / theirs.requests_per_s, 15, 0, at_least=True)
        elif load.connections == 64:
            self.check(f"{load}: p99 ratio", ours.p99_ms / theirs.p99_ms, 0.5)

    def requests(self) -> list[str]:
        lines = report.header(["request", "connections", "pgherd, requests/s", "Patroni, requests/s", "pgherd, p99 in ms", "Patroni, p99 in ms"])
        for load in self.ours:
            if load.frozen:
                self.check(f"{load}: p99 in ms", self.ours[load].p99_ms, 5)
            else:
                self.check_against_patroni(load)
            condition = " while PostgreSQL and etcd are frozen" if load.frozen else " with keep-alive" if load.keep_alive else ""
            lines.append(report.row([f"`{load.path}`{condition}{self.failures(load)}", str(load.connections), *self.rate_and_latency(load)]))
        return lines

    def subscribers(self) -> list[str]:
        medians = {key: statistics.median(values) for key, values in self.results.subscribers.items()}
        if not medians:
            return []
        for key, label, limit in SUBSCRIBER_TARGETS:
            self.check(label, medians[key], limit)
        return ["", f"1,000 subscribers to the event stream add {medians['memory']:.0f} MiB, and an event reaches all in {medians['delivery_median']:.0f} ms."]


def render(results: Results, alone: bool) -> tuple[str, list[str]]:
    """Returns the Markdown text and the missed targets."""
    tables = Tables(results)
    rounds = report.round_count([*results.requests.values(), *results.subscribers.values()])
    lines = [
        f"{report.measured_by('api', alone)}: medians of {rounds} of `ab` on the leader. Patroni closes each connection after one response.", "",
        f"Machine: {report.machine()}.", "",
        *tables.requests(), *tables.subscribers(),
    ]
    return "\n".join(lines) + "\n", tables.misses
