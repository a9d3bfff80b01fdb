"""Random faults cause no split-brain, no data loss in a synchronous mode, and no lasting outage."""

import time

import pytest

from . import plan
from .runner import Run, sleep_until


def check_round(run: Run, planned: plan.Round, recovery_timeout: float) -> None:
    early_failovers = run.early_failovers()
    run.inject(planned)
    run.check_recovery(recovery_timeout)
    if len(planned.faults) == 1 and planned.faults[0].kind in plan.LINK_FAULTS:
        assert run.early_failovers() == early_failovers, "one broken link caused an early failover, although the primary could reach the DCS"


def test_random_faults(run: Run, pytestconfig: pytest.Config) -> None:
    options = pytestconfig.option
    setup = f"pgherd init ({options.init})" if options.init else f"mode {options.mode}, {options.store} store"
    run.announce(f"\nseed {options.seed}, {setup}, {options.databases} databases, {options.profile} profile, {options.minutes:g} minutes")
    start = time.monotonic()
    try:
        for planned in plan.schedule(options.seed, options.minutes, run.layout, options.first, options.only):
            # A slow recovery postpones the rest of the schedule.
            start = max(start, time.monotonic() - planned.start)
            sleep_until(start + planned.start)
            check_round(run, planned, options.recovery)
        run.verify_workload()
    except AssertionError:
        run.log_diagnostics()
        raise
    finally:
        run.report()
