"""The fault schedule, derived from the seed and the layout.

`plan.py SEED MINUTES [STORE [DATABASES]]` prints it.

Faults come in rounds, with time to recover after each. A round depends only on the seed and its own
number, so it can be replayed in isolation.
"""

import dataclasses
import itertools
import random
import sys
from collections.abc import Iterator, Sequence

# Nodes are identified by their role at the start of a round.
PRIMARY, REPLICA, OTHER_REPLICA, WITNESS = "primary", "replica", "other replica", "witness"
ETCD_MEMBERS = ("etcd1", "etcd2", "etcd3")
API_SERVER = "API server"
# The managed store with the 30 s lease of `pgherd init`, which only longer faults outlast.
INIT = "init"
# The stores on Kubernetes, and the kind of object that each uses.
KUBERNETES = {"kubernetes": "configmaps", "kubernetes-endpoints": "endpoints"}

# Each kind is a function in faults.py. Reordering them changes the schedule of every seed.
NODE_FAULTS = (
    "agent_killed",
    "agent_frozen",
    "postgres_killed",
    "postgres_frozen",
    "node_killed",
    "node_frozen",
    "node_isolated",
    "disk_full",
    "traffic_to_etcd_dropped",
    "traffic_from_etcd_dropped",
    "node_partitioned_from_etcd",
)
LINK_FAULTS = ("traffic_between_nodes_dropped", "nodes_partitioned")
ETCD_FAULTS = ("etcd_killed", "etcd_frozen", "etcd_isolated")
COMMANDS = ("switchover", "switchover_to", "restart", "restart_all")
# A round has at most one wipe, because an operator must recover from the loss of two members.
WIPES = ("store_directory_deleted", "store_directory_lost")
MANAGED_STORE_FAULTS = ("disk_frozen", *WIPES)
NEED_POSTGRES = ("postgres_killed", "postgres_frozen", "restart")
KINDS = (*NODE_FAULTS, *LINK_FAULTS, *ETCD_FAULTS, *COMMANDS, *MANAGED_STORE_FAULTS)

# Ranges in seconds. One range of durations is below the 8 s lease, and one is above it.
DURATIONS = ((0.5, 5), (9, 20))
INIT_DURATIONS = (*DURATIONS, (31, 45))
PAUSE = (15, 30)
SINGLE_FAULT_PAUSE = (2, 4)
# The share of rounds with more faults than any cluster can tolerate. Only recovery is checked.
OVERLOAD_SHARE = 0.15


@dataclasses.dataclass(frozen=True)
class Layout:
    store: str = "external"
    database_count: int = 3

    @property
    def managed(self) -> bool:
        return self.store in ("managed", INIT)

    @property
    def databases(self) -> tuple[str, ...]:
        return (PRIMARY, REPLICA, OTHER_REPLICA)[: self.database_count]

    @property
    def nodes(self) -> tuple[str, ...]:
        return (*self.databases, WITNESS) if self.managed and self.database_count == 2 else self.databases

    @property
    def dcs_servers(self) -> tuple[str, ...]:
        return (*ETCD_MEMBERS, API_SERVER) if self.store in KUBERNETES else ETCD_MEMBERS


@dataclasses.dataclass(frozen=True)
class Fault:
    # Seconds since the start of the round.
    start: float
    duration: float
    kind: str
    targets: tuple[str, ...]

    @property
    def end(self) -> float:
        return self.start + self.duration

    def __str__(self) -> str:
        duration = f" for {self.duration:.1f} s" if self.duration else ""
        return f"{self.kind.replace('_', ' ')}{duration}: {', '.join(self.targets) or 'the cluster'}"


@dataclasses.dataclass(frozen=True)
class Round:
    number: int
    # Seconds since the start of the first round.
    start: float
    faults: tuple[Fault, ...]
    overload: bool

    @property
    def duration(self) -> float:
        return max(fault.end for fault in self.faults)

    def __str__(self) -> str:
        title = f"{self.start:7.1f} s  round {self.number}{' (more faults than a cluster can tolerate)' if self.overload else ''}"
        return "\n".join([title, *(f"    +{fault.start:.1f} s  {fault}" for fault in self.faults)])


def draw_duration(rng: random.Random, layout: Layout) -> float:
    return round(rng.uniform(*rng.choice(INIT_DURATIONS if layout.store == INIT else DURATIONS)), 1)


def draw_fault(rng: random.Random, layout: Layout, kind: str, start: float, node: str | None = None) -> Fault:
    """Draws the duration, and the targets other than `node`."""
    if kind in ETCD_FAULTS:
        return Fault(start, draw_duration(rng, layout), kind, (rng.choice(layout.dcs_servers),))
    # The primary has twice the weight, because its failures exercise the most code.
    node = node or rng.choice((PRIMARY, *(layout.databases if kind in NEED_POSTGRES else layout.nodes)))
    if (node, kind) == (WITNESS, "postgres_frozen"):
        kind = "node_frozen"
    if kind in LINK_FAULTS:
        return Fault(start, draw_duration(rng, layout), kind, (node, rng.choice([other for other in layout.nodes if other != node])))
    if kind in ("switchover", "restart_all"):
        return Fault(start, 0, kind, ())
    if kind == "switchover_to":
        return Fault(start, 0, kind, (rng.choice(layout.databases[1:]),))
    return Fault(start, 0 if kind in ("postgres_killed", "store_directory_deleted", "restart") else draw_duration(rng, layout), kind, (node,))


def draw_tolerable_faults(rng: random.Random, layout: Layout) -> list[Fault]:
    """At most one node and one etcd member fail at a time, possibly during recovery."""
    kinds = [*NODE_FAULTS, *LINK_FAULTS]
    if layout.managed:
        # Disk faults also affect etcd, so they have more weight.
        kinds += ["disk_full", "disk_frozen", *MANAGED_STORE_FAULTS]
    faults = [draw_fault(rng, layout, rng.choice(kinds), 0.0)]
    if faults[0].kind in WIPES:
        kinds = [kind for kind in kinds if kind not in WIPES]
    if rng.random() < 0.4:
        pause = round(rng.uniform(0.1, 5), 1)
        faults.append(draw_fault(rng, layout, rng.choice(kinds), round(faults[0].end + pause, 1)))
    if rng.random() < 0.3:
        faults.append(draw_fault(rng, layout, rng.choice(ETCD_FAULTS), round(rng.uniform(0, 10), 1)))
    if rng.random() < 0.5:
        faults.append(draw_fault(rng, layout, rng.choice(COMMANDS), round(rng.uniform(0, 10), 1)))
    return faults


def draw_overload(rng: random.Random, layout: Layout) -> list[Fault]:
    """Two or three nodes, or two etcd members, fail within one second."""
    if rng.random() < 0.3:
        kind = rng.choice(ETCD_FAULTS)
        return [Fault(round(rng.random(), 1), draw_duration(rng, layout), kind, (member,)) for member in rng.sample(layout.dcs_servers, 2)]
    nodes = rng.sample(layout.nodes, rng.choice((2, len(layout.nodes))))
    kinds = ("node_killed", "node_frozen", "node_isolated", "disk_full", "agent_killed", "postgres_frozen", *(["disk_frozen"] if layout.managed else []))
    common_kind = rng.choice(kinds)
    mixed = rng.random() < 0.5
    return [draw_fault(rng, layout, rng.choice(kinds) if mixed else common_kind, round(rng.random(), 1), node) for node in nodes]


def all_rounds(seed: int, layout: Layout, only: Sequence[str] = ()) -> Iterator[Round]:
    """An endless schedule. With `only`, each round has one fault, of these kinds in turn."""
    start = 0.0
    for number in itertools.count(1):
        rng = random.Random(f"{seed}/{number}")
        overload = not only and rng.random() < OVERLOAD_SHARE
        if only:
            faults = [draw_fault(rng, layout, only[(number - 1) % len(only)], 0.0)]
        else:
            faults = draw_overload(rng, layout) if overload else draw_tolerable_faults(rng, layout)
        planned = Round(number, round(start, 1), tuple(sorted(faults, key=lambda fault: fault.start)), overload)
        yield planned
        start += planned.duration + rng.uniform(*(SINGLE_FAULT_PAUSE if only else PAUSE))


def schedule(seed: int, minutes: float, layout: Layout, first: int = 1, only: Sequence[str] = ()) -> Iterator[Round]:
    """The rounds that end within the time limit, and at least one. Round `first` starts at zero."""
    rounds = itertools.islice(all_rounds(seed, layout, only), first - 1, None)
    initial = next(rounds)
    later = itertools.takewhile(lambda planned: planned.start + planned.duration - initial.start <= minutes * 60, rounds)
    for planned in itertools.chain([initial], later):
        yield dataclasses.replace(planned, start=round(planned.start - initial.start, 1))


if __name__ == "__main__":
    print(*schedule(int(sys.argv[1]), float(sys.argv[2]), Layout(*sys.argv[3:4], *map(int, sys.argv[4:5]))), sep="\n")
