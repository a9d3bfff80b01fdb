"""A server that runs, but has arbitrarily old data or refuses writes."""

import psycopg
import pytest

from harness.cluster import Cluster
from harness.wait import wait_until

from .cluster import SHORT_TTL

pytestmark = pytest.mark.smoke


def test_a_standby_whose_wal_is_gone_fails_the_replica_check(scratch_dir, pgherd) -> None:
    dynamic = SHORT_TTL | {"postgresql": {"use_slots": False, "parameters": {"wal_keep_size": "16MB"}}}
    with Cluster(scratch_dir, [pgherd] * 3, dynamic) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        stale, current = cluster.others(primary)
        stale.terminate()
        for number in range(4):
            position = primary.scalar(f"SELECT pg_switch_wal() FROM pg_create_restore_point('{number}')")
            wait_until("the other standby keeps up", lambda: current.scalar(f"SELECT pg_last_wal_replay_lsn() >= '{position}'"))
            primary.query("CHECKPOINT")
        stale.start()
        wait_until("the check fails although PostgreSQL runs", lambda: stale.rest.healthy("/health") and not stale.rest.healthy("/replica"))

        cluster.cli("pause", "--wait").check_returncode()
        primary.kill()
        wait_until("the leader lock expires", lambda: cluster.key("leader") is None)
        assert current.rest.healthy("/replica")
        assert not stale.rest.healthy("/replica")


def test_a_wraparound_is_reported_with_the_slot_that_causes_it(scratch_dir, pgherd) -> None:
    with Cluster(scratch_dir, [pgherd], SHORT_TTL | {"postgresql": {"parameters": {"wal_level": "logical"}}}) as cluster:
        cluster.start()
        node = cluster.wait_healthy()
        node.query("SELECT pg_create_logical_replication_slot('forgotten', 'pgoutput')")
        for next_id, problem in ((0x50000000, "vacuum is not keeping up"), (0x7FF00000, "PostgreSQL refuses writes")):
            node.terminate()
            node.run_postgres_tool("pg_resetwal", "-x", str(next_id))
            # Only a primary can start on the WAL of pg_resetwal.
            node.run_postgres_tool("pg_ctl", "start")
            node.run_postgres_tool("pg_ctl", "stop")
            node.start()
            wait_until(problem, lambda: problem in cluster.cli("status").stdout)
            status = cluster.cli("status")
            assert "the replication slot forgotten holds back vacuum" in status.stdout
        assert status.returncode == 2
        assert "Healthy: yes" not in " ".join(status.stdout.split())
        with pytest.raises(psycopg.errors.ProgramLimitExceeded):
            node.query("CREATE TABLE refused ()")
