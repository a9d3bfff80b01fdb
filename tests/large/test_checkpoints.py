"""The checkpoint before a planned shutdown is not downtime, however long it takes."""

from collections.abc import Callable
from pathlib import Path

import pytest

from harness import slow_scenarios
from harness.disks import Disk
from harness.products import Product
from harness.slow import MB, TABLESPACE, busy_disk, create_tablespace
from harness.slow_cluster import Measurement, Outcome, running_cluster
from harness.slow_scenarios import Scenario

Measure = Callable[[Scenario], Outcome]

# Allows for a debug build on a busy machine. The benchmark has the target of 1.5 s.
MAX_DOWNTIME_S = 5
# Longer than `ttl`.
CHECKPOINT_S = 40
HISTORY_TOLERANCE_S = 3


def assert_no_outage(outcome: Outcome, checkpoint_s: int) -> None:
    assert outcome.lost_commits == 0
    assert not outcome.unclean_stop
    assert outcome.write_gap_s <= MAX_DOWNTIME_S
    assert outcome.no_primary_s <= MAX_DOWNTIME_S
    assert not outcome.error
    assert outcome.duration_s >= 0.8 * checkpoint_s, "the I/O limit did not slow down the checkpoint"


@pytest.mark.parametrize("checkpoint_s", [pytest.param(CHECKPOINT_S, marks=pytest.mark.smoke), 110])
def test_switchover(measure: Measure, checkpoint_s: int) -> None:
    outcome = measure(slow_scenarios.switchover(checkpoint_s))
    assert_no_outage(outcome, checkpoint_s)
    assert outcome.primary == "moved"


def test_restart(measure: Measure) -> None:
    outcome = measure(slow_scenarios.restart(CHECKPOINT_S))
    assert_no_outage(outcome, CHECKPOINT_S)
    assert outcome.primary == "restarted"


def test_agent_stop(measure: Measure) -> None:
    outcome = measure(slow_scenarios.agent_stop(CHECKPOINT_S))
    assert_no_outage(outcome, CHECKPOINT_S)
    assert outcome.primary == "moved"


def test_agent_stop_waits_for_lagging_standbys_while_it_serves(measure: Measure) -> None:
    outcome = measure(slow_scenarios.STOP_BEHIND_LOAD)
    assert_no_outage(outcome, checkpoint_s=20)
    assert outcome.primary == "moved"


def test_canceled_switchover(measure: Measure) -> None:
    outcome = measure(slow_scenarios.canceled_switchover(CHECKPOINT_S))
    assert_no_outage(outcome, CHECKPOINT_S)
    assert outcome.primary == "kept"
    assert outcome.no_primary_s == 0


def test_switchover_away_from_a_slow_volume(measure: Measure) -> None:
    outcome = measure(slow_scenarios.SLOW_VOLUME)
    assert outcome.lost_commits == 0
    assert not outcome.unclean_stop
    assert not outcome.error
    assert outcome.primary == "moved"
    assert outcome.figures["reported_downtime_s"] == pytest.approx(outcome.write_gap_s, abs=HISTORY_TOLERANCE_S)


def test_commits_do_not_wait_for_the_checkpoint_after_a_promotion(measure: Measure) -> None:
    outcome = measure(slow_scenarios.LATE_SURVIVOR)
    assert outcome.lost_commits == 0
    assert outcome.primary == "moved"
    assert outcome.write_gap_s < slow_scenarios.PROMOTION_CHECKPOINT_S / 2


def test_switchover_away_from_a_hung_tablespace_of_a_busy_host(scratch_dir: Path, pgherd: Product) -> None:
    with Disk(scratch_dir / "tablespace", 64 * MB) as disk, running_cluster(scratch_dir, pgherd, pgherd) as cluster, Measurement(cluster) as measurement:
        primary = measurement.primary
        create_tablespace(primary, disk)
        primary.query(f"CREATE TABLE dirty TABLESPACE {TABLESPACE} AS SELECT generate_series(1, 10000)")
        measurement.start()
        with busy_disk(primary), disk.frozen():
            slow_scenarios.switch_over(measurement)
        outcome = measurement.finish()
    print(f"\n{outcome}")
    assert outcome.lost_commits == 0
    assert outcome.primary == "moved"
