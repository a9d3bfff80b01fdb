"""The WAL and the dirty buffers that a production server has accumulated since its last checkpoint."""

from concurrent.futures import ThreadPoolExecutor

from bench.outage.cluster import OutageCluster
from harness.node import Node
from harness.wait import wait_until

DEFAULT_ROWS = 4_000_000
# An update then writes about 500 bytes of WAL per row, including full-page images.
PAYLOAD_BYTES = 120
CATCH_UP_TIMEOUT_S = 300
# Each page has space for two versions of its rows, so the table does not grow.
CREATE_TABLE = """CREATE TABLE backlog WITH (fillfactor = 50, autovacuum_enabled = off)
    AS SELECT generate_series(1, {rows}) AS id, repeat('0', {size}) AS payload"""


def wait_for_replay(cluster: OutageCluster, primary: Node) -> None:
    position = primary.scalar("SELECT pg_current_wal_flush_lsn()::text")
    caught_up = f"SELECT pg_last_wal_replay_lsn() >= '{position}'"
    wait_until("the standbys catch up", lambda: all(node.scalar(caught_up) for node in cluster.others(primary)), CATCH_UP_TIMEOUT_S, 0.5)


def update_all_rows(primary: Node) -> None:
    # Every byte changes, because PostgreSQL does not log an unchanged prefix or suffix.
    character = "1" if primary.scalar("SELECT left(payload, 1) FROM backlog LIMIT 1") == "0" else "0"
    primary.query(f"UPDATE backlog SET payload = repeat('{character}', {PAYLOAD_BYTES})")


def build_backlog(cluster: OutageCluster, primary: Node, rows: int) -> int:
    """Updates every row after a checkpoint, and returns the bytes of WAL that crash recovery would replay."""
    if not primary.scalar("SELECT to_regclass('backlog')"):
        primary.query(CREATE_TABLE.format(rows=rows, size=PAYLOAD_BYTES))
        # Fills the pages, so that every measured update writes the same amount of WAL.
        update_all_rows(primary)
    primary.query("CHECKPOINT")
    wait_for_replay(cluster, primary)
    # Without a restartpoint, the standbys would keep the WAL of all earlier updates.
    with ThreadPoolExecutor() as pool:
        list(pool.map(lambda node: node.query("CHECKPOINT"), cluster.others(primary)))
    update_all_rows(primary)
    wait_for_replay(cluster, primary)
    return int(primary.scalar("SELECT pg_current_wal_lsn() - redo_lsn FROM pg_control_checkpoint()"))
