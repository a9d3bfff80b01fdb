"""A saturated machine causes no failover, and no false alarm in HAProxy."""

import subprocess
from pathlib import Path

import pytest

from harness.config import Config
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.poolers import HAPROXY_PORT, haproxy_primaries, running_haproxy
from harness.products import Product, postgres_bin_dir
from harness.wait import wait_until

from .conftest import MODES, START_TIMEOUT

SCALE = 20


class LoadCluster(NetworkCluster):
    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["postgresql"]["parameters"]["shared_buffers"] = "512MB"
        return config


def test_heavy_load(pytestconfig: pytest.Config, scratch_dir: Path, pgherd: Product) -> None:
    options = pytestconfig.option
    seconds = round(options.minutes * 60)
    with Network() as network, LoadCluster(scratch_dir, [pgherd] * 3, MODES[options.mode], network, etcd_members=3) as cluster:
        cluster.start()
        primary = cluster.wait_healthy(START_TIMEOUT)
        host = cluster.add_host("client", 50)

        def pgbench(*arguments: str) -> None:
            conninfo = primary.conninfo(host=host.address, port=HAPROXY_PORT, connect_timeout=0, tcp_user_timeout=0)
            # The exit status is not 0 if a client was disconnected.
            subprocess.run([postgres_bin_dir() / "pgbench", *arguments, conninfo], check=True, timeout=seconds + START_TIMEOUT)

        with running_haproxy(scratch_dir, host, cluster.nodes):
            wait_until("HAProxy has found the primary", lambda: haproxy_primaries(host, cluster.nodes) == [primary])
            term = cluster.etcd.create_revision(cluster.key_path("leader"))
            pgbench("--initialize", "--quiet", f"--scale={SCALE}")
            pgbench(f"--client={options.load}", "--jobs=4", f"--time={seconds}", "--progress=60")
            assert f"primary/pg{cluster.nodes.index(primary) + 1} is DOWN" not in (scratch_dir / "haproxy.log").read_text()
        assert (cluster.leader(), cluster.etcd.create_revision(cluster.key_path("leader"))) == (primary, term)
        print(f"suspicions of the leader: {sum(len(node.events('leader.suspected')) for node in cluster.nodes)}")
        assert [vote for node in cluster.nodes for vote in node.events("leader.pledged")] == []
