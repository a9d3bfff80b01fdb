"""Short disturbances of clusters from `pgherd init`. Each test has its own cluster."""

from pathlib import Path

import pytest

from harness.disturbances import (
    ASYNCHRONOUS_ROLE,
    DEGRADED_REBOOT,
    FLAP_AND_FAIL,
    PACKET_LOSS,
    Disturbance,
    frozen_primary,
    link_outage,
    network_outage,
    without_failsafe,
)
from harness.impact import Impact, measure, running
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.products import Product

both_layouts = pytest.mark.parametrize("databases", [3, 2], ids=["three", "witness"])


def each_of(*disturbances: Disturbance) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("disturbance", disturbances, ids=lambda disturbance: disturbance.name)


def survive(home: Path, pgherd: Product, databases: int, disturbance: Disturbance, *init_options: str) -> Impact:
    """Checks the guarantees that apply to every disturbance."""
    with Network() as network, running(InitCluster(home, pgherd, databases, network, init_options), disturbance.dynamic) as cluster:
        impact = measure(cluster, disturbance)
    print(f"\n{impact}")
    assert impact.violations(disturbance) == []
    assert impact.lost_commits == 0
    return impact


@both_layouts
def test_link_that_flaps_and_then_fails_causes_a_failover(scratch_dir: Path, pgherd: Product, databases: int) -> None:
    assert survive(scratch_dir, pgherd, databases, FLAP_AND_FAIL).primary == "moved"


@each_of(frozen_primary(3), link_outage(3), PACKET_LOSS)
def test_commits_keep_waiting_for_the_only_standby(scratch_dir: Path, pgherd: Product, disturbance: Disturbance) -> None:
    impact = survive(scratch_dir, pgherd, 2, disturbance)
    # After a failover, there is no standby until the former primary has rejoined.
    assert impact.commits_without_standby == 0 or impact.primary == "moved"


@both_layouts
@each_of(ASYNCHRONOUS_ROLE, without_failsafe(network_outage(4)))
def test_network_outage_does_not_stop_the_primary(scratch_dir: Path, pgherd: Product, databases: int, disturbance: Disturbance) -> None:
    impact = survive(scratch_dir, pgherd, databases, disturbance)
    assert (impact.primary, impact.sessions_lost) == ("kept", 0)


def test_standby_reboots_while_the_witness_is_down(scratch_dir: Path, pgherd: Product) -> None:
    impact = survive(scratch_dir, pgherd, 2, DEGRADED_REBOOT)
    assert (impact.primary, impact.sessions_lost) == ("kept", 0)


@pytest.mark.parametrize("databases", [3, pytest.param(2, marks=pytest.mark.smoke)], ids=["three", "witness"])
def test_tolerated_stall_terminates_no_session(scratch_dir: Path, pgherd: Product, databases: int) -> None:
    impact = survive(scratch_dir, pgherd, databases, link_outage(8), "--tolerate-stalls", "10")
    assert (impact.primary, impact.sessions_lost) == ("kept", 0)
