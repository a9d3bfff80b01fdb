"""A failed standby's slot exceeds its WAL budget beside the slot of a paused consumer. Only pgherd has such a budget. Requires root."""

import os
from dataclasses import dataclass
from pathlib import Path

from harness.checkpointer_scenarios import checkpoint
from harness.clients import missing_rows, query, query_value
from harness.node import Node
from harness.products import Product
from harness.slow import STATEMENT_TIMEOUT_S, long_checkpoint
from harness.slow_cluster import Layout, Measurement, running_cluster
from harness.slow_scenarios import OPERATION_TIMEOUT_S, is_checkpointing
from harness.wait import wait_until
from harness.wal import write_wal

LABEL = "a failed standby's slot exceeds its WAL budget during a long checkpoint, while a consumer is paused"
# Shares of the space that WAL can use.
MEMBER_BUDGET_PERCENT, CONSUMER_BUDGET_PERCENT = 60, 80

# The consumer retains so much less than the standby that a limit for the standby's slot spares it at first.
_CONSUMER_LEAD_PERCENT = 14
_CONSUMER_FINAL_PERCENT = 62
_CHECKPOINT_S = 25
_SLOT = "consumer"
# Before PostgreSQL 17, a standby would restart to copy the slot. `max_wal_size` must not cause an earlier checkpoint.
_LAYOUT = Layout(disk_bytes=1 << 30, dynamic={"failover_consumer_slots": False}, parameters={"wal_level": "logical", "max_wal_size": "4GB"})
_RETAINED = "SELECT (pg_current_wal_lsn() - restart_lsn)::bigint FROM pg_replication_slots WHERE slot_name = $1"


@dataclass(frozen=True)
class SlotOutcome:
    consumer_invalidated: bool
    # The most that the consumer's slot retained, of the space that WAL can use.
    consumer_percent: float
    lost_commits: int


def _wal_space_bytes(node: Node) -> int:
    usage = os.statvfs(node.data_dir)
    wal_bytes: int = query_value(node.conninfo(), "SELECT sum(size)::bigint FROM pg_ls_waldir()")
    return usage.f_bavail * usage.f_frsize + wal_bytes


def exceed_member_budget(home: Path, pgherd: Product) -> SlotOutcome:
    with running_cluster(home, pgherd, pgherd, layout=_LAYOUT) as cluster, Measurement(cluster) as measurement:
        primary = measurement.primary
        conninfo = primary.conninfo(connect_timeout=10)
        failed, healthy = cluster.others(primary)

        def retained_percent(slot: str) -> float:
            """Zero if the slot was dropped or invalidated."""
            return 100 * (query_value(conninfo, _RETAINED, slot) or 0) / space_bytes

        def write_until(slot: str, percent: float) -> float:
            """Also ends when the slot loses its WAL. Returns the most that the slot retained."""
            most = retained_percent(slot)
            while most < percent:
                write_wal(primary, 1, sparing=[healthy])
                if (retained := retained_percent(slot)) <= most:
                    break
                most = retained
            measurement.log(f"the slot {slot} has retained {most:.0f}%")
            return most

        def is_released() -> bool:
            return retained_percent(failed.name) < MEMBER_BUDGET_PERCENT

        with long_checkpoint(cluster, primary, _CHECKPOINT_S):
            measurement.start()
            space_bytes = _wal_space_bytes(primary)
            failed.kill()
            write_until(failed.name, _CONSUMER_LEAD_PERCENT)
            query(conninfo, "SELECT pg_create_logical_replication_slot($1, 'test_decoding')", _SLOT, timeout=STATEMENT_TIMEOUT_S)
            write_until(failed.name, MEMBER_BUDGET_PERCENT + 1)
            wait_until("pgherd enforces the budget", lambda: is_released() or is_checkpointing(primary), interval=0.5)
            consumer_percent = write_until(_SLOT, _CONSUMER_FINAL_PERCENT)
            wait_until(f"the slot of {failed} releases its WAL", is_released, OPERATION_TIMEOUT_S, 0.5)
            # Only a checkpoint invalidates slots, and this one follows any that is still running.
            checkpoint(primary)
        # The failed standby cannot rejoin without a reinitialization, so `Measurement.finish` would wait in vain.
        measurement.wait_for_next_commit()
        acks = measurement.writers.acks()
        status = query_value(conninfo, "SELECT wal_status FROM pg_replication_slots WHERE slot_name = $1", _SLOT)
        outcome = SlotOutcome(status in ("lost", None), round(consumer_percent, 1), len(missing_rows(conninfo, acks)))
        measurement.log(str(outcome))
        return outcome
