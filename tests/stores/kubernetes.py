"""A cluster on a Kubernetes API server that the tests of a class share."""

from harness.kubernetes import PodCluster

from .cluster import StoreCluster


class KubernetesCluster(PodCluster, StoreCluster):
    def __init__(self, home, server, pgherd, patroni, kind="configmaps", **options):
        super().__init__(home, server, pgherd, patroni, **options)
        self.kind = kind
        self.create_namespace(home.name)
        self.tools = {tool: self.outside_pod(command) for tool, command in self.tools.items()}
