"""An agent with the primary's name starts on a copy of its volume, while the primary runs in failsafe mode."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.config import Config
from harness.network import Network
from harness.network_cluster import NetworkCluster, NetworkNode
from harness.node import Node
from harness.products import Product
from harness.wait import wait_until

from .support import DYNAMIC

pytestmark = pytest.mark.scenario


class ClusterWithCopy(NetworkCluster):
    def node_config(self, node: Node) -> Config:
        return super().node_config(node) | {"name": node.name.removesuffix("b")}

    def copy(self, original: Node) -> Node:
        copy = NetworkNode(self, f"{original.name}b", original.product, self.add_host(f"{original.name}b", 10))
        copy.write_config()
        original.freeze()
        try:
            subprocess.run(["cp", "-a", *original.home.glob("data*"), copy.home], check=True)
        finally:
            original.thaw()
        (copy.data_dir / "postmaster.pid").unlink()
        self.nodes.append(copy)
        return copy


@pytest.fixture
def failsafe_cluster(scratch_dir: Path, pgherd: Product) -> Iterator[ClusterWithCopy]:
    dynamic = DYNAMIC | {"failsafe_mode": True, "ttl": 20, "retry_timeout": 5}
    with Network() as network, ClusterWithCopy(scratch_dir, [pgherd] * 3, dynamic, network) as cluster:
        cluster.start()
        cluster.wait_healthy()
        wait_until("all members are in the failsafe topology", lambda: len(cluster.json_key("failsafe")) == 3)
        yield cluster


def assert_refused(copy: Node, primary: Node) -> None:
    copy.start()
    assert copy.agent.wait(30) != 0
    assert "already a node named" in copy.log_file.read_text()
    assert primary.rest.healthy("/primary")


def test_a_copy_does_not_adopt_the_lease(failsafe_cluster: ClusterWithCopy) -> None:
    cluster = failsafe_cluster
    primary = cluster.wait_healthy()
    copy = cluster.copy(primary)
    with cluster.network.partitioned([primary.name], [*cluster.dcs_hosts, copy.name]):
        assert_refused(copy, primary)


def test_a_copy_that_cannot_reach_the_dcs_finds_its_original(failsafe_cluster: ClusterWithCopy) -> None:
    cluster = failsafe_cluster
    primary = cluster.wait_healthy()
    copy = cluster.copy(cluster.others(primary)[0])
    with cluster.network.partitioned([copy.name], cluster.dcs_hosts):
        assert_refused(copy, primary)


def test_a_copy_is_not_promoted_after_all_member_keys_have_expired(failsafe_cluster: ClusterWithCopy) -> None:
    cluster = failsafe_cluster
    primary, names = cluster.wait_healthy(), [node.name for node in cluster.nodes]
    copy = cluster.copy(primary)
    with cluster.network.partitioned(names, cluster.dcs_hosts):
        wait_until("the member keys expire", lambda: not any(cluster.key(f"members/{name}") for name in names), 60)
        assert_refused(copy, primary)
        with cluster.network.partitioned([primary.name], [copy.name]):
            copy.start()
            wait_until("the copy stays out of the election", lambda: "not in the failsafe topology" in copy.log_file.read_text(), 60)
            assert copy.scalar("SELECT pg_is_in_recovery()")
