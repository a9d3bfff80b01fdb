"""The cluster for each setup and product."""

import time
from pathlib import Path

from bench.outage.cluster import OutageCluster, PooledCluster
from bench.outage.setups import Layout, Setup
from harness.consul import ConsulNetworkCluster
from harness.etcd import Etcd
from harness.init_cluster import InitCluster, layout_options, run_init
from harness.kubernetes import PodNetworkCluster
from harness.network import Network
from harness.products import Product
from harness.wait import wait_until
from harness.zookeeper import ZooKeeperNetworkCluster

PATRONI_MIN_TTL = 20


class GeneratedCluster(OutageCluster, InitCluster):
    pass


class ColocatedEtcdCluster(OutageCluster):
    """Patroni's equivalent of a generated cluster: etcd on the same machines, and the same modes."""

    def __init__(self, home: Path, patroni: Product, pgherd: Product, layout: Layout, network: Network) -> None:
        super().__init__(home, [patroni] * layout.databases, layout.dynamic, network, etcd_members=0)
        witness = self.add_host("n3", 3) if layout.databases == 2 else None
        self.etcd = Etcd(home, [node.host for node in self.nodes] + ([witness] if witness else []))
        generated, _ = run_init(pgherd, self.nodes[0], [*layout_options(self.nodes, witness), *layout.init_options])
        self.dynamic = layout.dynamic | generated["bootstrap"]["dcs"] | {"postgresql": layout.dynamic["postgresql"]}
        self.dynamic["ttl"] = max(self.dynamic["ttl"], PATRONI_MIN_TTL)

    def start(self) -> None:
        for member in self.etcd.members:
            if not member.running:
                member.start()
        super().start()


class HiddenLeaseCluster(OutageCluster):
    """The DCS does not report the remaining time of the leader lock."""

    def renewal(self) -> object:
        raise NotImplementedError

    def wait_for_lease_age(self, age: float) -> None:
        before = self.renewal()
        wait_until("a renewal of the leader lock", lambda: self.renewal() != before, 60)
        time.sleep(age * self.dynamic["loop_wait"])


class ConsulCluster(ConsulNetworkCluster, HiddenLeaseCluster):
    pass


class KubernetesCluster(PodNetworkCluster, HiddenLeaseCluster):
    pass


class ZooKeeperCluster(ZooKeeperNetworkCluster, HiddenLeaseCluster):
    pass


def create_cluster(product: Product, pgherd: Product, setup: Setup, home: Path, network: Network) -> OutageCluster:
    if not isinstance(setup, Layout):
        return PooledCluster(home, product, setup, network)
    arguments = (home, [product] * setup.databases, setup.dynamic, network)
    match setup.store:
        case "init":
            if product == pgherd:
                return GeneratedCluster(home, pgherd, setup.databases, network, setup.init_options, setup.sites)
            return ColocatedEtcdCluster(home, product, pgherd, setup, network)
        case "etcd":
            return OutageCluster(*arguments, etcd_members=3)
        case "consul":
            return ConsulCluster(*arguments)
        case "kubernetes":
            return KubernetesCluster(*arguments)
        case "zookeeper":
            return ZooKeeperCluster(*arguments)
