"""Stalls, network outages, reboots and DCS outages of three machines that each run an etcd member.

`harness.impact` measures what they cost. Requires root.
"""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace

from harness.clients import query
from harness.config import Config
from harness.etcd import EtcdMember
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.processes import freeze_all, frozen, kill_all, signal_all
from harness.products import PGHERD
from harness.wait import WaitTimeout, wait_until

MACHINES = ("n1", "n2", "n3")
DEFAULT_TTL = 30
REBOOT_S = 20
# A failover that has not happened after twice the default `ttl` needs an operator.
FAILOVER_TIMEOUT_S = 2 * DEFAULT_TTL
NO_FAILSAFE: Config = {"failsafe_mode": False}


class NoFailover(AssertionError):
    """No member was promoted while the primary's machine was down."""


class Machines:
    """The machines by their roles before a disturbance.

    They are identified by name, because Patroni's witness is only an etcd member and has no `Node`.
    """

    def __init__(self, cluster: NetworkCluster, primary: Node) -> None:
        self.cluster, self.network, self.primary_node = cluster, cluster.network, primary
        self.primary = primary.name
        self.standby = wait_until("a synchronous standby", cluster.synchronous_standbys)[0].name
        # The witness or the second standby.
        (self.third,) = set(MACHINES) - {self.primary, self.standby}
        # Those that have been powered off at any time.
        self.rebooted: set[str] = set()

    def etcd(self, name: str) -> EtcdMember:
        return self.cluster.etcd.members[MACHINES.index(name)]

    def pids(self, *names: str) -> set[int]:
        return {pid for name in names for pid in self.network.pids(name)}

    def nodes(self, *names: str) -> list[Node]:
        return [node for node in self.cluster.machines if node.name in names]

    @contextmanager
    def frozen(self, name: str) -> Iterator[None]:
        """Like a paused virtual machine, whose kernel does not respond either."""
        with frozen(lambda: self.pids(name)), self.network.isolated(name):
            yield

    @contextmanager
    def powered_off(self, *names: str) -> Iterator[None]:
        """No connection is closed. The machines boot at the end of the block."""
        self.rebooted.update(names)
        freeze_all(lambda: self.pids(*names))
        with self.network.isolated(*names):
            kill_all(lambda: self.pids(*names))
            yield
        for name in names:
            self.etcd(name).start()
        for node in self.nodes(*names):
            node.agent.wait()
            node.start()

    @contextmanager
    def shut_down(self, name: str) -> Iterator[None]:
        """Stops the agent and then all other processes gracefully, as systemd does."""
        for node in self.nodes(name):
            node.terminate()
        signal_all(self.pids(name), signal.SIGTERM)
        wait_until(f"all processes of {name} exit", lambda: not self.pids(name))
        with self.powered_off(name):
            yield


Fault = Callable[[Machines], AbstractContextManager[object]]
Action = Callable[[Machines], None]


@dataclass(frozen=True)
class Disturbance:
    name: str
    label: str
    # Injects the fault, and returns after its repair.
    run: Action
    # Holds from before the measurement until the repair.
    precondition: Fault = lambda _: contextlib.nullcontext()
    # The dynamic configuration with which the cluster must be created.
    dynamic: Config = field(default_factory=dict)
    # The longest interruption, if no machine goes down.
    stall_s: float | None = None
    # The primary has to stop even if no member replaces it.
    stops_primary: bool = False
    dcs_only: bool = False


def lasting(seconds: float, fault: Fault) -> Action:
    def run(machines: Machines) -> None:
        with fault(machines):
            time.sleep(seconds)

    return run


def stall(name: str, label: str, seconds: float, fault: Fault) -> Disturbance:
    return Disturbance(f"{name}_{seconds:g}", f"{label} for {seconds:g} s", lasting(seconds, fault), stall_s=seconds)


def frozen_primary(seconds: float) -> Disturbance:
    return stall("frozen", "the primary's machine is frozen", seconds, lambda machines: machines.frozen(machines.primary))


def link_outage(seconds: float) -> Disturbance:
    return stall("link", "the primary's link is down", seconds, lambda machines: machines.network.isolated(machines.primary))


def network_outage(seconds: float) -> Disturbance:
    return stall("network", "the whole network is down", seconds, lambda machines: machines.network.isolated(*MACHINES))


def dcs_outage(ttls: float, failsafe: bool) -> Disturbance:
    """Two etcd members, including the one on the primary's machine, are frozen for `ttls` times `ttl`."""

    def run(machines: Machines) -> None:
        with contextlib.ExitStack() as repairs:
            for member in map(machines.etcd, (machines.primary, machines.third)):
                member.freeze()
                repairs.callback(member.thaw)
            time.sleep(ttls * machines.cluster.dynamic.get("ttl", DEFAULT_TTL))

    outage = Disturbance(f"dcs_{ttls:g}", f"the DCS is down for {ttls:g} × `ttl`", run, dcs_only=True)
    return outage if failsafe else replace(without_failsafe(outage), stops_primary=ttls >= 1)


def without_failsafe(disturbance: Disturbance) -> Disturbance:
    return replace(disturbance, name=f"{disturbance.name}_no_failsafe", label=f"{disturbance.label}, without failsafe mode", dynamic=NO_FAILSAFE)


def _flap(machines: Machines, times: int = 5) -> None:
    for _ in range(times):
        link_outage(2).run(machines)
        time.sleep(1)


def _until_failover(machines: Machines, fault: AbstractContextManager[None]) -> None:
    survivors = machines.cluster.others(machines.primary_node)

    def commits(node: Node) -> bool:
        return node.rest.healthy("/primary") and bool(query(node.conninfo(), "SELECT pg_logical_emit_message(true, '', '')"))

    with fault, contextlib.suppress(WaitTimeout):
        wait_until("a commit on a new primary", lambda: any(map(commits, survivors)), FAILOVER_TIMEOUT_S, interval=0.5)
        return
    raise NoFailover


def _flap_and_fail(machines: Machines) -> None:
    _flap(machines, times=1)
    _until_failover(machines, machines.network.isolated(machines.primary))


@contextmanager
def _asynchronous_role(machines: Machines) -> Iterator[None]:
    primary = machines.primary_node
    primary.query("CREATE USER unused; ALTER ROLE unused SET synchronous_commit = off")
    if primary.product.name == PGHERD:
        wait_until(f"{primary} reports the role", lambda: primary.rest.get("/patroni").json()["pgherd"].get("local_commits"), interval=0.5)
    yield


@contextmanager
def _third_machine_down(machines: Machines) -> Iterator[None]:
    with machines.shut_down(machines.third):
        wait_until(f"{machines.third} leaves the failsafe key", lambda: machines.third not in machines.cluster.json_key("failsafe"), interval=0.5)
        yield


FLAP_AND_FAIL = Disturbance("flap_and_fail", "the primary's link is down for 2 s, up for 1 s, and then fails", _flap_and_fail)
PACKET_LOSS = Disturbance(
    "packet_loss", "20% packet loss on the primary's link for 20 s", lasting(20, lambda machines: machines.network.lossy(machines.primary, 20))
)
ASYNCHRONOUS_ROLE = replace(
    network_outage(4), name="network_4_async_role", precondition=_asynchronous_role,
    label="the whole network is down for 4 s, and an unused role has `synchronous_commit = off`",
)
# The DCS has no quorum meanwhile. Below `ttl`, the result would depend on the age of the lease.
DEGRADED_REBOOT = Disturbance(
    "reboot_degraded", "clean reboot of a standby while the third machine is down",
    lasting(DEFAULT_TTL, lambda machines: machines.shut_down(machines.standby)), _third_machine_down,
)

DISTURBANCES = [
    *(kind(seconds) for kind in (frozen_primary, link_outage, network_outage) for seconds in (3, 8, 14)),
    stall("frozen_standby", "a synchronous standby's machine is frozen", 3, lambda machines: machines.frozen(machines.standby)),
    Disturbance("flapping", "the primary's link is down for 2 s and up for 1 s, five times", _flap),
    FLAP_AND_FAIL,
    PACKET_LOSS,
    ASYNCHRONOUS_ROLE,
    without_failsafe(network_outage(4)),
    Disturbance("reboot_primary", "clean reboot of the primary", lasting(REBOOT_S, lambda machines: machines.shut_down(machines.primary))),
    Disturbance("reboot_standby", "clean reboot of a standby", lasting(REBOOT_S, lambda machines: machines.shut_down(machines.standby))),
    DEGRADED_REBOOT,
    Disturbance("blackout", "all machines lose power for 5 s", lasting(5, lambda machines: machines.powered_off(*MACHINES)), stops_primary=True),
    Disturbance("power_loss", "the primary loses power", lambda machines: _until_failover(machines, machines.powered_off(machines.primary))),
    *(dcs_outage(ttls, failsafe) for failsafe in (True, False) for ttls in (0.5, 1.3, 2)),
]
