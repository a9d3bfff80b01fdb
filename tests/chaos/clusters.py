"""The cluster for a layout."""

from pathlib import Path

from harness.config import Config
from harness.init_cluster import managed_products
from harness.kubernetes import PodNetworkCluster
from harness.managed_store import ManagedNetworkCluster
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.products import Product

from .plan import KUBERNETES, Layout


def create_cluster(base: type[NetworkCluster], layout: Layout, home: Path, pgherd: Product, dynamic: Config, network: Network) -> NetworkCluster:
    """Combines the node configuration of `base` with the layout's store."""

    class Managed(ManagedNetworkCluster, base):
        pass

    class Kubernetes(PodNetworkCluster, base):
        kind = KUBERNETES.get(layout.store)

    if layout.managed:
        return Managed(home, managed_products(pgherd, layout.database_count), dynamic, network)
    return (Kubernetes if layout.store in KUBERNETES else base)(home, [pgherd] * layout.database_count, dynamic, network, etcd_members=3)
