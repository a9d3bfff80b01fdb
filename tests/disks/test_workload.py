"""One member, the consumer or the archive stops in a cluster from `pgherd init`, on small volumes under the realistic workload."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from harness.clients import Pacing, Writers, create_ledger, longest_gap, missing_rows
from harness.disks import MemoryDisk
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.node import Node
from harness.paths import save_logs
from harness.processes import chown_to_postgres
from harness.products import Product
from harness.wait import wait_until
from harness.wal import SEGMENT_BYTES, files_for_recovery, free_segments, write_segment, write_wal
from harness.workload import SLOT, Workload, configure_for_workload

# As by default, the volume also has the managed store.
DISK_BYTES = 800 << 20
SEGMENTS_PER_DISK = DISK_BYTES // SEGMENT_BYTES
# What `init` computes for a volume of this size. It runs before the volumes are mounted.
WAL_SIZES = {"max_wal_size": "80MB", "min_wal_size": "80MB"}
# Seconds without a commit. A failover from a full volume is much shorter.
OUTAGE = 10


class SmallCluster(InitCluster):
    def __init__(self, home: Path, pgherd: Product, network: Network) -> None:
        super().__init__(home, pgherd, 3, network)
        self.archive, self.archive_outage = home / "archive", home / "archive-outage"
        self.archive.mkdir()
        chown_to_postgres(self.archive)
        # As PostgreSQL's manual requires, a file is never overwritten, and an identical one is a success.
        file, partial = f"{self.archive}/%f", f"{self.archive}/$$.tmp"
        command = f"test ! -e {self.archive_outage} && if test -e {file}; then cmp %p {file}; else cp %p {partial} && mv {partial} {file}; fi"
        configure_for_workload(self, archive_mode="on", archive_command=command, **WAL_SIZES)
        # A standby that has exceeded its WAL budget catches up from the archive.
        self.dynamic["postgresql"]["recovery_conf"] = {"restore_command": f"test ! -e {self.archive_outage} && cp {file} %p"}
        self.writers = Writers(self.local_targets(), pacing=Pacing(0.1, 0.5, 0.5))

    def wait_for_writes(self, timeout: float = 90) -> Node:
        start = time.monotonic()
        acks = wait_until("a primary accepts writes", lambda: [ack for ack in self.writers.acks(since=start) if ack.sent_at > start], timeout)
        return next(node for node in self.nodes if node.name == acks[-1].target)

    def assert_no_commit_lost(self, primary: Node) -> None:
        acks = self.writers.acks()
        before, after = longest_gap(acks)
        print(f"\nthe longest write gap was {after.at - before.at:.1f} s")
        assert missing_rows(primary.conninfo(), acks) == set()

    def assert_archive_complete(self, primary: Node) -> None:
        write_segment(primary)
        needed = files_for_recovery(primary)

        def is_complete() -> bool:
            missing = sorted(needed - {file.name for file in self.archive.iterdir()})
            assert not missing, f"{len(missing)} of {len(needed)} files are missing: {' '.join(missing)}"
            return True

        wait_until("the archive has no gap", is_complete)


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[SmallCluster]:
    with contextlib.ExitStack() as stack:
        cluster = SmallCluster(scratch_dir, pgherd, stack.enter_context(Network()))
        for node in cluster.nodes:
            disk = stack.enter_context(MemoryDisk(node.home / "disk", DISK_BYTES))
            node.data_dir = disk.path / "data"
            stack.callback(save_logs, disk.path, node.home / "disk-logs")
        stack.enter_context(cluster).start()
        create_ledger(cluster.wait_healthy().conninfo())
        yield cluster


@pytest.fixture
def workload(cluster: SmallCluster) -> Iterator[Workload]:
    """Yields once any member can fail."""
    with Workload(cluster) as workload, cluster.writers:
        cluster.wait_store_healthy()
        wait_until("both standbys are synchronous", lambda: len(cluster.synchronous_standbys()) == 2)
        for standby in cluster.synchronous_standbys():
            wait_until(f"{standby} has a safe copy of the slot", lambda: SLOT in standby.rest.get("/patroni").json()["pgherd"].get("safe_slots", ()))
        cluster.wait_for_writes()
        yield workload


def slot_keeps_up(node: Node, primary: Node) -> bool:
    position = primary.scalar("SELECT pg_current_wal_lsn()")
    return node.scalar(f"SELECT '{position}' - restart_lsn < {DISK_BYTES // 3} FROM pg_replication_slots WHERE slot_name = '{SLOT}'")


@pytest.mark.parametrize("stopped", ["synchronous_standby", "primary", "consumer"])
def test_writes_continue_when_one_part_stops_for_good(cluster: SmallCluster, workload: Workload, stopped: str) -> None:
    lost = {"synchronous_standby": cluster.synchronous_standbys()[:1], "primary": [cluster.wait_healthy()], "consumer": []}[stopped]
    survivors = cluster.others(*lost)
    with cluster.network.isolated(*(node.name for node in lost)):
        for node in lost:
            node.kill()
        if stopped == "consumer":
            workload.stop_consumer()
        primary = cluster.wait_for_writes()

        for _ in range(SEGMENTS_PER_DISK):
            if stopped != "consumer":
                # A batch job holds back the slot, and its copies follow only every `loop_wait`.
                wait_until("the consumer's slot advances", lambda: all(slot_keeps_up(node, primary) for node in survivors))
            write_wal(primary, 1, sparing=survivors)
            assert cluster.wait_for_writes() is primary

        is_lost = primary.scalar(f"SELECT wal_status = 'lost' FROM pg_replication_slots WHERE slot_name = '{SLOT}'")
        assert is_lost is (stopped == "consumer")
        wait_until("the remaining standbys are synchronous", lambda: cluster.synchronous_standbys() == cluster.others(primary, *lost))
        workload.verify()
        cluster.assert_no_commit_lost(primary)


def test_writes_resume_and_the_archive_has_no_gap_when_it_returns(cluster: SmallCluster, workload: Workload) -> None:
    cluster.assert_archive_complete(cluster.wait_healthy())
    cluster.archive_outage.touch()
    never_full = set(cluster.nodes)

    def write_until_the_cluster_is_full() -> bool:
        with contextlib.suppress(psycopg.Error):
            for node in cluster.nodes:
                if cluster.writers.acks(node.name, since=time.monotonic() - 1):
                    write_segment(node)
        never_full.difference_update([node for node in cluster.nodes if free_segments(node) == 0])
        assert not never_full, {node: free_segments(node) for node in never_full}
        return not cluster.writers.acks(since=time.monotonic() - OUTAGE)

    wait_until("every volume has been full, and writes have stopped", write_until_the_cluster_is_full, 240, interval=0.3)
    # At this rate of WAL, the slot may have exceeded its budget.
    workload.stop_consumer()
    cluster.archive_outage.unlink()

    def recovered() -> Node | None:
        primary = cluster.assert_healthy()
        return primary if all(free_segments(node) > SEGMENTS_PER_DISK // 5 for node in cluster.nodes) else None

    start = time.monotonic()
    cluster.wait_for_writes(120)
    print(f"\nwrites resumed after {time.monotonic() - start:.1f} s")
    primary = wait_until("all members have rejoined and have disk space", recovered, 120)
    assert cluster.wait_for_writes() is primary
    workload.verify()
    cluster.assert_no_commit_lost(primary)
    cluster.assert_archive_complete(primary)
