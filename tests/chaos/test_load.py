"""A saturated machine causes no failover, and no false alarm in HAProxy."""

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.config import Config
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.poolers import HAPROXY_PORT, haproxy_primaries, running_haproxy
from harness.products import Product, postgres_bin_dir
from harness.wait import wait_until

from .clusters import create_cluster
from .conftest import INIT_OPTIONS, START_TIMEOUT
from .lease_monitor import LeaseMonitor
from .plan import Layout

SCALE = 20


class LoadCluster(NetworkCluster):
    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["postgresql"]["parameters"]["shared_buffers"] = "512MB"
        return config


@pytest.fixture
def cluster(pytestconfig: pytest.Config, layout: Layout, modes: Config, scratch_dir: Path, pgherd: Product) -> Iterator[NetworkCluster]:
    with Network() as network:
        if init := pytestconfig.option.init:
            cluster = InitCluster(scratch_dir, pgherd, layout.database_count, network, INIT_OPTIONS[init])
        else:
            cluster = create_cluster(LoadCluster, layout, scratch_dir, pgherd, modes, network)
        with cluster:
            cluster.start()
            yield cluster


def count_events(cluster: NetworkCluster, event_type: str) -> int:
    return sum(len(node.events(event_type)) for node in cluster.nodes)


def count_incidents(cluster: NetworkCluster, primary: Node) -> dict[str, int]:
    return {
        "failovers": sum(round(node.rest.metric("pgherd_promotions_total")) for node in cluster.others(primary)),
        "demotions": sum(event["from"] == "primary" for event in primary.events("role.changed")),
        "losses of the leader lock": len(primary.events("leader.lost")),
        "fences": count_events(cluster, "fence.fired"),
        "fencing votes": count_events(cluster, "leader.pledged"),
        "false alarms in HAProxy": (cluster.home / "haproxy.log").read_text().count(f"primary/pg{cluster.nodes.index(primary) + 1} is DOWN"),
    }


def test_heavy_load(pytestconfig: pytest.Config, cluster: NetworkCluster) -> None:
    options = pytestconfig.option
    seconds = round(options.minutes * 60)
    primary = cluster.wait_healthy(START_TIMEOUT)
    if cluster.dynamic.get("synchronous_mode"):
        wait_until("a synchronous standby", cluster.synchronous_standbys)
    print(f"\n{len(cluster.nodes)} databases, {options.load} clients, {options.minutes:g} minutes, dynamic configuration {cluster.key('config')}")
    host = cluster.add_host("client", 50)

    def pgbench(*arguments: str) -> bool:
        conninfo = primary.conninfo(host=host.address, port=HAPROXY_PORT, connect_timeout=0, tcp_user_timeout=0)
        # The exit status is not 0 if a client was disconnected.
        return subprocess.run([postgres_bin_dir() / "pgbench", *arguments, conninfo], check=False, timeout=seconds + START_TIMEOUT).returncode == 0

    with running_haproxy(cluster.home, host, cluster.nodes):
        wait_until("HAProxy has found the primary", lambda: haproxy_primaries(host, cluster.nodes) == [primary])
        # The managed store has no quorum until its members have started.
        outages_at_startup = count_events(cluster, "dcs.lost")
        with LeaseMonitor(primary) as lease:
            initialized = pgbench("--initialize", "--quiet", f"--scale={SCALE}")
            succeeded = initialized and pgbench(f"--client={options.load}", "--jobs=4", f"--time={seconds}", "--progress=60")
        if not succeeded:
            # pgbench exits at the demotion, before a failover could be counted.
            wait_until("a primary", lambda: any(node.rest.healthy("/primary") for node in cluster.nodes))
        incidents = count_incidents(cluster, primary)
    warnings = {"suspicions of the leader": count_events(cluster, "leader.suspected"), "DCS outages": count_events(cluster, "dcs.lost") - outages_at_startup}
    print(*(f"  {name:32}{value}" for name, value in (incidents | warnings | lease.figures()).items()), sep="\n")
    assert not any(incidents.values())
    assert succeeded, "pgbench failed"
    assert cluster.leader() is primary
