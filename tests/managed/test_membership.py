"""Member lists that differ between machines, and cloned machines. Every machine is a witness."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.processes import chown_to_postgres
from harness.products import Product, witness_of
from harness.wait import wait_until

from .cluster import Machine, StoreCluster, member_list, running_cluster


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[StoreCluster]:
    """Three members and three spares."""
    with running_cluster(scratch_dir, [witness_of(pgherd)] * 6) as cluster:
        yield cluster


def test_a_completely_new_list_joins_the_existing_store(cluster: StoreCluster) -> None:
    old, new = cluster.machines[:3], cluster.machines[3:]
    store_id = old[0].status()["id"]
    cluster.set_members(new)
    for machine in old:
        machine.reload()
    for machine in old:
        machine.wait_for_problem("store_member_unlisted")
    cluster.start()
    for machine in new:
        assert wait_until(f"{machine} has a store", lambda: machine.status()["id"]) == store_id

    remaining = {machine.name for machine in cluster.machines}
    for machine in old:
        wait_until(f"{remaining} are healthy voters", lambda: all(set(it.voters()) == remaining for it in new), 120)
        new[0].run("store", "remove", machine.name)
        remaining.remove(machine.name)
    assert cluster.wait_store_healthy()["id"] == store_id


def test_both_sides_report_a_second_store(cluster: StoreCluster) -> None:
    old, new = cluster.machines[:3], cluster.machines[3:]
    cluster.set_members(new)
    cluster.start()
    assert cluster.wait_store_healthy()["id"] != old[0].status()["id"]
    for machine in old:
        machine.reload()
    old[0].wait_for_problem("store_conflict")
    assert "different store" in old[0].cli("store", "status").stdout
    new[0].wait_for_problem("store_conflict")


def test_a_removed_member_does_not_rejoin_with_its_old_list(cluster: StoreCluster) -> None:
    first, second, removed, successor = cluster.machines[:4]
    removed.store["members"] = cluster.store["members"]
    removed.kill()
    cluster.set_members([first, second, successor])
    for machine in (first, second):
        machine.reload()
        machine.wait_for_problem("store_member_unlisted")
    wait_until("the others have a quorum", lambda: set(first.voters()) == {first.name, second.name})
    first.run("store", "remove", removed.name)
    successor.start()
    cluster.wait_store_healthy()
    members = first.etcd_members()

    removed.start()
    wait_until(f"{removed} joins or waits", lambda: first.etcd_members() != members or removed.problem("store_waiting", "store.members"))
    assert first.etcd_members() == members
    cluster.wait_store_healthy()


def clone_member(cluster: StoreCluster) -> tuple[Machine, Machine]:
    """Returns a member and a spare that has a copy of its store directory, except for etcd's log."""
    original, clone = cluster.machines[2:4]
    clone.store_dir.parent.mkdir()
    chown_to_postgres(clone.store_dir.parent)
    original.copy_from_snapshot(original.store_dir, clone.store_dir)
    (clone.store_dir / "etcd.log").unlink()
    cluster.wait_store_healthy()
    return original, clone


def has_started_etcd(clone: Machine) -> bool:
    log = clone.store_dir / "etcd.log"
    return bool(clone.etcd_pids()) or (log.exists() and log.stat().st_size > 0)


def test_a_clone_in_another_cluster_exits(cluster: StoreCluster) -> None:
    original, clone = clone_member(cluster)
    members = original.etcd_members()
    clone.scope, clone.store["members"] = "staging", member_list([clone])
    clone.start()
    wait_until("the clone exits or starts etcd", lambda: not clone.running or has_started_etcd(clone))
    assert not has_started_etcd(clone)
    assert clone.agent.returncode != 0
    assert "belongs to" in clone.log_file.read_text()
    assert original.etcd_members() == members


def test_a_clone_with_the_same_name_waits(cluster: StoreCluster) -> None:
    original, clone = clone_member(cluster)
    members = original.etcd_members()
    clone.member_name = original.name
    clone.start()
    wait_until("the clone waits or starts etcd", lambda: has_started_etcd(clone) or clone.problem("store_waiting"))
    assert not has_started_etcd(clone)
    assert original.etcd_members() == members
    cluster.wait_store_healthy()


def test_a_clone_that_is_listed_under_a_new_name_joins_as_a_new_member(cluster: StoreCluster) -> None:
    original, clone = clone_member(cluster)
    first = cluster.machines[0]
    entry, pids = first.etcd_members()[original.name], original.etcd_pids()
    cluster.set_members([*cluster.listed, clone])
    for machine in cluster.listed[:3]:
        machine.reload()
        machine.wait_for_problem("store_member_absent")
    clone.start()
    member_id = wait_until("etcd runs on the clone", lambda: clone.etcd.call("maintenance/status", {})["header"]["member_id"])
    assert member_id != entry["ID"]
    cluster.wait_store_healthy()
    assert (first.etcd_members()[original.name], original.etcd_pids()) == (entry, pids)
