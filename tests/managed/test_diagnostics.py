"""What an agent and the command line report without a quorum."""

import contextlib
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.disks import MemoryDisk
from harness.network import Network, ip
from harness.processes import clock_set_back
from harness.products import Product, witness_of
from harness.rest import UnexpectedStatus

from .cluster import Machine, StoreCluster

DISK_BYTES = 300 << 20


def assert_cause(machine: Machine, cause: str) -> None:
    machine.wait_for_problem("store_no_quorum")
    assert "check the network" not in machine.wait_for_problem("store_no_quorum", cause, timeout=20)


def test_a_wrong_secret_is_named(cluster: StoreCluster) -> None:
    first, *others = cluster.machines
    secret = secrets.token_hex(32)
    for machine in others:
        machine.kill()
        machine.store["secret"] = secret
    cluster.start()
    assert_cause(first, "store.secret")


def test_a_clock_that_is_ahead_is_named(cluster: StoreCluster) -> None:
    """libfaketime does not affect etcd, so the other agents are set back instead.

    The first machine then sees what it would see if its own clock were ahead: their certificates,
    which are valid for a year, have expired.
    """
    first, *others = cluster.machines
    for machine in others:
        machine.kill()
        machine.environment = clock_set_back(400 * 24 * 3600)
    cluster.start()
    try:
        assert_cause(first, "clock")
    finally:
        for machine in others:
            machine.terminate()


class TestFullDisks:
    """The database has only etcd's data on its full disk; the witness also has etcd's log there."""

    @pytest.fixture(scope="class")
    @classmethod
    def cluster(cls, class_dir: Path, pgherd: Product) -> Iterator[StoreCluster]:
        with Network() as network, contextlib.ExitStack() as stack:
            cluster = StoreCluster(class_dir, [pgherd, witness_of(pgherd), witness_of(pgherd)], network)
            database, witness, _ = cluster.machines
            disks = [stack.enter_context(MemoryDisk(machine.home / "disk", DISK_BYTES)) for machine in (database, witness)]
            database.store["data_dir"] = disks[0].path / "store"
            witness.data_dir = disks[1].path / "data"
            stack.enter_context(cluster).start()
            cluster.wait_store_healthy()
            for disk in disks:
                disk.fill()
            # etcd exits when its database has to grow, which can be before it has responded.
            with contextlib.suppress(OSError, UnexpectedStatus):
                cluster.etcd.put("/unrelated", "x" * 1_000_000)
            yield cluster

    def test_the_database_names_the_cause(self, cluster: StoreCluster) -> None:
        assert_cause(cluster.nodes[0], "no space left")

    def test_the_witness_names_the_cause(self, cluster: StoreCluster) -> None:
        assert_cause(cluster.witnesses[0], "no space left")


def test_list_prints_each_url_at_most_once(cluster: StoreCluster) -> None:
    first, *others = cluster.machines
    for machine in cluster.machines:
        machine.kill()
    # ARP takes seconds to fail. Meanwhile the client repeats its request, and each attempt has an error.
    with cluster.network.isolated(*(machine.name for machine in others)):
        ip("-n", cluster.network.namespace(first.name), "neigh", "flush", "all")
        result = first.cli("list")
    assert result.returncode != 0, result.stdout
    for machine in cluster.machines:
        assert result.stdout.count(f"{machine.address}:{machine.store['port']}") <= 1, result.stdout
