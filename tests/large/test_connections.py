"""A connection that is slow, stalled or silently dropped does not hold up the cluster."""

from collections.abc import Callable

import pytest

from harness import connection_scenarios as scenarios
from harness.slow_cluster import Outcome
from harness.slow_scenarios import Scenario

Measure = Callable[[Scenario], Outcome]

# Allows for a debug build on a busy machine. The benchmark has the target of 1.5 s.
MAX_DOWNTIME_S = 5
MAX_REJOIN_S = 10
# The primary would continue without its standby after this time.
MAX_RECONNECT_S = 10


def test_backlog_does_not_grow_while_the_agent_stops(measure: Measure) -> None:
    outcome = measure(scenarios.STOP_UNDER_LOAD)
    assert outcome.lost_commits == 0
    assert outcome.write_gap_s <= 1.25 * outcome.figures["backlog_s"] + MAX_DOWNTIME_S
    assert not outcome.unclean_stop
    assert not outcome.error
    assert outcome.primary == "moved"


@pytest.mark.parametrize("scenario", [scenarios.SLOW_VOTERS, scenarios.SLOW_VOTERS_ONE_SPARE], ids=["two", "one"])
def test_current_spares_replace_slow_voters(measure: Measure, scenario: Scenario) -> None:
    outcome = measure(scenario)
    assert outcome.lost_commits == 0
    assert outcome.write_gap_s <= MAX_DOWNTIME_S
    assert outcome.asynchronous_commits == 0
    assert outcome.primary == "kept"


@pytest.mark.parametrize("scenario", [scenarios.STALLED_HANDSHAKE, scenarios.STALLED_HANDSHAKE_TWO], ids=["three", "witness"])
def test_stalled_handshake_does_not_delay_the_former_primary(measure: Measure, scenario: Scenario) -> None:
    outcome = measure(scenario)
    assert outcome.lost_commits == 0
    assert outcome.figures["rejoin_s"] <= MAX_REJOIN_S
    assert outcome.write_gap_s <= MAX_DOWNTIME_S
    assert outcome.asynchronous_commits == 0
    assert not outcome.unclean_stop
    assert not outcome.error
    assert outcome.primary == "moved"


def test_standby_reconnects_before_the_primary_continues_without_it(measure: Measure) -> None:
    outcome = measure(scenarios.DROPPED_CONNECTION)
    assert outcome.lost_commits == 0
    assert outcome.asynchronous_commits == 0
    assert outcome.write_gap_s < MAX_RECONNECT_S
    assert outcome.primary == "kept"
