"""The cluster for each setup and product."""

import time
from pathlib import Path

from bench.outage.cluster import OutageCluster, PooledCluster
from bench.outage.setups import Layout, Setup
from harness.consul import ConsulNetworkCluster
from harness.init_cluster import InitCluster, PatroniInitCluster
from harness.kubernetes import PodNetworkCluster
from harness.network import Network
from harness.products import Product
from harness.wait import wait_until
from harness.zookeeper import ZooKeeperNetworkCluster


class GeneratedCluster(OutageCluster, InitCluster):
    pass


class ColocatedEtcdCluster(OutageCluster, PatroniInitCluster):
    def __init__(self, home: Path, patroni: Product, pgherd: Product, layout: Layout, network: Network) -> None:
        super().__init__(home, patroni, pgherd, layout.databases, network, layout.init_options, layout.dynamic)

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
