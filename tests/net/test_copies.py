"""In failsafe mode, a copy of a member's volume is not promoted under that member's name, but a member that has moved is."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Writers, create_ledger, missing_rows
from harness.config import Config
from harness.network import Network
from harness.network_cluster import NetworkCluster, NetworkNode
from harness.node import Node
from harness.products import Product
from harness.rest import RestClient
from harness.wait import wait_until

from .support import DYNAMIC, patch_config, wait_for_new_leader, wait_for_writes

pytestmark = pytest.mark.scenario

NEW_PORT = 8009


class ClusterWithCopy(NetworkCluster):
    def node_config(self, node: Node) -> Config:
        return super().node_config(node) | {"name": node.name.removesuffix("b")}

    def move(self, node: Node) -> None:
        """Gives the REST API of a stopped node another port."""
        config = self.node_config(node)
        config["restapi"] |= dict.fromkeys(["listen", "connect_address"], f"{node.address}:{NEW_PORT}")
        node.config_file.write_text(json.dumps(config))
        node.rest = RestClient(node.address, NEW_PORT)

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


def make_synchronous(cluster: ClusterWithCopy) -> tuple[Node, Node]:
    """Returns the primary and its synchronous standby."""
    primary = cluster.wait_healthy()
    create_ledger(primary.conninfo())
    patch_config(primary, {"synchronous_mode": True})
    return primary, wait_until("a standby is synchronous", cluster.synchronous_standbys)[0]


def wait_until_held_back(node: Node) -> None:
    """The WAL position is checked before the address, but the leader may not have published it yet."""
    causes = ("may have been restored from a snapshot", "may be an outdated copy")
    wait_until(f"{node} stays out of the election", lambda: any(it in node.log_file.read_text() for it in causes), 90)
    assert node.scalar("SELECT pg_is_in_recovery()")


def wait_for_expiry(cluster: ClusterWithCopy, *nodes: Node) -> None:
    wait_until("the member keys expire", lambda: not any(cluster.key(f"members/{node.name}") for node in nodes), 60)


def test_a_copy_that_reaches_no_member_is_not_promoted(failsafe_cluster: ClusterWithCopy) -> None:
    cluster = failsafe_cluster
    primary, members = cluster.wait_healthy(), list(cluster.nodes)
    copy = cluster.copy(primary)
    with cluster.network.partitioned([node.name for node in members], [*cluster.dcs_hosts, copy.name]):
        wait_for_expiry(cluster, *members)
        copy.start()
        wait_until_held_back(copy)
        assert primary.rest.healthy("/primary")


def test_an_outdated_copy_of_a_lost_synchronous_standby_is_not_promoted(failsafe_cluster: ClusterWithCopy) -> None:
    cluster = failsafe_cluster
    primary, standby = make_synchronous(cluster)
    copy = cluster.copy(standby)
    with Writers([primary.local_target()]) as writers:
        wait_for_writes(writers, primary)
    with cluster.network.isolated(primary.name, standby.name):
        primary.kill()
        standby.kill()
    wait_for_expiry(cluster, primary, standby)
    copy.start()
    wait_until_held_back(copy)
    primary.start()
    wait_until("the former primary is promoted", lambda: primary.running and primary.rest.healthy("/primary"), 90)
    assert missing_rows(primary.conninfo(), writers.acks()) == set()


def test_a_standby_that_moves_during_an_outage_is_promoted_after_it_has_caught_up(failsafe_cluster: ClusterWithCopy) -> None:
    cluster = failsafe_cluster
    primary, standby = make_synchronous(cluster)
    with cluster.network.partitioned([standby.name], cluster.dcs_hosts):
        standby.kill_agent()
        cluster.move(standby)
        standby.start()
        wait_until("the agent starts without the DCS", lambda: "starting anyway" in standby.log_file.read_text())
    wait_until("the leader lists the new address", lambda: f":{NEW_PORT}/" in cluster.json_key("failsafe")[standby.name])
    assert standby.running
    successor = wait_until("a standby is synchronous", cluster.synchronous_standbys)[0]
    primary.kill()
    assert wait_for_new_leader(cluster, primary) is successor


def test_all_members_move_at_once_and_one_loses_its_data(failsafe_cluster: ClusterWithCopy) -> None:
    cluster = failsafe_cluster
    primary, standby = make_synchronous(cluster)
    with Writers([primary.local_target()]) as writers:
        wait_for_writes(writers, primary)
    with cluster.network.partitioned([node.name for node in cluster.nodes], cluster.dcs_hosts):
        for node in cluster.nodes:
            node.kill()
            cluster.move(node)
    shutil.rmtree(cluster.others(primary, standby)[0].data_dir)
    wait_for_expiry(cluster, *cluster.nodes)
    cluster.start()
    assert missing_rows(cluster.wait_healthy().conninfo(), writers.acks()) == set()
