"""The cluster for a layout."""

import subprocess
from pathlib import Path
from typing import Any

from harness.config import Config
from harness.init_cluster import InitCluster, managed_products
from harness.kubernetes import PodNetworkCluster
from harness.managed_store import ManagedNetworkCluster
from harness.network import SUBNET, Network, entered
from harness.network_cluster import NetworkCluster, VirtualIpNode
from harness.node import Node
from harness.processes import chown_to_postgres
from harness.products import Product

from .plan import KUBERNETES, Layout


class LocalCliCluster(InitCluster):
    """Commands run on the first node's host, for which its configuration file was generated."""

    def cli(self, *arguments: Any, **options: Any) -> subprocess.CompletedProcess[str]:
        with entered(self.network.namespace(self.nodes[0].name)):
            return super().cli(*arguments, **options)


class ProductionCluster(LocalCliCluster):
    """Has a virtual IP address for the primary, and takes a backup every minute."""

    node_type = VirtualIpNode
    address = f"{SUBNET}.200"

    def __init__(self, home: Path, pgherd: Product, databases: int, network: Network) -> None:
        repository = home / "repository"
        repository.mkdir()
        chown_to_postgres(repository)
        super().__init__(home, pgherd, databases, network, ["--backup", str(repository)])
        self.dynamic["backup"] = {"full": "*/10 * * * *", "incremental": "* * * * *"}

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        if node in self.nodes:
            config["postgresql"]["listen"] = f"*:{node.port}"
            config["virtual_ip"] = [{"address": f"{self.address}/24", "interface": "eth0", "role": "primary"}]
        return config


def create_cluster(base: type[NetworkCluster], layout: Layout, home: Path, pgherd: Product, dynamic: Config, network: Network) -> NetworkCluster:
    """Combines the node configuration of `base` with the layout's store."""

    class Managed(ManagedNetworkCluster, base):
        pass

    class Kubernetes(PodNetworkCluster, base):
        kind = KUBERNETES.get(layout.store)

    if layout.managed:
        return Managed(home, managed_products(pgherd, layout.database_count), dynamic, network)
    return (Kubernetes if layout.store in KUBERNETES else base)(home, [pgherd] * layout.database_count, dynamic, network, etcd_members=3)
