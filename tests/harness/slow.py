"""The slow profile, which emulates a large database without the data. Requires root.

Each part works for pgherd and for Patroni, and affects only the given cluster:

    with shaped_links(cluster), slow_disk(primary, 2 * MB):
        ...
"""

import contextlib
import os
import subprocess
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager
from pathlib import Path

from harness.clients import Session, query_value
from harness.cluster import Cluster
from harness.disks import Disk
from harness.io_limit import IoLimit
from harness.network import HUB
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.paths import save_logs
from harness.wait import wait_until

MB = 10**6
LINK_MBIT = 100
# Fits into the default `shared_buffers`.
DIRTY_BYTES = 100 * MB
DISK_BYTES = 2 << 30
STATEMENT_TIMEOUT_S = 300
TABLESPACE = "separate"

_PAGE_BYTES = 8192
_PROCESS_POLL_INTERVAL_S = 0.2
_TABLES_PER_TRANSACTION = 500


@contextlib.contextmanager
def own_disks(cluster: Cluster, size_bytes: int = DISK_BYTES) -> Iterator[None]:
    """Puts each data directory on a loop device, which an I/O limit needs. Enter it before the cluster."""
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            disk = stack.enter_context(Disk(node.home / "disk", size_bytes))
            node.data_dir = disk.path / "data"
            # PostgreSQL's log is on the disk, and must outlive it.
            stack.callback(save_logs, disk.path, node.home / "disk-logs")
        yield


def create_tablespace(primary: Node, disk: Disk) -> None:
    """TABLESPACE is on `disk` on this node, and in the data directory on the others. The disk must be older than the server."""
    with Session(primary.conninfo(connect_timeout=10)) as session:
        session.query("SET allow_in_place_tablespaces = on")
        session.query(f"CREATE TABLESPACE {TABLESPACE} LOCATION ''")
    (directory,) = (primary.data_dir / "pg_tblspc").iterdir()
    subprocess.run(["mv", directory, disk.path], check=True)
    directory.symlink_to(disk.path / directory.name)


@contextlib.contextmanager
def busy_disk(node: Node) -> Iterator[None]:
    """Another process writes 16 MB/s to the disk of the data directory."""
    stopping = threading.Event()

    def write() -> None:
        with (node.data_dir.parent / "other-writes").open("wb") as file:
            while not stopping.wait(0.25):
                os.pwrite(file.fileno(), bytes(4 * MB), 0)
                os.fsync(file.fileno())

    thread = threading.Thread(target=write, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()


@contextlib.contextmanager
def shaped_links(cluster: NetworkCluster, mbit: int = LINK_MBIT) -> Iterator[None]:
    """Limits the rate at which each machine sends. The standbys of a primary share its bandwidth."""

    def qdisc(node: Node, action: str, *options: str) -> None:
        subprocess.run(node.host.command(["tc", "qdisc", action, "dev", "eth0", "root", *options]), check=True)

    with contextlib.ExitStack() as repairs:
        for node in cluster.machines:
            qdisc(node, "add", "tbf", "rate", f"{mbit}mbit", "burst", "256kb", "latency", "50ms")
            repairs.callback(qdisc, node, "del")
        yield


@contextlib.contextmanager
def slow_downlinks(cluster: NetworkCluster, nodes: Sequence[Node], mbit: int) -> Iterator[None]:
    """Limits the rate at which each of these machines receives. The other receivers of the same sender are not affected."""

    def qdisc(node: Node, action: str, *options: str) -> None:
        subprocess.run(cluster.network.command(HUB, ["tc", "qdisc", action, "dev", node.name, "root", *options]), check=True)

    with contextlib.ExitStack() as repairs:
        for node in nodes:
            qdisc(node, "add", "tbf", "rate", f"{mbit}mbit", "burst", "32kb", "latency", "50ms")
            repairs.callback(qdisc, node, "del")
        yield


def slow_disk(node: Node, bytes_per_second: int, except_checkpointer: bool = False) -> AbstractContextManager[None]:
    """All PostgreSQL processes of a node share this write rate. Commits queue behind a checkpoint's writes.

    A process can have only one limit, so combining this with `slow_checkpointer` needs `except_checkpointer`.
    """

    def postmaster_first() -> list[int]:
        return sorted(pid for pid in node.postgres_pids() if not (except_checkpointer and _is_checkpointer(pid)))

    return _limited(node, postmaster_first, bytes_per_second)


def limited_operations(node: Node, operations_per_second: int) -> AbstractContextManager[None]:
    """All PostgreSQL processes of a node share this number of reads, and this number of writes."""
    return _limited(node, lambda: sorted(node.postgres_pids()), operations_per_second=operations_per_second)


def slow_checkpointer(node: Node, bytes_per_second: int) -> AbstractContextManager[None]:
    """Limits only the checkpointer, so commits stay fast, as they do beside a checkpoint of many gigabytes."""

    def checkpointer() -> list[int]:
        return [pid for pid in node.postgres_pids() if _is_checkpointer(pid)]

    return _limited(node, checkpointer, bytes_per_second)


def _is_checkpointer(pid: int) -> bool:
    return b"checkpointer" in _title(pid)


def _title(pid: int) -> bytes:
    """Empty if the process has exited."""
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return b""


@contextlib.contextmanager
def _limited(node: Node, find: Callable[[], list[int]], bytes_per_second: int | None = None, operations_per_second: int | None = None) -> Iterator[None]:
    """The limit survives restarts: `find` is called again when the first of its processes has exited."""
    stopping = threading.Event()

    def follow_restarts(pids: list[int]) -> None:
        while not stopping.wait(_PROCESS_POLL_INTERVAL_S):
            if not pids or not _title(pids[0]):
                limit.add(pids := find())

    assert node.data_dir.parent.is_mount(), f"the data directory of {node} is not on its own disk; use own_disks()"
    with IoLimit(node.data_dir.parent, bytes_per_second, operations_per_second) as limit:
        limit.add(initial := find())
        thread = threading.Thread(target=follow_restarts, args=(initial,), daemon=True)
        thread.start()
        try:
            yield
        finally:
            stopping.set()
            thread.join()


def create_ballast(primary: Node, size_bytes: int = DIRTY_BYTES) -> None:
    """Creates a table with one row per page, so that `dirty_ballast` dirties many buffers with little WAL."""
    with Session(primary.conninfo(connect_timeout=10)) as session:
        for statement in (
            "CREATE TABLE ballast (version int, padding char(400)) WITH (fillfactor = 10, autovacuum_enabled = off)",
            f"INSERT INTO ballast SELECT 0, '' FROM generate_series(1, {size_bytes // _PAGE_BYTES})",
            "CHECKPOINT",
        ):
            session.query(statement, timeout=STATEMENT_TIMEOUT_S)


def dirty_ballast(session: Session) -> None:
    session.query("UPDATE ballast SET version = version + 1", timeout=STATEMENT_TIMEOUT_S)


def write_ballast_synchronously(node: Node) -> None:
    """Makes a limited checkpointer write the ballast page by page, as a full device queue would.

    A cgroup queues any number of writes, so the checkpointer would otherwise submit all of them at
    once, and spend the whole checkpoint in one `fsync`.
    """
    path = query_value(node.conninfo(connect_timeout=10), "SELECT pg_relation_filepath('ballast')")
    subprocess.run(["chattr", "+S", node.data_dir / path], check=True)


def fill_buffers(cluster: Cluster, primary: Node) -> None:
    """Leaves DIRTY_BYTES of dirty buffers on the primary, and standbys that have replayed everything."""
    create_ballast(primary)
    with Session(primary.conninfo(connect_timeout=10)) as session:
        dirty_ballast(session)
        # Near the end of a segment, a checkpoint would also write the 16 MB of the next one.
        session.query("SELECT pg_switch_wal()", timeout=STATEMENT_TIMEOUT_S)
    wait_for_replay(cluster, primary)


def wait_for_replay(cluster: Cluster, primary: Node) -> None:
    position = query_value(primary.conninfo(connect_timeout=10), "SELECT pg_current_wal_flush_lsn()::text")
    for standby in cluster.others(primary):
        replayed = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
        wait_until(f"{standby} replays up to {position}", lambda: query_value(standby.conninfo(), replayed), interval=0.5)


@contextlib.contextmanager
def long_checkpoint(cluster: Cluster, primary: Node, seconds: float) -> Iterator[None]:
    """The primary's next checkpoint takes this long. Later ones have little to write."""
    fill_buffers(cluster, primary)
    write_ballast_synchronously(primary)
    with slow_checkpointer(primary, round(DIRTY_BYTES / seconds)):
        yield


def configure_slow_archiving(cluster: Cluster, seconds_per_segment: float) -> None:
    """Call it before entering the cluster. The segments are discarded."""
    section = cluster.dynamic.get("postgresql", {})
    parameters = section.get("parameters", {}) | {"archive_mode": "on", "archive_command": f"sleep {seconds_per_segment:g}"}
    cluster.dynamic["postgresql"] = section | {"parameters": parameters}


def create_many_files(primary: Node, count: int) -> None:
    """Creates empty tables, each of which is a file that clones, rewinds and crash recovery must process."""
    with Session(primary.conninfo(connect_timeout=10)) as session:
        session.query("CREATE SCHEMA many_files", timeout=STATEMENT_TIMEOUT_S)
        # Each table holds a lock until the commit.
        for first in range(0, count, _TABLES_PER_TRANSACTION):
            last = min(first + _TABLES_PER_TRANSACTION, count) - 1
            loop = f"FOR number IN {first}..{last} LOOP EXECUTE format('CREATE TABLE many_files.t%s ()', number); END LOOP"
            session.query(f"DO $$ BEGIN {loop}; END $$", timeout=STATEMENT_TIMEOUT_S)
