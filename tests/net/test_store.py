"""Two databases and a witness on the managed store, in synchronous mode."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Writers, create_ledger, longest_gap, missing_rows
from harness.managed_store import ManagedNetworkCluster
from harness.network import Network
from harness.network_cluster import NetworkNode
from harness.products import Product, witness_of
from harness.wait import wait_until

from .support import DYNAMIC, TTL, assert_undisturbed, wait_for_writes

pytestmark = pytest.mark.scenario

# The time to notice an expired lease and to promote a standby on a busy machine.
FAILOVER_TIME = 7


@pytest.fixture(scope="module")
def cluster(module_dir: Path, pgherd: Product) -> Iterator[ManagedNetworkCluster]:
    products, dynamic = [pgherd, pgherd, witness_of(pgherd)], DYNAMIC | {"synchronous_mode": "on"}
    with Network() as network, ManagedNetworkCluster(module_dir, products, dynamic, network) as cluster:
        cluster.start()
        create_ledger(cluster.wait_healthy().conninfo())
        yield cluster


@pytest.fixture
def standby(cluster: ManagedNetworkCluster, primary: NetworkNode) -> NetworkNode:
    """The synchronous standby of a cluster that can lose any machine."""
    cluster.wait_store_healthy()
    (standby,) = wait_until("a synchronous standby", cluster.synchronous_standbys)
    cluster.wait_until_eligible(standby)
    return standby


def write_gap(writers: Writers, what: str) -> float:
    before, after = longest_gap(writers.acks())
    print(f"\n{what}: the longest write gap was {after.at - before.at:.1f} s")
    return after.at - before.at


def assert_no_commit_lost(writers: Writers, primary: NetworkNode) -> None:
    assert missing_rows(primary.conninfo(), writers.acks()) == set()


@pytest.mark.smoke
def test_etcds_leader_moves_from_the_databases_to_the_witness(cluster, primary, standby, writers) -> None:
    for node in (primary, standby):
        cluster.etcd.move_leader(cluster.etcd_of(node))
        wait_until(f"etcd's leader leaves {node} for the witness", cluster.etcd_of(cluster.witnesses[0]).is_leader, 40)
    assert_undisturbed(cluster, writers, primary)


def test_the_witness_vanishes_with_etcds_leader(cluster, primary, standby, writers) -> None:
    (witness,) = cluster.witnesses
    cluster.etcd.move_leader(cluster.etcd_of(witness))
    with witness.vanished():
        primary.wait_for_lease_renewals(5)
    cluster.wait_store_healthy()
    write_gap(writers, "witness")
    assert_undisturbed(cluster, writers, primary)


def test_the_standby_vanishes_with_etcds_leader(cluster, primary, standby, writers) -> None:
    cluster.etcd.move_leader(cluster.etcd_of(standby))
    with standby.vanished():
        wait_for_writes(writers, primary)
    assert cluster.wait_healthy() is primary
    # A new etcd leader resets the standby's lease.
    assert write_gap(writers, "standby") < 2 * TTL
    assert_no_commit_lost(writers, primary)


@pytest.mark.parametrize("with_etcds_leader", [pytest.param(False, marks=pytest.mark.smoke), True])
def test_the_primary_vanishes(cluster, primary, standby, writers, with_etcds_leader) -> None:
    cluster.etcd.move_leader(cluster.etcd_of(primary if with_etcds_leader else standby))
    with primary.vanished():
        wait_for_writes(writers, standby)
        if not with_etcds_leader:
            wait_until("etcd's leader leaves the new primary for the witness", cluster.etcd_of(cluster.witnesses[0]).is_leader, 30)
    assert cluster.wait_healthy() is standby
    assert write_gap(writers, "primary") < TTL * (2 if with_etcds_leader else 1) + FAILOVER_TIME
    assert_no_commit_lost(writers, standby)


def test_the_standby_recovers_the_store_alone(cluster, primary, standby, writers) -> None:
    (witness,) = cluster.witnesses
    old = cluster.wait_store_healthy()
    with primary.vanished(), witness.vanished():
        wait_until("the standby has no quorum", lambda: (store := standby.rest.get("/store").expect(200).json())["id"] and not store["quorum"])
        start = time.monotonic()
        result = cluster.cli("store", "recover", "--force", "--accept-loss", primary.name, node=standby)
        assert result.returncode == 0, result
        first = wait_for_writes(writers, standby, start)
        print(f"\nthe first write followed {first.at - start:.1f} s after the start of the command")
    assert cluster.wait_store_healthy()["generation"] == old["generation"] + 1
    assert cluster.wait_healthy() is standby
    assert writers.acks(primary.name, since=start) == []
    assert_no_commit_lost(writers, standby)
