"""Frozen and full disks on the primary.

The cluster fails over only if it has to, and the old primary rejoins automatically.
"""

import contextlib
import math
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from harness.clients import Ack, Pacing, Target, Writers, create_ledger
from harness.cluster import Cluster
from harness.config import Config
from harness.disks import Disk
from harness.node import Node
from harness.paths import save_logs
from harness.processes import unprivileged
from harness.products import Product
from harness.wait import wait_until

pytestmark = pytest.mark.scenario

DISK_BYTES = 600 << 20
TTL, LOOP_WAIT, STALL_TIMEOUT = 15, 3, 10
# The time to notice the expired lease and to elect a leader.
ELECTION_TIME = 2
DYNAMIC = {"ttl": TTL, "loop_wait": LOOP_WAIT, "retry_timeout": 3, "disk_stall_timeout": STALL_TIMEOUT, "postgresql": {"use_pg_rewind": True}}


class DiskCluster(Cluster):
    """Each node has its data directory and its state directory on its own disk."""

    disks: dict[Node, Disk]

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["postgresql"]["parameters"] |= {"max_wal_size": "128MB", "min_wal_size": "32MB", "wal_keep_size": "64MB"}
        return config


@pytest.fixture(scope="module")
def cluster(module_dir: Path, pgherd: Product) -> Iterator[DiskCluster]:
    cluster = DiskCluster(module_dir, [pgherd] * 3, DYNAMIC)
    with contextlib.ExitStack() as stack:
        cluster.disks = {node: stack.enter_context(Disk(node.home / "disk", DISK_BYTES)) for node in cluster.nodes}
        for node, disk in cluster.disks.items():
            node.data_dir = disk.path / "data"
            # PostgreSQL's log is on the disk, and must outlive it.
            stack.callback(save_logs, disk.path, node.home / "disk-logs")
        stack.enter_context(cluster).start()
        create_ledger(cluster.wait_healthy().conninfo())
        yield cluster


@pytest.fixture
def primary(cluster: DiskCluster) -> Node:
    """The primary at the start of the test."""
    return cluster.wait_healthy()


@pytest.fixture(autouse=True)
def writers(cluster: DiskCluster, primary: Node) -> Iterator[Writers]:
    """They have no deadline, so that a write that a frozen disk delays is still recorded."""
    targets = [Target(node.name, node.conninfo()) for node in cluster.nodes]
    statement = "INSERT INTO ledger VALUES ($1, repeat('x', 1000))"
    with Writers(targets, pacing=Pacing(0.02, 0.1, 0.1), timeout=math.inf, statement=statement) as writers:
        wait_for_writes(writers, primary)
        yield writers


def wait_for_writes(writers: Writers, node: Node) -> None:
    start = time.monotonic()
    wait_until(f"{node} acknowledges a write", lambda: writers.acks(node.name, since=start))


def acks_elsewhere(writers: Writers, node: Node) -> list[Ack]:
    return [ack for ack in writers.acks() if ack.target != node.name]


def wait_for_warning(cluster: Cluster, node: Node, event_type: str, earlier_events: int, timeout: float = 90) -> Config:
    """Returns the data of the next event of a type, once `pgherd list` shows its text."""
    event = wait_until(f"a {event_type} event", lambda: node.events(event_type)[earlier_events:], timeout)[0]
    wait_until("pgherd list shows the warning", lambda: is_listed(cluster, event), timeout)
    return event


def is_listed(cluster: Cluster, event: Config) -> bool:
    result = cluster.cli("list")
    assert result.returncode == 0, result.stderr
    # The end of the text has figures that change.
    return event["text"][:30] in result.stdout + result.stderr


def assert_fails_over_while_full(cluster: DiskCluster, writers: Writers, old: Node, start: float, fill: Callable[[Disk], None] = Disk.fill) -> None:
    """Any space that PostgreSQL frees is taken at once, so even the shutdown checkpoint fails."""

    def keep_full_until_failover() -> list[Ack]:
        fill(cluster.disks[old])
        return acks_elsewhere(writers, old)

    first = wait_until("another node acknowledges a write", keep_full_until_failover)[0]
    cluster.disks[old].free()
    print(f"\nfirst write on {first.target} after {first.at - start:.1f} s")
    assert cluster.wait_healthy() is not old
    assert writers.acks(old.name, since=first.at) == []
    assert first.at - start <= STALL_TIMEOUT + TTL


def test_almost_full_disk_raises_a_warning(cluster: DiskCluster, primary: Node) -> None:
    earlier_events = len(primary.events("disk.trouble"))
    cluster.disks[primary].fill(percent_free=7)
    warning = wait_for_warning(cluster, primary, "disk.trouble", earlier_events, timeout=30)
    assert warning["trouble"] == "short"
    cluster.disks[primary].free()
    wait_until("the warning ends", lambda: primary.events("disk.trouble")[-1]["trouble"] is None and not is_listed(cluster, warning), 30)
    assert cluster.wait_healthy() is primary


def test_few_free_inodes_raise_a_warning(cluster: DiskCluster, primary: Node) -> None:
    earlier_events = len(primary.events("disk.trouble"))
    cluster.disks[primary].use_inodes(leave_free=500)
    warning = wait_for_warning(cluster, primary, "disk.trouble", earlier_events, timeout=30)
    assert warning["trouble"] == "short"
    assert "inodes" in warning["text"]
    wait_until("the metric shows the free inodes", lambda: 400 < primary.rest.metric("pgherd_disk_free_inodes") < 600)
    doctor = subprocess.run(unprivileged([*primary.product.cli, "doctor", primary.config_file]), check=False, capture_output=True, text=True)
    assert "inodes are free" in doctor.stdout + doctor.stderr
    cluster.disks[primary].free()
    wait_until("the warning ends", lambda: primary.events("disk.trouble")[-1]["trouble"] is None, 30)
    assert cluster.wait_healthy() is primary


def test_failover_when_no_inode_is_free(cluster: DiskCluster, writers: Writers, primary: Node) -> None:
    cluster.disks[primary].use_inodes()
    assert_fails_over_while_full(cluster, writers, primary, time.monotonic(), Disk.use_inodes)


def test_failover_when_the_disk_is_full(cluster: DiskCluster, writers: Writers, primary: Node) -> None:
    assert_fails_over_while_full(cluster, writers, primary, time.monotonic())


def test_failover_when_the_disk_is_full_at_a_checkpoint(cluster: DiskCluster, writers: Writers, primary: Node) -> None:
    """The postmaster survives, and restarts crash recovery in a loop."""
    start = time.monotonic()
    with primary.connect() as connection:

        def checkpoint_crashes() -> bool:
            cluster.disks[primary].fill()
            with contextlib.suppress(psycopg.Error):
                connection.execute("CHECKPOINT")
            return connection.closed

        wait_until("PostgreSQL crashes at a checkpoint", checkpoint_crashes)
    assert_fails_over_while_full(cluster, writers, primary, start)


@pytest.mark.parametrize("level", ["on", "local"])
def test_a_full_disk_skips_the_timeout_only_if_all_commits_wait(cluster: DiskCluster, writers: Writers, primary: Node, level: str) -> None:
    with primary.connect() as connection:
        connection.execute(f"ALTER DATABASE template1 SET synchronous_commit = {level}".encode())
    primary.rest.request("PATCH", "/config", {"synchronous_mode": True}).expect(200)
    try:
        wait_until("a standby is synchronous", cluster.synchronous_standbys)
        primary.wait_for_lease_renewals(2)
        start = time.monotonic()
        assert_fails_over_while_full(cluster, writers, primary, start)
        assert (acks_elsewhere(writers, primary)[0].at - start >= STALL_TIMEOUT) == (level == "local")
    finally:
        cluster.disks[primary].free()
        cluster.wait_healthy().rest.request("PATCH", "/config", {"synchronous_mode": None}).expect(200)


def test_failover_when_the_disk_is_frozen(cluster: DiskCluster, writers: Writers, primary: Node) -> None:
    start = time.monotonic()
    with cluster.disks[primary].frozen():
        first = wait_until("another node acknowledges a write", lambda: acks_elsewhere(writers, primary), STALL_TIMEOUT + TTL + 30)[0]
        wait_until("the new primary keeps acknowledging writes", lambda: len(acks_elsewhere(writers, primary)) >= 250)
    print(f"\nfirst write on {first.target} after {first.at - start:.1f} s")
    assert cluster.wait_healthy() is not primary
    assert writers.acks(primary.name, since=first.at) == []
    assert first.at - start <= STALL_TIMEOUT + TTL + ELECTION_TIME


@pytest.mark.parametrize("seconds", [STALL_TIMEOUT - 3, STALL_TIMEOUT + TTL // 3], ids=["below_stall_timeout", "below_lease_expiry"])
def test_no_failover_when_the_disk_is_frozen_briefly(cluster: DiskCluster, writers: Writers, primary: Node, seconds: int) -> None:
    with cluster.disks[primary].frozen():
        time.sleep(seconds)
    wait_for_writes(writers, primary)
    # These renewals outlast the lease that the primary had during the fault.
    primary.wait_for_lease_renewals(TTL // LOOP_WAIT)
    assert cluster.wait_healthy() is primary
    assert acks_elsewhere(writers, primary) == []


def test_primary_with_a_frozen_disk_stays_without_a_candidate(cluster: DiskCluster, writers: Writers, primary: Node) -> None:
    for replica in cluster.others(primary):
        assert replica.terminate() == 0
    with cluster.disks[primary].frozen():
        time.sleep(STALL_TIMEOUT + TTL + 5)
        assert primary.rest.get("/primary").status == 200
    wait_for_writes(writers, primary)
    cluster.start()
    assert cluster.wait_healthy() is primary


def test_frozen_tablespace_raises_a_warning(cluster: DiskCluster, primary: Node) -> None:
    """Runs last: the replicas stay stopped, because they would share the tablespace directory."""
    for replica in cluster.others(primary):
        assert replica.terminate() == 0
    earlier_events = len(primary.events("disk.write_stuck"))
    with Disk(primary.home / "tablespace", DISK_BYTES) as disk, ThreadPoolExecutor() as background:
        primary.query(f"CREATE TABLESPACE external LOCATION '{disk.path}'")
        primary.query("CREATE TABLE external_rows TABLESPACE external AS SELECT 1")
        with disk.frozen():
            checkpoint = background.submit(primary.query, "CHECKPOINT")
            warning = wait_for_warning(cluster, primary, "disk.write_stuck", earlier_events)
            # PostgreSQL's name for the backend type.
            assert "checkpointer" in warning["text"]
        checkpoint.result()
        wait_until("the warning ends", lambda: not is_listed(cluster, warning))
        assert [event["text"] for event in primary.events("disk.write_stuck")[earlier_events:]] == [warning["text"], None]
        # The shutdown checkpoint needs the tablespace.
        assert primary.terminate() == 0
