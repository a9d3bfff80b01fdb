"""A cluster that was shut down cleanly starts without waiting for a lease, and reports no data loss."""

import pytest

from harness.wait import wait_until

from .cluster import BusyCluster
from .variants import variants


@variants("quorum")
@pytest.mark.parametrize("order", ["together", "primary-last", "primary-first"])
def test_a_planned_shutdown_is_no_failure(cluster: BusyCluster, order: str) -> None:
    # No wait of this test outlasts the lease.
    primary = cluster.bootstrap(ttl=300)
    nodes = [primary, *cluster.others(primary)]
    for node in reversed(nodes) if order == "primary-last" else nodes:
        node.agent.terminate()
        if order != "together":
            node.agent.wait(90)
    for node in nodes:
        node.agent.wait(90)
    cluster.start()
    primary = cluster.assert_recovers()
    timeline = primary.rest.get("/patroni").json()["timeline"]
    wait_until("the leader has published its status", lambda: cluster.json_key("status")["pgherd_published_by"] == [primary.name, timeline])
    for failover in primary.rest.get("/summary", timeout=10).json()["failovers"]:
        assert (failover["cause"], failover["wal_loss"]) == ("shutdown", "none"), failover
