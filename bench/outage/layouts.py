"""A power loss of the primary's machine in each cluster layout."""

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import replace

from bench.outage.cluster import OutageCluster
from bench.outage.outages import SWITCHOVER, Outage, without_repair
from bench.outage.setups import ASYNCHRONOUS, DYNAMIC, Layout
from harness.etcd import EtcdMember
from harness.node import Node
from harness.products import PATRONI, PGHERD
from harness.wait import wait_until


@contextmanager
def powered_off(cluster: OutageCluster, node: Node) -> Iterator[None]:
    """The processes stop first. Otherwise a local client could commit while the network is down."""
    node.freeze()
    with cluster.network.isolated(node.name):
        yield
        node.kill()


def replica_powered_off(cluster: OutageCluster, primary: Node) -> AbstractContextManager[None]:
    (replica,) = cluster.others(primary, *cluster.synchronous_standbys())
    return powered_off(cluster, replica)


def local_and_remote_etcd(cluster: OutageCluster, node: Node) -> tuple[EtcdMember, EtcdMember]:
    local, *_, remote = sorted(cluster.etcd.members, key=lambda member: member.host != node.host)
    return local, remote


def move_etcd_leader_away(cluster: OutageCluster, primary: Node) -> None:
    local, remote = local_and_remote_etcd(cluster, primary)
    if wait_until("etcd has a leader", cluster.etcd.leader) is local:
        cluster.etcd.move_leader(remote)


def move_etcd_leader_to(cluster: OutageCluster, primary: Node) -> None:
    cluster.etcd.move_leader(local_and_remote_etcd(cluster, primary)[0])


@contextmanager
def powered_off_with_etcd_leader(cluster: OutageCluster, primary: Node) -> Iterator[None]:
    local, remote = local_and_remote_etcd(cluster, primary)
    member_id = local.call("maintenance/status", {})["header"]["member_id"]
    with powered_off(cluster, primary):
        # A follower names its leader until the election timeout, and then none.
        assert remote.call("maintenance/status", {}).get("leader") in (member_id, None), "etcd's leader left the primary's machine before the power loss"
        yield


def row(label: str, layout: Layout) -> Outage:
    return Outage(layout.name, label, powered_off, setup=layout, depends_on_lease=True, early_for=(PGHERD,), slow_for=(PATRONI,), limit_s=90)


def init_row(name: str, label: str, databases: int, *options: str) -> Outage:
    return replace(row(label, Layout(name, ASYNCHRONOUS.dynamic, "init", databases, options)), precondition=without_repair(move_etcd_leader_away))


def with_etcd_leader(outage: Outage) -> Outage:
    return replace(
        outage, name=f"{outage.name}_etcd_leader", label=f"{outage.label}, with etcd's leader on the primary's machine",
        fault=powered_off_with_etcd_leader, precondition=without_repair(move_etcd_leader_to), prepare=move_etcd_leader_to,
    )


THREE = init_row("init", "three databases from `pgherd init`", 3)
WITNESS = init_row("witness", "two databases and a witness from `pgherd init`", 2)
SWITCHOVER_WITH_DEFAULTS = replace(SWITCHOVER, name="init_switchover", label=f"switchover, {THREE.label}", setup=THREE.setup)

LAYOUTS = [
    THREE,
    with_etcd_leader(THREE),
    WITNESS,
    with_etcd_leader(WITNESS),
    row("two synchronous members, external etcd", Layout("two_etcd", DYNAMIC, "etcd", 2)),
    row("two synchronous members, Consul", Layout("two_consul", DYNAMIC, "consul", 2)),
    row("two synchronous members, ZooKeeper", Layout("two_zookeeper", DYNAMIC, "zookeeper", 2)),
    replace(row("three synchronous members, one already down, external etcd", Layout("degraded", DYNAMIC, "etcd", 3)), precondition=replica_powered_off),
    row("three synchronous members, Kubernetes", Layout("kubernetes", DYNAMIC, "kubernetes", 3)),
    replace(row("three synchronous members, ZooKeeper", Layout("zookeeper", DYNAMIC, "zookeeper", 3)), published=False),
    replace(init_row("init_async", "three databases from `pgherd init --async`", 3, "--async"), early_for=()),
]
