"""Two databases and a witness move to an external etcd and back, as the manual describes."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.etcd import Etcd
from harness.products import Product, witness_of
from harness.wait import wait_until

from .cluster import Machine, StoreCluster, running_cluster


def set_work_mem(cluster: StoreCluster, value: str) -> None:
    cluster.nodes[0].rest.request("PATCH", "/config", {"postgresql": {"parameters": {"work_mem": value}}}).expect(200)
    for node in cluster.nodes:
        wait_until(f"{node} applies work_mem", lambda: node.scalar("SHOW work_mem") == value)


def move(cluster: StoreCluster, external: Etcd | None) -> None:
    """Leaves the cluster in maintenance mode."""
    cluster.nodes[0].run("pause", "--wait")
    for machine in cluster.machines:
        if machine.running:
            machine.terminate()
    cluster.external = external
    for machine in cluster.nodes if external else cluster.machines:
        machine.start()


def resume(node: Machine) -> None:
    wait_until("the cluster has a leader", lambda: any(it["role"] == "leader" for it in node.rest.get("/cluster").expect(200).json()["members"]))
    node.run("resume", "--wait")


@pytest.fixture(scope="module")
def moved(module_dir: Path, pgherd: Product) -> Iterator[tuple[StoreCluster, str]]:
    """A cluster on the external etcd, and the ID of its former store."""
    with running_cluster(module_dir, [pgherd, pgherd, witness_of(pgherd)]) as cluster:
        cluster.wait_healthy()
        set_work_mem(cluster, "5MB")
        store_id = cluster.nodes[0].status()["id"]
        external = Etcd(module_dir, [cluster.add_host("etcd1", 101)])
        try:
            external.start()
            move(cluster, external)
            resume(cluster.nodes[0])
            yield cluster, store_id
        finally:
            external.stop()


def test_an_agent_with_an_external_dcs_stops_the_managed_etcd(moved: tuple[StoreCluster, str]) -> None:
    cluster, _ = moved
    for node in cluster.nodes:
        wait_until(f"etcd on {node} exits", lambda: not node.etcd_pids(), 15)


def test_moving_back_creates_a_new_store_with_the_current_configuration(moved: tuple[StoreCluster, str]) -> None:
    cluster, old_id = moved
    set_work_mem(cluster, "7MB")
    move(cluster, None)
    assert cluster.wait_store_healthy()["id"] != old_id
    resume(cluster.nodes[0])
    cluster.wait_healthy()
    assert cluster.json_key("config")["postgresql"]["parameters"]["work_mem"] == "7MB"
    assert [node.scalar("SHOW work_mem") for node in cluster.nodes] == ["7MB", "7MB"]
