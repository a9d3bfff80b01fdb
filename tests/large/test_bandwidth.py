"""A primary or a standby that advances is not given up while its link is saturated."""

from collections.abc import Callable

from harness import slow_scenarios
from harness.disturbances import DEFAULT_TTL
from harness.slow_cluster import Outcome
from harness.slow_scenarios import Scenario

Measure = Callable[[Scenario], Outcome]


def test_primary_is_kept_while_new_connections_wait_for_a_lock(measure: Measure) -> None:
    outcome = measure(slow_scenarios.CATALOG_LOCK)
    assert outcome.lost_commits == 0
    assert outcome.primary == "kept"


def test_commits_wait_for_a_standby_that_catches_up_after_a_failover(measure: Measure) -> None:
    outcome = measure(slow_scenarios.BULK_LOAD)
    assert outcome.lost_commits == 0
    assert outcome.asynchronous_s == 0
    assert outcome.primary == "moved"


def test_primary_is_kept_while_logins_wait_and_commits_wait_for_a_bulk_load(measure: Measure) -> None:
    outcome = measure(slow_scenarios.LOCKED_BULK_LOAD)
    assert outcome.lost_commits == 0
    assert outcome.primary == "kept"
    assert outcome.write_gap_s > DEFAULT_TTL, "the link did not delay the commits"
