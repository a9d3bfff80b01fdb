"""A full disk in a synchronous mode, where a failover loses no commit and so does not wait."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Pacing, Target, Writers, create_ledger, missing_rows
from harness.cluster import Cluster
from harness.disks import Disk
from harness.products import Product
from harness.wait import wait_until

pytestmark = pytest.mark.scenario

DISK_BYTES = 300 << 20
# Neither the lease nor the stall timeout can end within the test.
DYNAMIC = {"ttl": 600, "loop_wait": 2, "retry_timeout": 3, "disk_stall_timeout": 600, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}


@pytest.fixture
def cluster_and_disk(module_dir: Path, pgherd: Product) -> Iterator[tuple[Cluster, Disk]]:
    """The first node is the primary, and only it has a disk of its own."""
    cluster = Cluster(module_dir, [pgherd] * 3, DYNAMIC)
    first = cluster.nodes[0]
    with contextlib.ExitStack() as stack:
        disk = stack.enter_context(Disk(first.home / "disk", DISK_BYTES))
        first.data_dir = disk.path / "data"
        stack.enter_context(cluster)
        first.start()
        wait_until(f"{first} is the primary", lambda: first.rest.healthy("/primary"))
        for replica in cluster.others(first):
            replica.start()
        create_ledger(cluster.wait_healthy().conninfo())
        wait_until("there is a synchronous standby", cluster.synchronous_standbys)
        yield cluster, disk


def test_full_disk_fails_over_at_once_and_loses_no_commit(cluster_and_disk: tuple[Cluster, Disk]) -> None:
    cluster, disk = cluster_and_disk
    old = cluster.nodes[0]
    replicas = [node.name for node in cluster.others(old)]
    with Writers([Target(node.name, node.conninfo()) for node in cluster.nodes], pacing=Pacing(0.02, 0.1, 0.1)) as writers:
        wait_until(f"{old} acknowledges writes", lambda: writers.acks(old.name))

        def keep_full_until_failover() -> bool:
            disk.fill()
            return bool(writers.acks(*replicas))

        wait_until("another node acknowledges a write", keep_full_until_failover, 30)
    disk.free()
    new = cluster.wait_healthy()
    assert new is not old
    assert not missing_rows(new.conninfo(), writers.acks())
    assert writers.acks(old.name, since=min(ack.at for ack in writers.acks(*replicas))) == []
