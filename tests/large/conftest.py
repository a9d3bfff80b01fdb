"""Each test runs one scenario on its own cluster from `pgherd init`."""

from collections.abc import Callable
from pathlib import Path

import pytest

from harness.products import Product
from harness.slow_cluster import Outcome
from harness.slow_scenarios import Scenario


@pytest.fixture
def measure(scratch_dir: Path, pgherd: Product) -> Callable[[Scenario], Outcome]:
    def run(scenario: Scenario) -> Outcome:
        outcome = scenario.run(scratch_dir, pgherd, pgherd)
        print(f"\n{scenario.name}: {outcome}")
        return outcome

    return run
