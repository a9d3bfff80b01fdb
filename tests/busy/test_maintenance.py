"""Maintenance mode suspends role changes, but not what keeps a server usable."""

import os
import signal

import pytest

from harness.wait import wait_until

from .cluster import SHORT_TTL
from .variants import variants


@variants("witness", witness_pg15=pytest.mark.smoke)
def test_a_crashed_backend_does_not_leave_the_primary_down(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    cluster.cli("pause", "--wait").check_returncode()
    wait_until("the parameter is overridden", lambda: primary.scalar("SHOW restart_after_crash") == "on")
    checkpointer = "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'"
    crashed = primary.scalar(checkpointer)
    os.kill(crashed, signal.SIGKILL)
    wait_until("PostgreSQL has restarted", lambda: primary.scalar(checkpointer) != crashed)
    assert cluster.wait_for_writes() is primary
    cluster.cli("resume", "--wait").check_returncode()
    wait_until("the parameter is restored", lambda: primary.scalar("SHOW restart_after_crash") == "off")


@variants("witness")
def test_the_slot_of_a_former_primary_does_not_hold_back_vacuum(cluster) -> None:
    former = cluster.bootstrap(**SHORT_TTL, postgresql={"parameters": {"hot_standby_feedback": "on"}})
    (successor,) = cluster.others(former)
    horizons = "SELECT xmin IS NOT NULL FROM pg_replication_slots"
    wait_until("the slot has a horizon", lambda: former.query(horizons) == [(True,)])
    cluster.cli("pause", "--wait").check_returncode()
    cluster.cli("switchover", "--candidate", successor.name, "--force").check_returncode()
    wait_until("the slot is recreated", lambda: former.query(horizons) == [(False,)])
