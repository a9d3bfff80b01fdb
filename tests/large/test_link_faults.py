"""Links and hosts that fail only in part: an MTU black hole, and a source host that hangs."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.disturbances import DEFAULT_TTL
from harness.impact import measure, running
from harness.init_cluster import InitCluster
from harness.link_faults import LARGE_PACKET_LOSS, StandbySites, hang_first_source_host, standby_sites
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.products import Product

# The detection of a hung host, PostgreSQL's delay before it reconnects, and a margin for a busy machine.
PASS_HOST_S = 20


def create_cluster(layout: str, home: Path, pgherd: Product, network: Network) -> NetworkCluster:
    if layout == "external":
        return NetworkCluster(home, [pgherd] * 3, {"synchronous_mode": "quorum", "failsafe_mode": True}, network, etcd_members=3)
    return InitCluster(home, pgherd, 2 if layout == "witness" else 3, network)


@pytest.mark.parametrize("layout", ["three", "witness", "external"])
def test_commits_resume_within_ttl_when_large_packets_vanish(scratch_dir: Path, pgherd: Product, layout: str) -> None:
    with Network() as network, running(create_cluster(layout, scratch_dir, pgherd, network), {}) as cluster:
        impact = measure(cluster, LARGE_PACKET_LOSS)
    print(f"\n{impact}")
    assert (impact.lost_commits, impact.operator_needed) == (0, "")
    assert impact.write_gap_s < DEFAULT_TTL


@pytest.fixture
def sites(scratch_dir: Path, pgherd: Product) -> Iterator[StandbySites]:
    with standby_sites(scratch_dir, pgherd) as sites:
        yield sites


def test_standby_leader_passes_a_source_host_that_hangs(sites: StandbySites) -> None:
    gap = hang_first_source_host(sites)
    print(f"\n{gap}")
    assert gap.missing_rows == 0
    assert gap.seconds < PASS_HOST_S
