"""The page that a measurement prints: one row a measure, medians and the slowest of both products, and what was wanted."""

import statistics

from cluster import NODES
from servers import machine


class Measure:
    """One row. `wanted` is a limit in the row's unit; `of_theirs` a limit as a share of Patroni's median, and `more` what
    may be added to it. The page has a row that `is_outage` only until `make outage` has shown the same there."""

    def __init__(self, key, text, form="{:.2f}", wanted=None, of_theirs=None, more=0.0, is_outage=False):
        self.key, self.text, self.form = key, text, form
        self.wanted, self.of_theirs, self.more, self.is_outage = wanted, of_theirs, more, is_outage

    def limit_told(self):
        told = [] if self.wanted is None else [f"≤ {self.wanted:g}"]
        if self.of_theirs is not None:
            share = "Patroni's" if self.of_theirs == 1 else f"{self.of_theirs:g} of Patroni's"
            told.append(f"≤ {share}" + (f" + {self.more:g}" if self.more else ""))
        return ", ".join(told) or "-"

    def missed(self, ours, theirs):
        over = self.wanted is not None and ours > self.wanted
        return over or (self.of_theirs is not None and theirs is not None and ours > theirs * self.of_theirs + self.more)


MEASURES = [
    Measure("switchover", "switchover: writes interrupted, s", wanted=0.5, of_theirs=0.25, is_outage=True),
    Measure("loaded", "switchover under `pgbench`: writes interrupted, s", wanted=0.5, of_theirs=0.25),
    Measure("restart", "restart of the primary: writes interrupted, s", is_outage=True),
    Measure("crash", "PostgreSQL crashes: until it takes writes again, s", wanted=1, is_outage=True),
    Measure("crash_move", "PostgreSQL crashes, `primary_start_timeout: 0`: until another node takes writes, s", wanted=1),
    Measure("sync_switchover", "switchover to the synchronous standby: writes interrupted, s", wanted=0.7, is_outage=True),
    Measure("sync_second", "a second synchronous standby comes and goes: writes interrupted, s", wanted=0.3),
    Measure("sync_stall", "the synchronous standby dies, another one is there: writes interrupted, s", wanted=0.5, of_theirs=1),
    Measure("death", "the primary's node dies: from the end of the lease to the first write, s", "{:.3f}", of_theirs=1, more=0.1),
    Measure("death_total", "the same, from the death on (`ttl: 20`), s", "{:.1f}", is_outage=True),
    Measure("death_short", "the primary's node dies with `ttl: 3`, which Patroni does not allow: writes interrupted, s", wanted=4),
    Measure("death_short_lapsed", "the same, from the end of the lease, s", "{:.3f}"),
    Measure("early_killed_on", "`early_failover`, `ttl: 30`, `synchronous_mode: true`: the primary's node dies: until another takes writes, s", wanted=1),
    Measure("early_killed_quorum", "the same with `synchronous_mode: quorum`, s", wanted=1),
    Measure("early_frozen_on", "`early_failover`, `ttl: 30`, `synchronous_mode: true`: the primary's node stands still: until another takes writes, s",
            wanted=3),
    Measure("early_frozen_quorum", "the same with `synchronous_mode: quorum`, s", wanted=3),
    Measure("nothing", "three empty nodes: until two replicas stream, s", wanted=4),
    Measure("replica_restart", "restart of a replica: until it streams again, s", of_theirs=1),
    Measure("replica_new", "a new replica of 150 MB: until it streams, s", of_theirs=1),
    Measure("cpu", "idle agent: CPU seconds per minute", "{:.3f}", of_theirs=1),
    Measure("memory", "idle agent: resident memory, MiB", "{:.1f}", wanted=12),
    Measure("undisturbed", "longest time between two writes when nothing happens, s", "{:.3f}"),
]


def cell(measure, values):
    if not values:
        return "-"
    middle, slowest = statistics.median(values), max(values)
    text = measure.form.format(middle)
    return text if len(values) == 1 else f"{text} ({measure.form.format(slowest)})"


def page(found, version, rounds, how):
    """The text, and what missed its target. `found[product][key]` is a list of values."""
    lines = [f"Measured by `make bench` beside Patroni {version}: medians of {rounds} rounds, with the slowest in brackets.", "",
             f"Machine: {machine()}. All {NODES} nodes and etcd share its cores and its disk.", "",
             "| measure | pgherd | Patroni | target |", "| --- | --- | --- | --- |"]
    misses = []
    for measure in MEASURES:
        ours, theirs = (found[product].get(measure.key, []) for product in ("pgherd", "Patroni"))
        if not ours:
            continue
        a, b = statistics.median(ours), statistics.median(theirs) if theirs else None
        missed = measure.missed(a, b)
        target = measure.limit_told() + (": missed" if missed else "")
        lines.append(f"| {measure.text} | {cell(measure, ours)} | {cell(measure, theirs)} | {target} |")
        if missed:
            misses.append(f"{measure.text}: {measure.form.format(a)}, wanted {measure.limit_told()}")
    return "\n".join([*lines, "", *how, ""]), misses
