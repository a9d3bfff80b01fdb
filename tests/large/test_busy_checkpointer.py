"""Neither a promotion nor the stop of a standby makes commits wait for a checkpointer."""

from collections.abc import Callable
from pathlib import Path

import pytest

from harness import checkpointer_scenarios as scenarios
from harness.products import Product
from harness.slow_cluster import Outcome
from harness.slow_scenarios import Scenario
from harness.slow_slots import CONSUMER_BUDGET_PERCENT, MEMBER_BUDGET_PERCENT, exceed_member_budget

Measure = Callable[[Scenario], Outcome]

# These allow for a debug build on a busy machine. The benchmark has the targets of 1.5 s, 5 s and 90%.
MAX_DOWNTIME_S = 5
MAX_FAILOVER_S = 8
MIN_THROUGHPUT_PERCENT = 70


def assert_checkpoint_was_slow(outcome: Outcome) -> None:
    assert outcome.figures["checkpoint_s"] >= 0.7 * scenarios.CHECKPOINT_S, "the I/O limit did not slow down the checkpointer, or its server was stopped"


@pytest.mark.parametrize("layout", ["three", pytest.param("continue", marks=pytest.mark.smoke), "witness"])
def test_switchover_during_a_restartpoint(measure: Measure, layout: str) -> None:
    outcome = measure(scenarios.RESTARTPOINT_SWITCHOVERS[layout])
    assert outcome.lost_commits == 0
    assert outcome.write_gap_s <= MAX_DOWNTIME_S
    assert outcome.asynchronous_commits == 0
    assert not outcome.error
    assert outcome.primary == "moved"
    assert_checkpoint_was_slow(outcome)


@pytest.mark.parametrize("layout", ["three", "continue", "witness"])
def test_power_loss_during_restartpoints(measure: Measure, layout: str) -> None:
    outcome = measure(scenarios.RESTARTPOINT_POWER_LOSSES[layout])
    assert outcome.lost_commits == 0
    assert outcome.write_gap_s <= MAX_FAILOVER_S
    assert outcome.asynchronous_commits == 0 or layout == "witness"
    assert outcome.primary == "moved"
    assert_checkpoint_was_slow(outcome)


def test_dirty_successor_serves_at_full_speed(measure: Measure) -> None:
    outcome = measure(scenarios.DIRTY_SUCCESSOR)
    assert outcome.lost_commits == 0
    assert outcome.figures["throughput_percent"] >= MIN_THROUGHPUT_PERCENT
    assert outcome.figures["fast_checkpoints"] == 0
    assert outcome.write_gap_s <= MAX_DOWNTIME_S
    assert not outcome.error
    assert outcome.primary == "moved"


def test_only_standby_stops_during_a_checkpoint(measure: Measure) -> None:
    outcome = measure(scenarios.STANDBY_STOP)
    assert outcome.lost_commits == 0
    assert outcome.write_gap_s <= MAX_DOWNTIME_S
    assert not outcome.error
    assert outcome.primary == "kept"
    assert_checkpoint_was_slow(outcome)


def test_status_reports_that_commits_wait_for_a_checkpoint(measure: Measure) -> None:
    outcome = measure(scenarios.STANDBY_POWER_LOSS)
    assert outcome.lost_commits == 0
    assert_checkpoint_was_slow(outcome)
    assert outcome.figures["wait_reported"], f"pgherd status did not report {scenarios.WAITING_PROBLEM}"
    assert outcome.write_gap_s <= outcome.figures["checkpoint_s"] + MAX_DOWNTIME_S
    assert outcome.primary == "kept"


def test_consumer_keeps_its_slot_when_a_failed_standby_exceeds_its_budget(scratch_dir: Path, pgherd: Product) -> None:
    outcome = exceed_member_budget(scratch_dir, pgherd)
    print(f"\n{outcome}")
    assert outcome.lost_commits == 0
    assert not outcome.consumer_invalidated
    assert MEMBER_BUDGET_PERCENT < outcome.consumer_percent < CONSUMER_BUDGET_PERCENT
