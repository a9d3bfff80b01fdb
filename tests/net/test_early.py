"""Early failover: an isolated primary is replaced before its lease expires."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.clients import Writers
from harness.network import entered
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.wait import wait_until

from .support import early_failover_count, early_failover_counts, patch_config, wait_for_early_failover_support, wait_for_new_leader, wait_for_writes

pytestmark = pytest.mark.scenario

ETCD_MEMBERS = 3


@pytest.fixture(autouse=True)
def quorum_mode(cluster: NetworkCluster, primary: Node) -> None:
    patch_config(primary, {"ttl": 30, "synchronous_mode": "quorum"})
    wait_for_early_failover_support(cluster)


def wait_for_failed_health_check(cluster: NetworkCluster, node: Node) -> float:
    """Returns the time at which /primary first fails for a load balancer on the node's own host."""
    with entered(cluster.network.namespace(node.name)):
        wait_until(f"{node} fails /primary", lambda: not node.rest.healthy("/primary"), interval=0.05)
    return time.monotonic()


def assert_early_failover(cluster: NetworkCluster, writers: Writers, old: Node, *other_hosts: str) -> None:
    counts, start = early_failover_counts(cluster), time.monotonic()
    with cluster.network.isolated(old.name, *other_hosts), ThreadPoolExecutor() as background:
        health_check = background.submit(wait_for_failed_health_check, cluster, old)
        new = wait_for_new_leader(cluster, old)
        first = wait_for_writes(writers, new, start)
        assert early_failover_count(new) == counts[new] + 1
        failed_at = health_check.result()
    print(f"\nfirst write after {first.at - start:.1f} s; the old primary failed /primary after {failed_at - start:.1f} s")
    assert cluster.wait_healthy() is new
    assert writers.acks(old.name, since=first.at) == []


def test_primary_is_isolated(cluster: NetworkCluster, writers: Writers, primary: Node) -> None:
    assert_early_failover(cluster, writers, primary)


def test_primary_and_etcd_leader_are_isolated(cluster: NetworkCluster, writers: Writers, primary: Node) -> None:
    etcd_leader = wait_until("etcd has a leader", cluster.etcd.leader)
    assert_early_failover(cluster, writers, primary, etcd_leader.name)


def test_primary_and_asynchronous_replica_are_partitioned(cluster: NetworkCluster, writers: Writers, primary: Node) -> None:
    """The standby has no majority, and the primary remains in contact with another member."""
    patch_config(primary, {"synchronous_mode": True})
    (standby,) = wait_until("one synchronous standby", lambda: found if len(found := cluster.synchronous_standbys()) == 1 else None)
    wait_for_writes(writers, primary)
    minority = [node.name for node in cluster.others(standby)]
    count, start = early_failover_count(standby), time.monotonic()
    with cluster.network.partitioned(minority, [standby.name, *cluster.dcs_hosts]):
        first = wait_for_writes(writers, standby, start)
        assert early_failover_count(standby) == count + 1
        failed_at = wait_for_failed_health_check(cluster, primary)
        wait_until("PostgreSQL is suspended before the lease expires", primary.is_postgres_suspended)
    print(f"\nfirst write after {first.at - start:.1f} s; the old primary failed /primary after {failed_at - start:.1f} s")
    assert cluster.wait_healthy() is standby
    assert writers.acks(primary.name, since=first.at) == []


def test_idle_primary_is_isolated(cluster: NetworkCluster, writers: Writers, primary: Node) -> None:
    """Without commits, only the agent notices that the standbys are unreachable."""
    writers.stop()
    counts, start = early_failover_counts(cluster), time.monotonic()
    with cluster.network.isolated(primary.name):
        failed_at = wait_for_failed_health_check(cluster, primary)
        new = wait_for_new_leader(cluster, primary)
        wait_until(f"{new} is promoted", lambda: new.rest.healthy("/primary"))
        assert early_failover_count(new) == counts[new] + 1
    print(f"\nthe old primary failed /primary after {failed_at - start:.1f} s")
    assert cluster.wait_healthy() is new


def enable_failsafe_mode(cluster: NetworkCluster, writers: Writers, primary: Node) -> None:
    patch_config(primary, {"failsafe_mode": True})
    wait_until("all members are in the topology", lambda: all(len(node.rest.get("/failsafe").expect(200).json()) == 3 for node in cluster.nodes))
    wait_for_writes(writers, primary)


def test_deposed_primary_reaches_its_successor_before_the_dcs(cluster: NetworkCluster, writers: Writers, primary: Node) -> None:
    enable_failsafe_mode(cluster, writers, primary)
    writers.stop()
    health_checks = []

    def has_stopped() -> bool:
        health_checks.append(primary.rest.healthy("/primary"))
        return not primary.postgres_pids()

    with cluster.network.partitioned([primary.name], cluster.dcs_hosts):
        with cluster.network.partitioned([primary.name], [node.name for node in cluster.others(primary)]):
            wait_for_failed_health_check(cluster, primary)
            new = wait_for_new_leader(cluster, primary)
        wait_until(f"{primary} stops PostgreSQL", has_stopped, interval=0.05)
    assert len(health_checks) > 1 and not any(health_checks)
    assert cluster.wait_healthy() is new


def test_agent_of_a_deposed_primary_is_restarted(cluster: NetworkCluster, writers: Writers, primary: Node) -> None:
    enable_failsafe_mode(cluster, writers, primary)
    primary.wait_for_lease_renewals(1)
    with cluster.network.isolated(primary.name):
        new = wait_for_new_leader(cluster, primary)
        primary.kill_agent()
        primary.start()
        with entered(cluster.network.namespace(primary.name)):
            wait_until("the new agent responds", lambda: not primary.rest.get("/patroni").is_from_stand_in)
            wait_until("the new agent observes the primary", lambda: primary.rest.get("/patroni").json()["state"] == "running")
        wait_for_failed_health_check(cluster, primary)
        wait_until("PostgreSQL is suspended before the lease expires", primary.is_postgres_suspended)
    assert cluster.wait_healthy() is new
