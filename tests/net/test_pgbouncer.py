"""PgBouncer after the primary loses power, which closes none of its connections."""

import re
import time
from pathlib import Path

import psycopg
import pytest

from harness.clients import Pacing, Target, Writers, create_ledger
from harness.config import Config
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.poolers import pgbouncer_sample
from harness.processes import spawn, unprivileged
from harness.products import Product
from harness.wait import wait_until

from .support import DYNAMIC, wait_for_new_leader

POOL_SIZE, CLIENTS = 20, 30
CONSOLE = "port=6432 user=pgherd password=console"
# The pool limits the throughput, rather than the CPU.
SLOW_INSERT = "INSERT INTO ledger (id) SELECT $1::bigint FROM pg_sleep(0.1)"
BASELINE_COMMITS = 600
# Throughput is measured over this many seconds.
WINDOW = 0.5
RECOVERY_LIMIT = 3


class PooledCluster(NetworkCluster):
    databases: Config

    def node_config(self, node: Node) -> Config:
        section = {"poolers": [f"host=127.0.0.1 {CONSOLE}"], "databases": self.databases, "databases_file": str(node.home / "databases.ini")}
        return super().node_config(node) | {"pgbouncer": section}


def start_pgbouncer(node: Node, keepalives: bool):
    """Runs the sample configuration, with its files in the node's directory."""
    text = pgbouncer_sample(node)
    if not keepalives:
        text, removed = re.subn(r"^tcp_.*", "", text, flags=re.MULTILINE)
        assert removed
    (node.home / "pgbouncer.ini").write_text(text)
    secret = node.scalar("SELECT rolpassword FROM pg_authid WHERE rolname = 'postgres'")
    (node.home / "userlist.txt").write_text(f'"postgres" "{secret}"\n"pgherd" "console"\n')
    wait_until("the databases file is written", (node.home / "databases.ini").exists)
    return spawn(node.host.command(unprivileged(["/usr/sbin/pgbouncer", node.home / "pgbouncer.ini"])), node.home / "pgbouncer-output.log")


def is_saturated(node: Node) -> bool:
    conninfo = f"host={node.address} dbname=pgbouncer {CONSOLE}"
    with psycopg.connect(conninfo, autocommit=True, cursor_factory=psycopg.ClientCursor, row_factory=psycopg.rows.dict_row) as console:
        return any(pool["sv_active"] == POOL_SIZE and pool["cl_waiting"] > 0 for pool in console.execute("SHOW POOLS"))


# Without keepalives, only pgherd can close the connections.
@pytest.mark.parametrize(("database", "keepalives"), [("postgres", False), ("*", False), ("postgres", True)], ids=["named", "wildcard", "sample"])
def test_throughput_recovers_after_a_power_loss(scratch_dir: Path, pgherd: Product, database: str, keepalives: bool) -> None:
    with Network() as network:
        cluster = PooledCluster(scratch_dir, [pgherd] * 3, DYNAMIC, network)
        cluster.databases = {database: database}
        with cluster:
            cluster.start()
            old = cluster.wait_healthy()
            create_ledger(old.conninfo())
            node = cluster.others(old)[0]
            pgbouncer = start_pgbouncer(node, keepalives)
            try:
                measure_recovery(cluster, old, node)
            finally:
                pgbouncer.kill()
                pgbouncer.wait()


def measure_recovery(cluster: NetworkCluster, old: Node, node: Node) -> None:
    # The clients never give up on a query, so they do not free the pool themselves.
    targets = [Target("pgbouncer", node.conninfo(port=6432))] * CLIENTS
    with Writers(targets, pacing=Pacing(after_success=0), skip_standby=False, timeout=600, statement=SLOW_INSERT) as writers:
        wait_until("the pool is saturated", lambda: is_saturated(node))
        start = time.monotonic()
        wait_until("the baseline is complete", lambda: len(writers.acks(since=start)) >= BASELINE_COMMITS)
        baseline = len(writers.acks(since=start)) / (time.monotonic() - start)

        cluster.network.disconnect(old.name)
        old.kill()
        assert is_saturated(node)
        # The last poll that found no promoted server began at this time, so the result is an upper bound.
        promoted_after = time.monotonic()

        def is_promoted() -> bool:
            nonlocal promoted_after
            polled_at = time.monotonic()
            if not all(session.execute("SELECT pg_is_in_recovery()").fetchone() == (True,) for session in standbys):
                return True
            promoted_after = polled_at
            return False

        standbys = [standby.connect() for standby in cluster.others(old)]
        wait_until("a standby is promoted", is_promoted, interval=0.02, ignore=())
        for session in standbys:
            session.close()

        def recovered_at() -> float | None:
            times = sorted(ack.at for ack in writers.acks(since=promoted_after))
            needed = round(baseline * WINDOW / 2)
            return next((last for first, last in zip(times, times[needed:], strict=False) if last - first <= WINDOW), None)

        took = wait_until("half of the throughput is back", recovered_at, timeout=30) - promoted_after
        print(f"\nbaseline {baseline:.0f} commits/s; half of it {took:.2f} s after the promotion of {wait_for_new_leader(cluster, old)}")
        assert took <= RECOVERY_LIMIT
        wait_until("every client commits again", lambda: all(writer.acks_since(promoted_after) for writer in writers.writers))
