"""Repeated DCS outages without failsafe mode. Each class is a part of the nightly suite."""

import itertools
import os
from dataclasses import replace
from pathlib import Path

from harness.config import Config
from harness.disturbances import NO_FAILSAFE, dcs_outage
from harness.impact import measure, running
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.products import Product

OUTAGES = int(os.environ.get("PGHERD_TEST_DCS_OUTAGES", "40"))
DYNAMIC = NO_FAILSAFE | {"ttl": 5, "loop_wait": 1, "retry_timeout": 1}
# In multiples of `ttl`.
LENGTHS = (1.8, 1.3, 2, 1.55, 0.5, 1.15, 1.7, 0.85, 1.45, 1, 2.3)


def survive_outages(home: Path, pgherd: Product, mode: Config) -> None:
    with Network() as network, running(InitCluster(home, pgherd, 3, network), DYNAMIC | mode) as cluster:
        primary = cluster.leader()
        for number, ttls in enumerate(itertools.islice(itertools.cycle(LENGTHS), OUTAGES), 1):
            # With so short a lease, even the shortest outage can reach the fence deadline.
            outage = replace(dcs_outage(ttls, failsafe=False), stops_primary=True)
            impact = measure(cluster, outage)
            print(f"\noutage {number} of {OUTAGES}, {ttls} times ttl: {impact}", end="")
            assert impact.violations(outage) == []
            assert impact.lost_commits == 0
            assert cluster.leader() is primary


class TestStrictMode:
    def test_primary_never_moves(self, scratch_dir: Path, pgherd: Product) -> None:
        survive_outages(scratch_dir, pgherd, {"synchronous_mode": True, "synchronous_mode_strict": True})


class TestQuorumMode:
    def test_primary_never_moves(self, scratch_dir: Path, pgherd: Product) -> None:
        survive_outages(scratch_dir, pgherd, {"synchronous_mode": "quorum", "synchronous_mode_strict": False})
