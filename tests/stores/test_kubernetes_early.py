"""An early failover on Kubernetes moves the role labels and the Endpoints with the promotion."""

import time

import pytest

from compat.cluster import DYNAMIC
from harness.clients import missing_rows
from harness.wait import wait_until

from .cluster import wait_for_commit

# The lease outlasts every wait of the test.
CONFIGURATION = DYNAMIC | {"ttl": 300, "synchronous_mode": True}


def fail_over(new_cluster, products):
    with new_cluster("early", products=products, dynamic=CONFIGURATION) as cluster:
        cluster.bootstrap()
        old, standby = cluster.leader(), cluster.wait_for_synchronous_standby()
        cluster.wait_for_early_failover()
        with cluster.writing_everywhere() as writers:
            start = time.monotonic()
            old.kill()
            wait_until("the label has moved", lambda: [node for node in cluster.nodes if node.labels().get("role") == "primary"] == [standby], interval=0.05)
            labeled = time.monotonic() - start
            if cluster.kind == "endpoints":
                assert cluster.namespace.get(cluster.resource("leader"))["subsets"][0]["addresses"][0]["ip"] == standby.pod_ip
            committed = wait_for_commit(writers, standby).at - start
        print(f"\n{len(products)} members: role labels after {labeled:.2f} s, first write after {committed:.2f} s")
        assert not missing_rows(standby.conninfo(), writers.acks())
        old.start()
        cluster.wait_settled(standby)


class TestConfigMaps:
    store = "configmaps"

    def test_three_members(self, new_cluster, pgherd):
        fail_over(new_cluster, [pgherd] * 3)

    def test_the_pod_of_a_failed_primary_is_force_deleted(self, new_cluster, pgherd):
        with new_cluster("deleted", products=[pgherd] * 3, dynamic=CONFIGURATION) as cluster:
            cluster.bootstrap()
            old, standby = cluster.leader(), cluster.wait_for_synchronous_standby()
            cluster.wait_for_early_failover()
            with cluster.writing_everywhere() as writers:
                cluster.namespace.delete(f"pods/{old.name}?gracePeriodSeconds=0")
                old.kill()
                wait_for_commit(writers, standby)
            assert standby.rest.metric("pgherd_early_failovers_total") == 1
            assert not missing_rows(standby.conninfo(), writers.acks())


class TestEndpoints:
    store = "endpoints"

    @pytest.mark.smoke
    def test_two_members(self, new_cluster, pgherd):
        fail_over(new_cluster, [pgherd] * 2)
