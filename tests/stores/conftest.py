import functools

import pytest

from compat.cluster import Ledger
from harness.consul import Consul
from harness.kubernetes import ApiServer
from harness.zookeeper import ZooKeeper

from .consul import ConsulCluster
from .kubernetes import KubernetesCluster
from .zookeeper import ZooKeeperCluster

# The server and the cluster for each value of a test class's `store`.
STORES = {
    "consul": (Consul, ConsulCluster),
    "configmaps": (ApiServer, functools.partial(KubernetesCluster, kind="configmaps")),
    "endpoints": (ApiServer, functools.partial(KubernetesCluster, kind="endpoints")),
    "zookeeper": (ZooKeeper, ZooKeeperCluster),
}


@pytest.fixture(scope="class")
def server(request, class_dir):
    server_type, _ = STORES[request.cls.store]
    with server_type(class_dir) as server:
        yield server


@pytest.fixture(scope="class")
def new_cluster(request, class_dir, server, pgherd, patroni):
    """Creates a cluster whose agents are not started."""
    _, cluster_type = STORES[request.cls.store]
    return lambda name, **options: cluster_type(class_dir / name, server, pgherd, patroni, **options)


@pytest.fixture(scope="class")
def ledger(cluster):
    return Ledger(cluster)
