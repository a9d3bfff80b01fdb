"""The DCS goes back to a time when a member that now lags was the leader, and its lease survives."""

import os
import shutil
import signal
import urllib.request

import pytest

from compat.cluster import DYNAMIC, timeline
from harness.wait import wait_until

ROWS = 100


@pytest.fixture(scope="class")
def cluster(new_cluster, pgherd):
    with new_cluster("rollback", products=[pgherd] * 3, dynamic=DYNAMIC | {"synchronous_mode": True}) as cluster:
        cluster.bootstrap()
        yield cluster


class Scenario:
    def back_up(self, cluster):
        """Returns a function that restores the present state of the DCS."""
        raise NotImplementedError

    def test_no_acknowledged_commit_is_lost(self, cluster):
        former, primary = cluster.leader(), cluster.wait_for_synchronous_standby()
        (third,) = cluster.others(former, primary)
        former.query("CREATE TABLE acknowledged (id int)")
        restore = self.back_up(cluster)
        cluster.wait_until_eligible(primary)
        cluster.run("pgherd", "switchover", "--force", "--candidate", primary.name)
        cluster.wait_settled(primary)
        last_timeline = timeline(primary)

        # The agent kills this process when it stops the primary.
        os.kill(primary.scalar(f"SELECT pid FROM pg_stat_replication WHERE application_name = '{former.name}'"), signal.SIGSTOP)
        primary.query(f"INSERT INTO acknowledged SELECT generate_series(1, {ROWS})")
        assert former.scalar("SELECT count(*) FROM acknowledged") == 0
        restore()

        def promoted():
            return next((node for node in cluster.nodes if node.rest.healthy("/primary") and timeline(node) > last_timeline), None)

        leader = wait_until("a promotion after the restore", promoted, 120)
        assert leader.scalar("SELECT count(*) FROM acknowledged") == ROWS, f"{leader} was promoted without the rows"
        cluster.wait_settled(leader)
        assert [node.scalar("SELECT count(*) FROM acknowledged") for node in (former, primary, third)] == [ROWS] * 3
        assert leader.events("failover.completed")[-1]["synchronous"] is False


class TestConsul(Scenario):
    store = "consul"

    def back_up(self, cluster):
        def snapshot(method, data=None):
            rest = cluster.server.rest
            with urllib.request.urlopen(urllib.request.Request(f"{rest.url}/v1/snapshot", data, rest.headers, method=method), timeout=60) as response:
                return response.read()

        saved = snapshot("GET")
        return lambda: snapshot("PUT", saved)


class TestConfigMaps(Scenario):
    store = "configmaps"

    def back_up(self, cluster):
        saved = {resource: cluster.annotations(resource) for resource in map(cluster.resource, ("config", "sync", "leader"))}

        def restore():
            for resource, annotations in saved.items():
                removed = dict.fromkeys(cluster.annotations(resource))
                cluster.namespace.patch(resource, {"metadata": {"annotations": removed | annotations}})

        return restore


class TestZooKeeper(Scenario):
    store = "zookeeper"

    def back_up(self, cluster):
        (server,) = cluster.server.servers
        saved = server.data_dir.with_name("backup")
        server.freeze()
        try:
            shutil.copytree(server.data_dir, saved)
        finally:
            server.thaw()

        def restore():
            server.kill()
            shutil.rmtree(server.data_dir)
            saved.rename(server.data_dir)
            cluster.server.start()

        return restore
