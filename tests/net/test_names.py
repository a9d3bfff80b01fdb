"""Members that advertise host names, a name that stops resolving, and one that gets a new address."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Writers, create_ledger
from harness.config import Config
from harness.host import Host
from harness.network import Network, ip
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.products import Product
from harness.wait import wait_until

from .support import DYNAMIC, early_failover_count, early_failover_counts, patch_config, wait_for_early_failover_support, wait_for_new_leader

pytestmark = pytest.mark.scenario

# `ip netns exec` has created a mount namespace, so the mounts are private.
WITH_OWN_HOSTS = 'mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf && exec "$@"'


class NamedCluster(NetworkCluster):
    """Names are resolved only through a hosts file that all nodes share."""

    def __init__(self, home: Path, products: list[Product], dynamic: Config, network: Network) -> None:
        self.etc = home / "etc"
        self.etc.mkdir(parents=True)
        (self.etc / "nsswitch.conf").write_text("passwd: files\ngroup: files\nhosts: files\n")
        (self.etc / "hosts").touch()
        super().__init__(home, products, dynamic, network)
        self.publish_names(self.nodes)

    def add_host(self, name: str, number: int) -> Host:
        return Host(self.network.add_host(name, number), self.network.command(name, ("sh", "-c", WITH_OWN_HOSTS, str(self.etc))))

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        for section in ("restapi", "postgresql"):
            config[section]["connect_address"] = config[section]["connect_address"].replace(node.address, f"{node.name}.test")
            config[section]["listen"] = config[section]["listen"].replace(node.address, "0.0.0.0")
        return config

    def change_address(self, node: Node, number: int) -> None:
        address = f"{self.network.subnet}.{number}"
        for action, value in (("del", node.address), ("add", address)):
            ip("-n", self.network.namespace(node.name), "addr", action, f"{value}/24", "dev", "eth0")
        node.address = node.rest.address = self.network.addresses[node.name] = address
        self.publish_names(self.nodes)

    def publish_names(self, nodes: list[Node]) -> None:
        (self.etc / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{node.address} {node.name}.test\n" for node in nodes))


@pytest.fixture(scope="module")
def cluster(module_dir: Path, pgherd: Product) -> Iterator[NamedCluster]:
    with Network() as network, NamedCluster(module_dir, [pgherd] * 3, DYNAMIC, network) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        create_ledger(primary.conninfo())
        patch_config(primary, {"ttl": 30, "synchronous_mode": "quorum"})
        wait_for_early_failover_support(cluster)
        yield cluster


def test_idle_primary_stays_while_its_name_does_not_resolve(cluster: NamedCluster, primary: Node) -> None:
    walsenders = "SELECT pid FROM pg_stat_replication ORDER BY pid"
    before = primary.query(walsenders)
    cluster.publish_names(cluster.others(primary))
    try:
        # This closes the connections on which the standbys probe the leader.
        primary.kill_agent()
        primary.start()
        wait_until("the agent has restarted", lambda: primary.rest.healthy("/liveness"))
        primary.wait_for_lease_renewals(4)
        assert primary.query(walsenders) == before
    finally:
        cluster.publish_names(cluster.nodes)
    assert cluster.wait_healthy() is primary


def test_early_failover_when_the_name_disappears_with_the_primary(cluster: NamedCluster, writers: Writers, primary: Node) -> None:
    """Container runtimes remove the name of a container that has stopped."""
    counts = early_failover_counts(cluster)
    cluster.publish_names(cluster.others(primary))
    with cluster.network.isolated(primary.name):
        new = wait_for_new_leader(cluster, primary)
        wait_until(f"{new} acknowledges a write", lambda: writers.acks(new.name))
        assert early_failover_count(new) == counts[new] + 1
    cluster.publish_names(cluster.nodes)
    assert cluster.wait_healthy() is new


@pytest.mark.parametrize("moved", [pytest.param("primary", marks=pytest.mark.smoke), "standby"])
def test_commits_resume_after_an_address_change(module_dir: Path, pgherd: Product, moved: str) -> None:
    dynamic = {"synchronous_mode": True, "synchronous_mode_strict": True, "early_failover": False}
    with Network() as network, NamedCluster(module_dir / moved, [pgherd] * 2, dynamic, network) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        (standby,) = wait_until("a synchronous standby", cluster.synchronous_standbys)
        cluster.change_address(primary if moved == "primary" else standby, 60)
        with contextlib.closing(primary.connect()) as connection:
            start = time.monotonic()
            connection.pgconn.send_query(b"CREATE TABLE moved ()")
            # PostgreSQL's own replication timeouts are 60 s.
            wait_until("the commit completes", lambda: primary.scalar("SELECT to_regclass('moved')"), 30)
            print(f"\nthe commit waited for {time.monotonic() - start:.1f} s")
        wait_until("the standby has the commit", lambda: standby.scalar("SELECT to_regclass('moved')"))


def test_asynchronous_replication_resumes_after_an_address_change(module_dir: Path, pgherd: Product) -> None:
    with Network() as network, NamedCluster(module_dir / "asynchronous", [pgherd] * 2, {}, network) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        (standby,) = cluster.others(primary)
        cluster.change_address(standby, 60)
        primary.query("CREATE TABLE moved ()")
        wait_until("the standby has the commit", lambda: standby.scalar("SELECT to_regclass('moved')"), 30)
