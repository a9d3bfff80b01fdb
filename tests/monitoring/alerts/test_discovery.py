"""Prometheus discovers a cluster from `pgherd init` with the sample configuration. Requires root."""

import os

import pytest

from harness.init_cluster import InitCluster
from harness.network import Network, entered
from harness.wait import wait_until

from .prometheus import Prometheus


@pytest.mark.skipif(os.geteuid() != 0, reason="network namespaces require root")
def test_each_node_is_one_target_and_a_failed_member_remains_one(scratch_dir, pgherd):
    with Network() as network, InitCluster(scratch_dir, pgherd, 2, network) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        (standby,) = cluster.others(primary)
        ca_file = scratch_dir / "ca.crt"
        with entered(network.namespace(primary.name)):
            ca_file.write_text(cluster.cli("tls", "ca", node=primary).stdout)
        labels = [group["labels"] for group in primary.rest.get("/targets", timeout=10).expect(200).json()]
        assert sorted((it["__meta_pgherd_role"], it["__scheme__"]) for it in labels) == [("primary", "https"), ("replica", "https"), ("witness", "http")]

        with Prometheus(cluster, ca_file) as prometheus:

            def up():
                return sorted((it["metric"]["name"], it["value"][1]) for it in prometheus.query("up"))

            wait_until("all nodes are scraped", lambda: up() == sorted((node.name, "1") for node in cluster.machines))
            assert len(prometheus.query("patroni_primary")) == 2 and prometheus.query('{exported_name!=""}') == []

            standby.stop()
            wait_until("the member key is gone", lambda: len(primary.rest.get("/cluster").json()["members"]) == 1)
            assert len(primary.rest.get("/targets", timeout=10).json()) == 3
            prometheus.wait_until_firing("PgherdAgentDown")
            assert up() == sorted((node.name, "0" if node is standby else "1") for node in cluster.machines)
