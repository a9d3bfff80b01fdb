"""A new port, address or name on one member, and on all at once. Most tests use only witnesses."""

import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from harness.products import Product, witness_of
from harness.wait import wait_until

from .cluster import DYNAMIC, TTL, Machine, StoreCluster, running_cluster


def change(cluster: StoreCluster, machines: Sequence[Machine], attribute: str) -> None:
    """Restarts the machines with the new value, and reloads the others."""
    for machine in machines:
        machine.terminate()
        machine.kill()
    for machine in machines:
        if attribute == "port":
            machine.store["port"] += 100
        elif attribute == "address":
            machine.change_address()
        else:
            machine.member_name = f"renamed-{machine.name}"
    cluster.set_members(cluster.listed)
    for machine in cluster.listed:
        if machine.running:
            machine.reload()
    cluster.start()


def assert_members_match_configuration(cluster: StoreCluster) -> None:
    peer_urls = {name: member["peerURLs"] for name, member in cluster.listed[0].etcd_members().items()}
    assert peer_urls == {it.member_name: [f"https://{it.address}:{it.store['port'] + 1}"] for it in cluster.listed}


@pytest.mark.parametrize("attribute", ["port", "address", "name"])
def test_one_member_changes(cluster: StoreCluster, attribute: str) -> None:
    store_id = cluster.listed[0].status()["id"]
    change(cluster, cluster.listed[2:], attribute)
    assert cluster.wait_store_healthy(60)["id"] == store_id
    assert_members_match_configuration(cluster)


def test_all_members_are_renamed(cluster: StoreCluster) -> None:
    store_id = cluster.listed[0].status()["id"]
    change(cluster, cluster.listed, "name")
    assert cluster.wait_store_healthy(60)["id"] == store_id
    assert_members_match_configuration(cluster)


@pytest.mark.parametrize("attribute", ["port", "address"])
def test_a_change_of_all_members_needs_a_recovery(cluster: StoreCluster, attribute: str) -> None:
    # Without a dynamic configuration, the recovery would wait for the default ttl.
    cluster.etcd.put(cluster.key_path("config"), json.dumps(DYNAMIC))
    first = cluster.listed[0]
    wait_until(f"{first} copies the configuration", lambda: first.copied_key("config").get("ttl") == TTL)
    change(cluster, cluster.listed, attribute)
    for machine in cluster.listed:
        machine.wait_for_problem("store_no_quorum", "addresses", "pgherd store recover")
    first.run("store", "recover", "--force")
    cluster.wait_store_healthy()
    assert_members_match_configuration(cluster)


def test_renamed_databases_elect_a_leader(scratch_dir: Path, pgherd: Product) -> None:
    with running_cluster(scratch_dir, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
        databases = cluster.wait_for_synchronous_standby()
        change(cluster, cluster.listed, "name")
        wait_until("a primary is elected", lambda: any(node.rest.healthy("/primary") for node in databases), 60)
