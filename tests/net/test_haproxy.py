"""The HAProxy sample closes sessions when the primary has a successor, and not when it is slow."""

import signal
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Target, Writer, create_ledger
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.poolers import HAPROXY_PORT, haproxy_primaries, running_haproxy
from harness.products import Product
from harness.wait import wait_until

from .support import ENOUGH_WRITES, wait_for_early_failover_support, wait_for_new_leader

# Several times the detection time of an early failover, and shorter than the fence deadline.
STALL = 8
REROUTING_LIMIT = 1


@pytest.fixture(scope="module")
def cluster(module_dir: Path, pgherd: Product) -> Iterator[NetworkCluster]:
    dynamic = {"ttl": 60, "synchronous_mode": "quorum", "postgresql": {"use_pg_rewind": True}}
    with Network() as network, NetworkCluster(module_dir, [pgherd] * 3, dynamic, network) as cluster:
        cluster.start()
        create_ledger(cluster.wait_healthy().conninfo())
        wait_for_early_failover_support(cluster)
        yield cluster


@pytest.fixture(scope="module")
def client(cluster: NetworkCluster) -> Iterator[Writer]:
    """Has no timeouts, so only HAProxy can close its connection."""
    host, primary = cluster.add_host("client", 50), cluster.wait_healthy()
    with running_haproxy(cluster.home, host, cluster.nodes):
        wait_until("HAProxy has found the primary", lambda: haproxy_primaries(host, cluster.nodes) == [primary])
        with Writer(Target("haproxy", primary.conninfo(host=host.address, port=HAPROXY_PORT, tcp_user_timeout=0)), timeout=600) as writer:
            wait_for_commits(writer, time.monotonic())
            yield writer


def wait_for_commits(writer: Writer, since: float) -> None:
    wait_until(f"the client of {writer.name} commits", lambda: len(writer.acks_since(since)) >= ENOUGH_WRITES)


def test_sessions_survive_a_stalled_agent(cluster: NetworkCluster, client: Writer) -> None:
    primary = cluster.wait_healthy()
    primary.agent.send_signal(signal.SIGSTOP)
    try:
        wait_for_commits(client, time.monotonic() + STALL)
        assert primary.scalar("SELECT inet_server_addr()::text", host=cluster.network.addresses["client"], port=HAPROXY_PORT) == f"{primary.address}/32"
    finally:
        primary.agent.send_signal(signal.SIGCONT)
    wait_for_commits(client, time.monotonic())
    assert client.failures == []


def test_sessions_move_once_from_a_frozen_primary_to_its_successor(cluster: NetworkCluster, client: Writer) -> None:
    old = cluster.wait_healthy()
    old.freeze()
    try:
        new = wait_for_new_leader(cluster, old)
        since = time.monotonic()
        with Writer(Target(new.name, new.conninfo()), skip_standby=True) as direct:
            wait_for_commits(direct, since)
        wait_for_commits(client, since)
    finally:
        old.thaw()
    rerouted_at = client.acks_since(since)[0].at
    assert rerouted_at - direct.acks[0].at <= REROUTING_LIMIT
    assert cluster.wait_healthy() is new
    wait_for_commits(client, time.monotonic())
    assert [failure for failure in client.failures if failure.at > rerouted_at or failure.sqlstate == "25006"] == []
