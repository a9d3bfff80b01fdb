import functools

import pytest

from compat.cluster import Ledger
from harness.consul import Consul
from harness.kubernetes import ApiServer

from .consul import ConsulCluster
from .kubernetes import KubernetesCluster


@pytest.fixture(scope="class")
def server(request, class_dir):
    """The server for the `store` of the test class: consul, configmaps or endpoints."""
    with (Consul if request.cls.store == "consul" else ApiServer)(class_dir) as server:
        yield server


@pytest.fixture(scope="class")
def new_cluster(request, class_dir, server, pgherd, patroni):
    """Creates a cluster whose agents are not started."""
    store = request.cls.store
    cluster_type = ConsulCluster if store == "consul" else functools.partial(KubernetesCluster, kind=store)
    return lambda name, **options: cluster_type(class_dir / name, server, pgherd, patroni, **options)


@pytest.fixture(scope="class")
def ledger(cluster):
    return Ledger(cluster)
