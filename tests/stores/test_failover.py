"""One failover between two pgherd members, and the rewind of the former primary."""

import pytest

from compat.cluster import DYNAMIC, Ledger
from compat.test_leadership import crash_leader

pytestmark = pytest.mark.smoke

# The failover waits for the lease. Consul grants at least 20 s regardless of ttl.
CONFIGURATION = DYNAMIC | {"ttl": 10, "loop_wait": 2, "retry_timeout": 4}


class Scenarios:
    def test_node_failure(self, new_cluster, pgherd):
        with new_cluster("failover", products=[pgherd] * 2, dynamic=CONFIGURATION) as cluster:
            cluster.bootstrap()
            crash_leader(cluster, Ledger(cluster))


class TestConsul(Scenarios):
    store = "consul"


class TestEndpoints(Scenarios):
    store = "endpoints"


class TestZooKeeper(Scenarios):
    store = "zookeeper"
