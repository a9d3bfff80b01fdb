"""The primary fails during maintenance of a system catalog. Only a promotion releases the replayed lock."""

import os
import signal

import pytest

from harness.wait import wait_until

from .sessions import session
from .variants import variants


def fail_over_with_lock(cluster, catalog: str) -> None:
    primary = cluster.bootstrap()
    with session(primary, "BEGIN", f"LOCK TABLE {catalog}"):
        # A later commit replicates the lock.
        cluster.wait_for_writes()
        with primary.vanished():
            successor = cluster.wait_for_writes()
    assert cluster.assert_recovers() is successor


@variants(quorum_pg18=pytest.mark.smoke)
def test_a_standby_whose_logins_wait_is_promoted(cluster) -> None:
    fail_over_with_lock(cluster, "pg_authid")


@variants("witness")
@pytest.mark.parametrize("catalog", ["pg_db_role_setting", "pg_rewrite"])
def test_a_lock_may_block_only_logins_or_only_queries(cluster, catalog) -> None:
    fail_over_with_lock(cluster, catalog)


@variants("witness")
def test_commits_resume_if_the_lock_keeps_the_only_standby_from_reconnecting(cluster) -> None:
    primary = cluster.bootstrap()
    (standby,) = cluster.synchronous_standbys()
    receiver = standby.scalar("SELECT pid FROM pg_stat_wal_receiver")
    with session(primary, "BEGIN", "LOCK TABLE pg_authid"):
        cluster.wait_for_writes()
        os.kill(receiver, signal.SIGTERM)
        wait_until("the standby leads", lambda: cluster.leader() is standby, 90)
        assert cluster.wait_for_writes() is standby
    assert cluster.assert_recovers() is standby
