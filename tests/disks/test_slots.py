"""A consumer, a member or the archive stops, and WAL accumulates on small volumes."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from harness.clients import Pacing, Target, Writers, create_ledger, missing_rows
from harness.cluster import Cluster
from harness.config import Config
from harness.disks import MemoryDisk
from harness.node import Node
from harness.paths import save_logs
from harness.products import Product
from harness.wait import wait_until
from harness.wal import SEGMENT_BYTES, free_segments, write_segment, write_wal

DISK_BYTES = 600 << 20
SEGMENTS_PER_DISK = DISK_BYTES // SEGMENT_BYTES
PARAMETERS = {"max_wal_size": "64MB", "min_wal_size": "32MB", "wal_keep_size": "32MB", "wal_level": "logical"}
DYNAMIC = {"ttl": 20, "loop_wait": 2, "retry_timeout": 5, "synchronous_mode": True, "failover_consumer_slots": True}
CDC = {"cdc": {"type": "logical", "database": "postgres", "plugin": "test_decoding"}}


@contextlib.contextmanager
def small_cluster(home: Path, pgherd: Product, parameters: Config | None = None, **dynamic: object) -> Iterator[tuple[Cluster, Writers]]:
    """Three members under writes. At the end, the primary must accept writes and have every commit."""
    postgresql = {"use_pg_rewind": True, "parameters": PARAMETERS | (parameters or {})}
    cluster = Cluster(home, [pgherd] * 3, DYNAMIC | dynamic | {"postgresql": postgresql})
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            disk = stack.enter_context(MemoryDisk(node.home / "disk", DISK_BYTES))
            node.data_dir = disk.path / "data"
            stack.callback(save_logs, disk.path, node.home / "disk-logs")
        stack.enter_context(cluster).start()
        create_ledger(cluster.wait_healthy().conninfo())
        wait_until("there is a synchronous standby", cluster.synchronous_standbys)
        with Writers([Target(node.name, node.conninfo()) for node in cluster.nodes], pacing=Pacing(0.1, 0.5, 0.5)) as writers:
            yield cluster, writers
            primary = wait_for_writes(cluster, writers)
        assert not missing_rows(primary.conninfo(), writers.acks())


def wait_for_writes(cluster: Cluster, writers: Writers) -> Node:
    start = time.monotonic()
    acks = wait_until("a write is acknowledged", lambda: writers.acks(since=start), 120)
    return next(node for node in cluster.nodes if node.name == acks[-1].target)


def fill_until_a_promotion_fails(cluster: Cluster) -> None:
    def write() -> bool:
        with contextlib.suppress(psycopg.Error):
            if leader := cluster.leader():
                write_segment(leader)
        return any("during promotion" in event["why"] for node in cluster.nodes for event in node.events("operation.failed"))

    wait_until("a promotion fails on a full volume", write, 240, interval=0.3)


def add_stopped_consumer(cluster: Cluster) -> Node:
    cluster.nodes[0].rest.request("PATCH", "/config", {"slots": CDC}).expect(200)
    wait_until("every member has the slot", lambda: all(wal_status(node, "cdc") for node in cluster.nodes), 120)
    return cluster.wait_healthy()


def wal_status(node: Node, slot: str) -> str | None:
    return node.scalar(f"SELECT (SELECT wal_status FROM pg_replication_slots WHERE slot_name = '{slot}')")


def notes(node: Node, slot: str) -> dict[str, str]:
    return node.rest.get("/patroni").json()["pgherd"]["slots"][slot].get("notes", {})


def is_critical(node: Node) -> bool:
    return any("slot_invalidated" in name and "critical" in name for name in node.rest.metrics())


@pytest.mark.smoke
def test_a_stopped_consumer_loses_its_slot_and_writes_continue(scratch_dir: Path, pgherd: Product) -> None:
    with small_cluster(scratch_dir, pgherd, invalidate_lagging_slots=True) as (cluster, _):
        primary = add_stopped_consumer(cluster)
        write_wal(primary, SEGMENTS_PER_DISK // 3, sparing=cluster.nodes)
        wait_until("the warning has the time left", lambda: "will lose its WAL within" in notes(primary, "cdc").get("holds-wal", ""))
        assert wal_status(primary, "cdc") != "lost"

        write_wal(primary, SEGMENTS_PER_DISK, sparing=cluster.nodes)
        wait_until("the invalidated slot is a critical condition", lambda: is_critical(primary))
        wait_until("the limit is removed again", lambda: primary.scalar("SHOW max_slot_wal_keep_size") == "-1")
        assert cluster.wait_healthy() is primary

        primary.query("SELECT pg_drop_replication_slot('cdc')")
        wait_until("the condition ends", lambda: not is_critical(primary))


def test_without_the_setting_only_the_copies_yield(scratch_dir: Path, pgherd: Product) -> None:
    with small_cluster(scratch_dir, pgherd) as (cluster, writers):
        old = add_stopped_consumer(cluster)
        standbys = cluster.others(old)
        while free_segments(old) >= 3:
            write_wal(old, 1, sparing=standbys)
        wait_until("the standbys have released WAL", lambda: all(free_segments(node) >= 5 for node in standbys))
        wait_until("the warning has the time left", lambda: "will be full within" in notes(old, "cdc").get("holds-wal", ""))
        assert wal_status(old, "cdc") != "lost"

        def write_until_failover() -> Node | None:
            with contextlib.suppress(psycopg.Error):
                write_segment(old)
            return next((node for node in standbys if writers.acks(node.name)), None)

        new = wait_until("a standby takes over", write_until_failover, 120)
        wait_until("the loss of the slot is reported", lambda: {"lost", "unsafe"} & notes(new, "cdc").keys())


@pytest.mark.parametrize("has_user_slot", [False, True], ids=["alone", "beside_a_user_slot"])
def test_the_slot_of_a_stopped_member_yields(scratch_dir: Path, pgherd: Product, has_user_slot: bool) -> None:
    with small_cluster(scratch_dir, pgherd) as (cluster, _):
        primary = cluster.wait_healthy()
        stopped = cluster.synchronous_standbys()[0]
        if has_user_slot:
            primary.query("SELECT pg_create_physical_replication_slot('theirs')")
        stopped.kill()
        write_wal(primary, SEGMENTS_PER_DISK + 5, sparing=cluster.others(stopped))
        assert cluster.leader() is primary
        assert (stopped.name, "over-budget") in [(event["slot"], event["note"]) for event in primary.events("slot.noted")]
        assert not is_critical(primary)


def test_a_full_cluster_resumes_once_the_slot_is_dropped(scratch_dir: Path, pgherd: Product) -> None:
    """The user's own `max_slot_wal_keep_size` replaces the budget, even if it is unlimited."""
    with small_cluster(scratch_dir, pgherd, {"max_slot_wal_keep_size": -1}, invalidate_lagging_slots=True) as (cluster, writers):
        # A rewind would remove the slot.
        cluster.nodes[0].rest.request("PATCH", "/config", {"postgresql": {"use_pg_rewind": False}}).expect(200)
        for node in cluster.nodes:
            node.query("SELECT pg_create_physical_replication_slot('theirs', true)")

        fill_until_a_promotion_fails(cluster)
        start = time.monotonic()

        def drop_until_writes_resume() -> bool:
            for node in cluster.nodes:
                with contextlib.suppress(psycopg.Error):
                    node.query("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = 'theirs'")
            return any(free_segments(node) > SEGMENTS_PER_DISK // 2 and writers.acks(node.name, since=start) for node in cluster.nodes)

        wait_until("a member has freed its volume and accepts writes", drop_until_writes_resume, 90, interval=1)
        print(f"\nwrites resumed after {time.monotonic() - start:.1f} s")
        cluster.nodes[0].rest.request("PATCH", "/config", {"postgresql": {"use_pg_rewind": True}}).expect(200)
        cluster.wait_healthy()


def test_a_full_primary_resumes_once_the_archive_returns(scratch_dir: Path, pgherd: Product) -> None:
    available = scratch_dir / "archive-available"
    with small_cluster(scratch_dir, pgherd, {"archive_mode": "on", "archive_command": f"test -e {available}"}) as (cluster, writers):
        primary = cluster.wait_healthy()
        for standby in cluster.others(primary):
            standby.terminate()

        def write_until_a_start_fails() -> bool:
            with contextlib.suppress(psycopg.Error):
                write_segment(primary)
            return free_segments(primary) == 0 and bool(primary.events("operation.failed"))

        wait_until("the volume stays full", write_until_a_start_fails, 240)
        available.touch()
        wait_until("the primary has freed its volume", lambda: free_segments(primary) > SEGMENTS_PER_DISK // 4, 120)
        assert wait_for_writes(cluster, writers) is primary
