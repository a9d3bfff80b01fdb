"""Members whose etcd cannot start from its data directory. Every machine is a witness."""

import shutil

import pytest

from harness.wait import wait_until

from .cluster import Machine, StoreCluster

GARBAGE = b"garbage!" * 8192


def damage(machine: Machine, pattern: str) -> None:
    (path,) = machine.etcd_dir.glob(pattern)
    with path.open("r+b") as file:
        file.write(GARBAGE)


def assert_rejoins(cluster: StoreCluster, machine: Machine, old_id: str) -> None:
    def has_new_id() -> bool:
        assert machine.voters().get(machine.name, old_id) != old_id, machine.status()["problems"]
        return True

    wait_until(f"{machine} rejoins under a new member ID", has_new_id, 60)
    cluster.wait_store_healthy()
    assert (machine.store_dir / "pgherd-etcd.previous/member/snap/db").exists()


@pytest.mark.parametrize("pattern", ["member/wal/*.wal", "member/snap/db"], ids=["wal", "db"])
def test_a_damaged_member_rejoins(cluster: StoreCluster, pattern: str) -> None:
    machine = cluster.machines[2]
    old_id = machine.voters()[machine.name]
    machine.kill()
    damage(machine, pattern)
    machine.start()
    assert_rejoins(cluster, machine, old_id)


def test_a_reverted_member_rejoins(cluster: StoreCluster) -> None:
    leader, _, machine = cluster.machines
    old_id, snapshot = machine.voters()[machine.name], machine.home / "snapshot"
    # etcd panics only under a leader that remembers how much of the log the member has acknowledged.
    cluster.etcd.move_leader(cluster.etcd_of(leader))
    machine.copy_from_snapshot(machine.etcd_dir, snapshot)
    for number in range(10):
        cluster.etcd.put("/unrelated", str(number))
    wait_until(f"{machine} has applied the writes", machine.etcd.serves)
    machine.kill()
    shutil.rmtree(machine.etcd_dir)
    snapshot.rename(machine.etcd_dir)
    machine.start()
    assert_rejoins(cluster, machine, old_id)


def test_a_damaged_directory_stays_in_place_without_a_quorum(cluster: StoreCluster) -> None:
    _, other, machine = cluster.machines
    old_id = machine.voters()[machine.name]
    other.kill()
    machine.kill()
    damage(machine, "member/snap/db")
    machine.start()
    machine.wait_for_problem("store_etcd_failed")
    machine.wait_for_problem("store_no_quorum")
    assert (machine.etcd_dir / "member/snap/db").read_bytes().startswith(GARBAGE)
    assert not (machine.store_dir / "pgherd-etcd.previous").exists()
    other.start()
    assert_rejoins(cluster, machine, old_id)
