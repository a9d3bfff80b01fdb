"""The outages. Each is a context manager that injects a fault on entry and repairs it on exit.

Agents that have exited are restarted afterwards by `OutageCluster.wait_recovered`.
"""

import contextlib
import os
import signal
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, replace

from bench.cli import log
from bench.outage.cluster import OutageCluster
from bench.outage.setups import ASYNCHRONOUS, PRODUCTION, SYNCHRONOUS, Setup
from harness.node import Node
from harness.products import PATRONI, PGHERD

Fault = Callable[[OutageCluster, Node], AbstractContextManager[object]]
Action = Callable[[OutageCluster, Node], object]


@dataclass(frozen=True)
class Outage:
    name: str
    label: str
    # Receives the cluster and its primary.
    fault: Fault
    # Establishes the state in which the fault occurs, and is repaired together with the fault.
    precondition: Fault = lambda cluster, primary: contextlib.nullcontext()
    # Called just before the fault, for a state that the product would soon correct.
    prepare: Action = lambda cluster, primary: None
    # Called repeatedly during the outage.
    sustain: Action = lambda cluster, primary: None
    # Failover can depend on the expiry of the leader's lease.
    depends_on_lease: bool = False
    # These products fail over early, so the fault does not wait for a certain age of the lease.
    early_for: tuple[str, ...] = ()
    # If set, the primary may survive, and clients must write after this many seconds. Otherwise the
    # outage lasts until a server has been promoted or restarted.
    duration_s: float | None = None
    # The fault is repaired after this long, even if the clients have not recovered.
    limit_s: float = 75
    # Some commits can succeed during the outage, so it lasts from the first error to the last.
    intermittent: bool = False
    setup: Setup = SYNCHRONOUS
    # The products that wait for a long timeout, which other load on the machine does not change.
    slow_for: tuple[str, ...] = ()
    # A round takes long with pgherd too.
    is_long: bool = False
    # The row is measured by default. The others are variants that only --only selects.
    published: bool = True


def without_repair(action: Action) -> Fault:
    return lambda cluster, primary: contextlib.nullcontext(action(cluster, primary))


def request(cluster: OutageCluster, primary: Node, path: str, body: object) -> None:
    """Status 503 means that the outcome is unknown. The clients still measure what happens."""
    response = cluster.rest_with_credentials(primary).post(path, body).expect(200, 503)
    assert not response.is_from_stand_in, f"the agent of {primary} is not running"
    if response.status == 503:
        log(f"{primary}: {response.request} returned 503: {response.text}")


def switchover(cluster: OutageCluster, primary: Node) -> None:
    candidate = (cluster.synchronous_standbys() or cluster.others(primary))[0]
    request(cluster, primary, "/switchover", {"leader": primary.name, "candidate": candidate.name})


def kill_backend(_: OutageCluster, primary: Node) -> None:
    """As the OOM killer does. The postmaster survives, and runs crash recovery."""
    with primary.connect() as connection:
        os.kill(connection.info.backend_pid, signal.SIGKILL)


@contextmanager
def frozen_node(_: OutageCluster, primary: Node) -> Iterator[None]:
    primary.freeze()
    yield
    primary.thaw()


@contextmanager
def power_loss(cluster: OutageCluster, primary: Node) -> Iterator[None]:
    """All processes stop, and no connection is closed."""
    with cluster.network.isolated(primary.name):
        primary.freeze()
        yield
        primary.kill()


@contextmanager
def etcd_leader_loss(cluster: OutageCluster, _: Node) -> Iterator[None]:
    member = cluster.etcd.leader()
    assert member, "etcd has no leader"
    with cluster.network.isolated(member.name):
        member.kill()
        yield
    member.start()


@contextmanager
def full_disk(cluster: OutageCluster, primary: Node) -> Iterator[None]:
    cluster.disks[primary].fill()
    yield
    cluster.disks[primary].free()


def partition_from_etcd(cluster: OutageCluster, primary: Node) -> AbstractContextManager[None]:
    return cluster.network.partitioned([primary.name], cluster.etcd_names)


def partition_from_replicas(cluster: OutageCluster, primary: Node) -> AbstractContextManager[None]:
    return cluster.network.partitioned([primary.name], [node.name for node in cluster.others(primary)])


def lease_outage(name: str, label: str, fault: Fault) -> Outage:
    return Outage(name, label, fault, depends_on_lease=True, slow_for=(PATRONI,))


SWITCHOVER = Outage("switchover", "planned switchover", without_repair(switchover))
POSTMASTER = Outage("postgres", "the postmaster is killed", without_repair(lambda _, primary: primary.kill_postmaster()))
NODE = lease_outage("node", "all processes of the node are killed", without_repair(lambda _, primary: primary.kill()))
POWER_LOSS = lease_outage("power", "the node loses power", power_loss)
# Half as long again as `disk_stall_timeout`.
DISK_LIMIT_S = 45

# Within a setup, outages from which a cluster might not recover come last.
OUTAGES = [
    replace(SWITCHOVER, published=False),
    Outage("restart", "planned restart of the primary", without_repair(lambda cluster, primary: request(cluster, primary, "/restart", {}))),
    POSTMASTER,
    lease_outage("agent", "the agent is killed and not restarted", without_repair(lambda _, primary: primary.kill_agent())),
    NODE,
    lease_outage("frozen", "all processes of the node are frozen", frozen_node),
    POWER_LOSS,
    lease_outage("cut_etcd", "network partition between the primary and etcd", partition_from_etcd),
    lease_outage("cut_all", "network partition that isolates the primary", lambda cluster, primary: cluster.network.isolated(primary.name)),
    Outage("cut_replicas", "network partition between the primary and its replicas", partition_from_replicas, duration_s=5, slow_for=(PATRONI,)),
    # Longer than the interval between two lease renewals plus the timeout of one.
    Outage("etcd", "the etcd leader is lost", etcd_leader_loss, duration_s=22, is_long=True),
    Outage(
        "disk_stalled", "the disk hangs", lambda cluster, primary: cluster.disks[primary].frozen(),
        depends_on_lease=True, limit_s=DISK_LIMIT_S, slow_for=(PGHERD, PATRONI), is_long=True,
    ),
    Outage(
        "disk_full", "the disk is full", full_disk,
        sustain=lambda cluster, primary: cluster.disks[primary].fill(), limit_s=DISK_LIMIT_S, intermittent=True, slow_for=(PATRONI,),
    ),
    replace(SWITCHOVER, name="large_switchover", setup=PRODUCTION, published=False),
    Outage("large_backend", "a backend is killed", without_repair(kill_backend), setup=PRODUCTION, published=False),
    replace(POSTMASTER, name="large_postgres", setup=PRODUCTION),
    replace(NODE, name="large_node", setup=PRODUCTION, slow_for=(), published=False),
    replace(SWITCHOVER, name="async_switchover", setup=ASYNCHRONOUS, published=False),
    # Both products wait for the lease, and other load would hide the difference.
    replace(NODE, name="async_node", setup=ASYNCHRONOUS, slow_for=(), is_long=True),
]
