import functools
import os

import pytest

from compat.cluster import Ledger

from .consul import Consul, ConsulCluster
from .kubernetes import ApiServer, KubernetesCluster


@pytest.fixture(scope="session", autouse=True)
def isolated_environment():
    """The caller's own Consul or Kubernetes settings must not reach an agent."""
    with pytest.MonkeyPatch.context() as patch:
        for name in list(os.environ):
            if name.startswith(("CONSUL_", "KUBERNETES_", "KUBECONFIG", "PATRONI_")):
                patch.delenv(name)
        yield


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
