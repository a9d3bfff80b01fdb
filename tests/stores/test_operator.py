"""What the Crunchy operator's configuration and sidecar rely on."""

import re
from pathlib import Path

import pytest

from harness.kubernetes import Pod
from harness.wait import wait_until

from .kubernetes import KubernetesCluster

# As Kubernetes sets them for a Service named patroni-consul.
SERVICE_LINKS = ["PATRONI_CONSUL_PORT=tcp://192.0.2.9:8500", "PATRONI_CONSUL_PORT_8500_TCP_PORT=8500", "PATRONI_CONSUL_SERVICE_HOST=192.0.2.9"]


class LinkedPod(Pod):
    def in_container(self, command):
        return super().in_container([*SERVICE_LINKS, *command])


class OperatorCluster(KubernetesCluster):
    """No superuser is configured. The agent connects through the Unix socket with peer authentication."""

    node_type = LinkedPod

    def node_config(self, node):
        config = super().node_config(node)
        section = config["postgresql"]
        section["authentication"]["rewind"] = section["authentication"].pop("superuser") | {"username": "rewinder"}
        section["use_unix_socket"] = True
        section["pg_hba"] = ["local all postgres peer", "host all postgres 127.0.0.1/32 trust", *section["pg_hba"][1:]]
        return config


def parent(pid):
    return int(re.search(r"^PPid:\s*(\d+)", Path(f"/proc/{pid}/status").read_text(), re.MULTILINE)[1])


class TestCrunchy:
    store = "endpoints"

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, class_dir, server, pgherd, patroni):
        with OperatorCluster(class_dir / "crunchy", server, pgherd, patroni, kind="endpoints", products=[pgherd] * 2) as cluster:
            cluster.bootstrap()
            yield cluster

    def test_a_switchover_needs_no_configured_superuser(self, cluster):
        (standby,) = cluster.others(cluster.leader())
        cluster.run("pgherd", "switchover", "--force", "--candidate", standby.name)
        cluster.wait_settled(standby)

    def test_the_postmaster_has_the_parent_of_an_orphan(self, cluster):
        """That is PID 1, unless the tests run below a subreaper."""
        for node in cluster.nodes:
            assert parent(node.postmaster_pid()) != node.agent.pid

    def test_a_crashed_postmaster_is_restarted(self, cluster):
        (standby,) = cluster.others(cluster.wait_settled())
        crashed = standby.postmaster_pid()
        standby.kill_postmaster()
        wait_until("a new postmaster", lambda: standby.postmaster_pid() != crashed)
        cluster.wait_settled()

    def test_the_garbage_collector_can_remove_the_extra_services(self, cluster):
        for name in (f"{cluster.scope}-sync", f"{cluster.scope}-failover"):
            service = wait_until(f"the Service {name}", lambda: cluster.namespace.get(f"services/{name}"))
            (owner,) = service["metadata"]["ownerReferences"]
            assert owner["uid"] == cluster.namespace.get(f"endpoints/{name}")["metadata"]["uid"]
