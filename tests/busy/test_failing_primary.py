"""The leader's agent is healthy, but its PostgreSQL hangs, rejects connections or keeps crashing."""

import contextlib
import re
from pathlib import Path

import psycopg
import pytest

from harness.clients import query
from harness.node import Node
from harness.processes import freeze_all
from harness.wait import wait_until

from .cluster import OUTAGE_TIMEOUT, SHORT_TTL, crash_backend
from .sessions import session
from .variants import variants

LAG_BYTES = 50 * 2**20
CRASHES = 10


def shared_memory_files(node: Node) -> set[Path]:
    """Only this server's files. The segment of the statistics is mapped by backends, but not by the postmaster."""
    with session(node) as backend:
        maps = "".join(Path(f"/proc/{pid}/maps").read_text() for pid in (node.postmaster_pid(), backend))
    return set(map(Path, re.findall(r" (/dev/shm/PostgreSQL\.\d+)$", maps, re.MULTILINE)))


@variants()
def test_a_hung_primary_yields_to_a_synchronous_standby_that_lags(cluster) -> None:
    # In strict mode, the blocked replication alone would cause a failover.
    primary = cluster.bootstrap(**SHORT_TTL, synchronous_mode_strict=False)
    standbys = cluster.others(primary)
    # The load does not commit, so the standbys still have every acknowledged commit.
    bulk_load = f"CREATE TABLE bulk AS SELECT repeat('x', 1000) FROM generate_series(1, {LAG_BYTES // 1000})"
    with cluster.replication_blocked(primary), session(primary, "BEGIN", bulk_load):
        received = max(node.scalar("SELECT pg_last_wal_receive_lsn() - '0/0'") for node in standbys)
        wait_until("the leader publishes its position", lambda: cluster.json_key("status")["optime"] >= received + LAG_BYTES)
        freeze_all(primary.postgres_pids)
        assert cluster.synchronous_standbys() == standbys
    successor = cluster.wait_for_writes()
    assert successor in standbys
    assert cluster.assert_recovers() is successor


@variants(witness_pg15=pytest.mark.smoke)
def test_connections_succeed_again_after_the_shared_memory_files_are_removed(cluster) -> None:
    """systemd-logind removes them with RemoveIPC=yes. Open sessions, including the agent's, continue to work."""
    primary = cluster.bootstrap(**SHORT_TTL)
    for file in shared_memory_files(primary):
        file.unlink()
    with pytest.raises(psycopg.OperationalError, match="could not open shared memory segment"):
        primary.query("SELECT")
    any_primary = primary.conninfo(host=",".join(node.address for node in cluster.nodes), target_session_attrs="primary")
    wait_until("a primary accepts new connections", lambda: query(any_primary, "SELECT 1"), OUTAGE_TIMEOUT, interval=0.5)
    cluster.assert_recovers()


@variants()
def test_a_full_connection_table_restarts_nothing(cluster) -> None:
    """tests/it/login_refused.rs covers a wrong password."""
    primary = cluster.bootstrap(**SHORT_TTL)
    postmaster, limit = primary.postmaster_pid(), int(primary.scalar("SHOW max_connections"))
    with contextlib.ExitStack() as sessions:
        # The renewals span three times `ttl`. Each round takes any slot that the agent has released.
        for _ in range(3 * SHORT_TTL["ttl"] // SHORT_TTL["loop_wait"]):
            with pytest.raises(psycopg.OperationalError, match="too many clients"):
                for _ in range(limit):
                    sessions.enter_context(session(primary))
            primary.wait_for_lease_renewals(1)
    assert cluster.assert_recovers() is primary
    assert primary.postmaster_pid() == postmaster
    assert cluster.writers.failures(primary.name) == []


@variants()
def test_repeated_backend_crashes_leave_no_commit_without_a_standby(cluster) -> None:
    primary = cluster.bootstrap()
    with contextlib.ExitStack() as rejoins:
        for _ in range(CRASHES):
            # An empty database rejoins at once, but the recovery and rewind of a real one outlast the crashes.
            rejoins.enter_context(cluster.rejoin_blocked(primary))
            crash_backend(primary)
            primary = cluster.wait_for_writes()
            cluster.assert_commits_waited()
    cluster.assert_recovers()
    cluster.assert_commits_waited()


@variants("witness")
def test_a_missing_session_library_is_reported(cluster) -> None:
    primary = cluster.bootstrap()
    for library, is_missing in (("auto_explian", True), ("auto_explain", False)):
        cluster.cli("edit-config", "--force", "--pg", f"session_preload_libraries={library}").check_returncode()
        wait_until(f"status reflects {library}", lambda: ("every login fails" in cluster.cli("status", node=primary).stdout) == is_missing)
    assert cluster.assert_recovers() is primary
