"""Links and hosts that fail only in part: an MTU black hole, and a source host that hangs."""

import os
import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Target, Writer
from harness.disturbances import DEFAULT_TTL
from harness.impact import measure, running
from harness.init_cluster import InitCluster
from harness.link_faults import GIVE_UP_S, LARGE_PACKET_LOSS, StandbySites, hang_first_source_host, standby_sites
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.processes import frozen
from harness.products import Product
from harness.wait import wait_until

# The detection of a hung host, PostgreSQL's delay before it reconnects, and a margin for a busy machine.
PASS_HOST_S = 20
RECEIVER_PID = "SELECT pid FROM pg_stat_wal_receiver"


def create_cluster(layout: str, home: Path, pgherd: Product, network: Network) -> NetworkCluster:
    if layout == "external":
        return NetworkCluster(home, [pgherd] * 3, {"synchronous_mode": "quorum", "failsafe_mode": True}, network, etcd_members=3)
    return InitCluster(home, pgherd, 2 if layout == "witness" else 3, network)


@pytest.mark.parametrize("layout", ["three", "witness", "external", "strict"])
def test_commits_resume_within_ttl_when_large_packets_vanish(scratch_dir: Path, pgherd: Product, layout: str) -> None:
    dynamic = {"synchronous_mode_strict": layout == "strict"}
    with Network() as network, running(create_cluster(layout, scratch_dir, pgherd, network), dynamic) as cluster:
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


def test_standby_leader_with_a_slot_follows_the_successor_of_a_primary_that_hangs(sites: StandbySites) -> None:
    source, leader = sites.source, sites.standby_leader
    source.cli("edit-config", "--force", "-s", "slots.recovery_site.type=physical").check_returncode()
    leader.cluster.cli("edit-config", "--force", "-s", "standby_cluster.primary_slot_name=recovery_site").check_returncode()
    wait_until("the standby leader streams from the primary", lambda: sites.streams_from() == sites.primary.address)
    with frozen(sites.primary.pids):
        successor = wait_until("a failover", lambda: next((node for node in source.others(sites.primary) if node.rest.healthy("/primary")), None))
        wait_until(f"{leader} streams from {successor}", lambda: sites.streams_from() == successor.address, PASS_HOST_S)


def test_agent_restart_keeps_the_stream_while_a_source_host_hangs(sites: StandbySites) -> None:
    leader = sites.standby_leader
    with frozen(sites.first_host.pids):
        assert sites.wait_for_replication() < PASS_HOST_S
        receiver = leader.scalar(RECEIVER_PID)
        leader.kill_agent()
        leader.start()
        wait_until("the standby leader is back", lambda: leader.rest.healthy("/standby-leader"))
        leader.wait_for_lease_renewals(1)
        sites.wait_for_replication()
        assert leader.scalar(RECEIVER_PID) == receiver


def test_source_that_delivers_wal_is_kept_although_it_ignores_new_connections(sites: StandbySites) -> None:
    receiver = sites.standby_leader.scalar(RECEIVER_PID)
    postmaster = sites.first_host.postmaster_pid()
    with Writer(Target(sites.primary.name, sites.primary.conninfo())), frozen(lambda: [postmaster]):
        sites.standby_leader.wait_for_lease_renewals(2)
        assert sites.standby_leader.scalar(RECEIVER_PID) == receiver


def test_status_reports_a_source_that_does_not_respond(sites: StandbySites) -> None:
    leader = sites.standby_leader
    with frozen(lambda: [pid for node in sites.source.nodes for pid in node.pids()]):
        os.kill(leader.scalar(RECEIVER_PID), signal.SIGTERM)
        reason = wait_until("a reported problem", lambda: leader.cluster.json_key(f"members/{leader.name}").get("pgherd_reason"))
    assert "no replication connection within" in reason


def test_diverged_standby_leader_is_rewound_although_the_first_host_is_dead(sites: StandbySites) -> None:
    primary, leader = sites.primary, sites.standby_leader
    (successor,) = sites.source.others(primary, sites.first_host)
    with sites.source.network.partitioned([successor.name], [primary.name]):
        sites.wait_for_replication()
        primary.kill()
        sites.first_host.kill()
        with sites.source.network.isolated(primary.name, sites.first_host.name):
            wait_until(f"{successor} is promoted", lambda: successor.scalar("SELECT NOT pg_is_in_recovery()"))
            start = time.monotonic()
            successor.query("CREATE TABLE promoted ()")
            wait_until(f"{leader} follows {successor}", lambda: leader.scalar("SELECT to_regclass('promoted')"), GIVE_UP_S)
            seconds = time.monotonic() - start
    print(f"\n{seconds:.1f} s")
    assert (leader.store_dir.parent / "rewind.log").exists()
    assert seconds < 2 * PASS_HOST_S
