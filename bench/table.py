"""The result table of bench.py: one row per metric."""

import statistics
from collections.abc import Sequence
from dataclasses import dataclass

from bench import report
from harness.products import PATRONI, PGHERD

# The value of each round, by product and metric key.
Results = dict[tuple[str, str], list[float]]


@dataclass(frozen=True)
class Metric:
    key: str
    label: str
    digits: int = 2
    # An upper limit in the unit of the row.
    limit: float | None = None
    # An upper limit of `ratio` times Patroni's median, plus `margin`.
    ratio: float | None = None
    margin: float = 0.0
    # The row is saved in the performance page. The others only detect regressions.
    published: bool = False

    def target(self) -> str:
        limits = [] if self.limit is None else [f"≤ {self.limit:g}"]
        if self.ratio is not None:
            share = "Patroni's" if self.ratio == 1 else f"{self.ratio:g} of Patroni's"
            limits.append(f"≤ {share}" + (f" + {self.margin:g}" if self.margin else ""))
        return ", ".join(limits) or "-"

    def missed(self, ours: Sequence[float], theirs: Sequence[float]) -> bool:
        median = statistics.median(ours)
        if self.limit is not None and median > self.limit:
            return True
        return self.ratio is not None and bool(theirs) and median > statistics.median(theirs) * self.ratio + self.margin

    def cell(self, values: Sequence[float]) -> str:
        if not values:
            return "-"
        median = f"{statistics.median(values):.{self.digits}f}"
        return median if len(values) == 1 else f"{median} ({max(values):.{self.digits}f})"


METRICS = [
    Metric("switchover", "switchover: write downtime, s", limit=0.5, ratio=0.25),
    Metric("loaded", "switchover under `pgbench`: write downtime, s", limit=0.5, ratio=0.25),
    Metric("restart", "restart of the primary: write downtime, s"),
    Metric("crash", "PostgreSQL crash: time until it accepts writes again, s", limit=1),
    Metric("crash_move", "PostgreSQL crash with `primary_start_timeout: 0`: time until another node accepts writes, s", limit=1),
    Metric("sync_switchover", "switchover to the synchronous standby: write downtime, s", limit=1),
    Metric("sync_second", "adding and removing a second synchronous standby: write downtime, s", limit=0.3, published=True),
    Metric("sync_stall", "failure of the synchronous standby, with another replica available: write downtime, s", limit=1, ratio=1),
    Metric("death", "failure of the primary's node: time from lease expiry to the first write, s", 3, ratio=1, margin=0.1),
    Metric("death_total", "failure of the primary's node with `ttl: 20`: write downtime, s", 1),
    Metric("death_short", "failure of the primary's node with `ttl: 3`: write downtime, s", limit=4),
    Metric("death_short_expired", "the same, from lease expiry, s", 3),
    Metric("early_killed_on", "`early_failover`, `ttl: 30`, `synchronous_mode: true`, the primary's node is killed: write downtime, s", limit=1),
    Metric("early_killed_quorum", "the same with `synchronous_mode: quorum`, s", limit=1),
    Metric("early_frozen_on", "`early_failover`, `ttl: 30`, `synchronous_mode: true`, the primary's node is frozen: write downtime, s", limit=3),
    Metric("early_frozen_quorum", "the same with `synchronous_mode: quorum`, s", limit=3),
    Metric("nothing", "bootstrap of three empty nodes: time until two replicas stream, s", limit=4),
    Metric("replica_restart", "restart of a replica: time until it streams again, s", ratio=1),
    Metric("replica_new", "new replica of 150 MB: time until it streams, s", ratio=1),
    Metric("cpu", "idle agent: CPU seconds per minute", 3, ratio=1),
    Metric("memory", "idle agent: resident memory, MiB", 1, limit=15),
    Metric("undisturbed", "baseline: longest gap between writes, s", 3),
]


def render(results: Results, alone: bool, method: Sequence[str]) -> tuple[str, list[str]]:
    """Returns the Markdown text and the missed targets."""
    lines = [
        f"{report.measured_by('failover', alone)}: medians of {report.round_count(results.values())}, with the slowest in parentheses.", "",
        f"Machine: {report.machine()}.", "",
        *report.header(["metric", PGHERD, PATRONI]),
    ]
    misses = []
    for metric in METRICS:
        ours, theirs = (results.get((product, metric.key), []) for product in (PGHERD, PATRONI))
        if not ours:
            continue
        lines.append(report.row([metric.label, metric.cell(ours), metric.cell(theirs)]))
        if metric.missed(ours, theirs):
            misses.append(f"{metric.label}: {metric.cell(ours)}, target {metric.target()}")
    return "\n".join([*lines, "", *method, ""]), misses
