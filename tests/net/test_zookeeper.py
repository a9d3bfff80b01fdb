"""Faults of a three-server ZooKeeper ensemble.

A server that has lost its quorum responds to pings and reads for another `syncLimit`, which is 10 s.
"""

import contextlib
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

from harness.clients import Ack, Writers, create_ledger, missing_rows
from harness.network import Network
from harness.node import Node
from harness.products import PATRONI, PGHERD, Product
from harness.wait import wait_until
from harness.zookeeper import TICK, ZooKeeperNetworkCluster, ZooKeeperServer

from .support import DYNAMIC, assert_undisturbed, patch_config, wait_for_new_leader, wait_for_writes

pytestmark = pytest.mark.scenario

# The defaults of both products. The session must outlast `syncLimit` and an election.
TTL = 30
CONFIGURATION = DYNAMIC | {"ttl": TTL, "loop_wait": 10, "retry_timeout": 10, "synchronous_mode": True}


@contextlib.contextmanager
def running_cluster(home: Path, products: Sequence[Product]) -> Iterator[ZooKeeperNetworkCluster]:
    with Network() as network, ZooKeeperNetworkCluster(home, products, CONFIGURATION, network, servers=3) as cluster:
        cluster.start()
        create_ledger(cluster.wait_healthy().conninfo())
        yield cluster


@pytest.fixture
def primary(cluster: ZooKeeperNetworkCluster) -> Node:
    """Also restores the ensemble and synchronous mode after the previous test."""
    cluster.server.start()
    primary = cluster.wait_healthy()
    patch_config(primary, {"synchronous_mode": True})
    wait_for_synchronous_standby(cluster, primary)
    return primary


def wait_for_synchronous_standby(cluster: ZooKeeperNetworkCluster, primary: Node) -> Node:
    def confirmed() -> Node | None:
        name = primary.scalar("SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")
        return next((node for node in cluster.synchronous_standbys() if node.name == name and node.rest.healthy("/sync")), None)

    return wait_until("a synchronous standby", confirmed)


def follower_of_the_lock(cluster: ZooKeeperNetworkCluster, primary: Node) -> ZooKeeperServer:
    """Moves the session that owns the leader lock to a follower, and returns that server."""
    leader = cluster.server.leader()

    def follower() -> ZooKeeperServer | None:
        session = cluster.session("leader")
        return next((server for server in cluster.server.servers if server is not leader and session in server.sessions()), None)

    with cluster.network.partitioned([primary.name], [leader.name]):
        wait_until("the session is connected to a follower", follower)
        primary.wait_for_lease_renewals(1)
    return wait_until("the session stays on a follower", follower)


@contextlib.contextmanager
def dead(cluster: ZooKeeperNetworkCluster, server: ZooKeeperServer, fault: str) -> Iterator[None]:
    """A crash closes the server's connections, and a power loss does not."""
    with cluster.network.isolated(*([server.name] if fault == "power_loss" else [])):
        server.kill()
        yield


def wait_for_failover(cluster: ZooKeeperNetworkCluster, writers: Writers, old: Node, start: float) -> tuple[Node, Ack]:
    new = wait_for_new_leader(cluster, old)
    first = wait_for_writes(writers, new, start)
    print(f"\nfirst write on {new} after {first.at - start:.1f} s")
    return new, first


def assert_safe_failover(cluster: ZooKeeperNetworkCluster, writers: Writers, old: Node, new: Node, first: Ack, synchronous: bool = True) -> None:
    """The old primary rejoins. There was no split-brain, and in synchronous mode no commit is lost."""
    assert cluster.wait_healthy() is new
    assert writers.acks(old.name, since=first.at) == []
    assert {ack.target for ack in writers.acks()} == {old.name, new.name}
    if synchronous:
        assert not missing_rows(new.conninfo(), writers.acks())


def wait_out_the_session(writers: Writers, primary: Node) -> None:
    """Waits for writes after the time at which a session would expire if it were no longer renewed."""
    wait_for_writes(writers, primary, time.monotonic() + TTL + TICK)


class TestEnsemble:
    @pytest.fixture(scope="class")
    @staticmethod
    def cluster(class_dir: Path, pgherd: Product) -> Iterator[ZooKeeperNetworkCluster]:
        with running_cluster(class_dir, [pgherd] * 3) as cluster:
            yield cluster

    @pytest.mark.parametrize(
        ("synchronous", "reaches_standbys"),
        [(True, False), (True, True), (False, False)],
        ids=["synchronous", "synchronous_with_replication", "asynchronous"],
    )
    def test_primary_and_its_follower_are_partitioned(
        self, cluster: ZooKeeperNetworkCluster, writers: Writers, primary: Node, synchronous: bool, reaches_standbys: bool
    ) -> None:
        """Unless commits wait for an unreachable standby, only the fence deadline prevents split-brain."""
        if not synchronous:
            patch_config(primary, {"synchronous_mode": False})
            wait_until("asynchronous replication", lambda: not cluster.synchronous_standbys() and not primary.scalar("SHOW synchronous_standby_names"))
        follower = follower_of_the_lock(cluster, primary)
        quorum = [name for name in cluster.dcs_hosts if name != follower.name]
        standbys = [] if reaches_standbys else [node.name for node in cluster.others(primary)]
        with cluster.network.partitioned([primary.name, follower.name], quorum + standbys):
            start = time.monotonic()
            new, first = wait_for_failover(cluster, writers, primary, start)
            late = writers.acks(primary.name, since=start)
            if reaches_standbys or not synchronous:
                assert late, "the local writer did not reach the partitioned primary"
                print(f"last write on {primary} after {late[-1].at - start:.1f} s")
        assert_safe_failover(cluster, writers, primary, new, first, synchronous)

    def test_follower_of_the_primary_is_partitioned(self, cluster: ZooKeeperNetworkCluster, writers: Writers, primary: Node) -> None:
        follower = follower_of_the_lock(cluster, primary)
        with cluster.network.partitioned([follower.name], [name for name in cluster.dcs_hosts if name != follower.name]):
            wait_out_the_session(writers, primary)
            assert follower.mode() is None
        assert_undisturbed(cluster, writers, primary)

    @pytest.mark.parametrize("fault", ["crash", "power_loss"])
    def test_ensemble_leader_dies(self, cluster: ZooKeeperNetworkCluster, writers: Writers, primary: Node, fault: str) -> None:
        with dead(cluster, cluster.server.leader(), fault):
            wait_until("the ensemble has a new leader", cluster.server.leader)
            wait_out_the_session(writers, primary)
        assert_undisturbed(cluster, writers, primary)

    @pytest.mark.parametrize("fault", ["crash", "power_loss"])
    def test_ensemble_leader_dies_with_the_primary(self, cluster: ZooKeeperNetworkCluster, writers: Writers, primary: Node, fault: str) -> None:
        leader, start = cluster.server.leader(), time.monotonic()
        # The server is killed last, because closing the harness's connection to it can take seconds.
        with primary.vanished(), dead(cluster, leader, fault):
            new, first = wait_for_failover(cluster, writers, primary, start)
        assert_safe_failover(cluster, writers, primary, new, first)


class TestBesidePatroni:
    """With two members, the successor always runs the other product."""

    @pytest.fixture(scope="class")
    @staticmethod
    def cluster(class_dir: Path, pgherd: Product, patroni: Product) -> Iterator[ZooKeeperNetworkCluster]:
        with running_cluster(class_dir, [pgherd, patroni]) as cluster:
            yield cluster

    def test_isolated_primary_is_replaced_in_both_directions(self, cluster: ZooKeeperNetworkCluster, primary: Node) -> None:
        successors = set()
        for _ in cluster.nodes:
            standby = wait_for_synchronous_standby(cluster, primary)
            with Writers(cluster.local_targets(options="-c statement_timeout=2000")) as writers:
                wait_for_writes(writers, primary)
                with cluster.network.isolated(primary.name):
                    start = time.monotonic()
                    new, first = wait_for_failover(cluster, writers, primary, start)
                assert new is standby
                assert first.at - start < 1.5 * TTL, f"{new} kept waiting after the session had expired"
                assert_safe_failover(cluster, writers, primary, new, first)
            successors.add(new.product.name)
            primary = new
        assert successors == {PGHERD, PATRONI}
