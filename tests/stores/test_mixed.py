"""Two Patroni members and one pgherd member on each store."""

import time

import pytest

from compat import patronictl
from compat.cluster import TOOL_PAIRS, status, timeline
from compat.test_leadership import crash_leader
from compat.test_members import migrate, migrate_in_maintenance_mode
from harness.products import PATRONI, PGHERD
from harness.wait import wait_until

from .cluster import wait_for_commit

pytestmark = pytest.mark.scenario


@pytest.fixture(scope="class")
def cluster(new_cluster):
    with new_cluster("mixed") as cluster:
        cluster.bootstrap()
        yield cluster


def leader_of(cluster, product):
    """Makes a member of the product the leader, unless one already is."""
    leader = cluster.leader()
    if leader.product.name != product:
        leader = next(node for node in cluster.nodes if node.product.name == product)
        cluster.make_leader(leader)
    return leader


def edit_config_everywhere(cluster, tool, *arguments):
    """Also changes a parameter, which shows when each member has applied the new configuration."""
    value = f"{int(cluster.leader().scalar('SHOW work_mem').removesuffix('MB')) + 1}MB"
    cluster.edit_config(tool, "-p", f"work_mem={value}", *arguments)
    wait_until(f"work_mem = {value} on all members", lambda: all(node.scalar("SHOW work_mem") == value for node in cluster.nodes))


def failsafe_outage(cluster, leader, writers):
    """Freezes the store until the leader lock has been expired for half of `ttl`."""
    cluster.server.freeze()
    try:
        end = time.monotonic() + 1.5 * cluster.dynamic["ttl"]
        wait_until("failsafe mode on the leader", lambda: status(leader).get("failsafe_mode_is_active"), 60)
        wait_for_commit(writers, leader, after=end)
        # On Kubernetes, a Patroni primary fails its health check during the outage.
        assert leader.product.name == PATRONI or leader.rest.healthy("/primary")
        assert not any(node.rest.healthy("/primary") for node in cluster.others(leader))
        assert writers.failures(leader.name) == []
    finally:
        cluster.server.thaw()


class Scenarios:
    def test_switchover_in_both_directions(self, cluster, ledger):
        first, second, ours = cluster.nodes
        for tool, candidate in (("patronictl", ours), ("pgherd", second), ("pgherd", ours), ("patronictl", first)):
            cluster.change_leader(ledger, tool, "switchover", candidate)

    @pytest.mark.parametrize("product", [PATRONI, PGHERD])
    def test_edit_config_and_pause(self, cluster, product):
        leader = leader_of(cluster, product)
        for tool, other_tool in TOOL_PAIRS:
            edit_config_everywhere(cluster, tool)
            cluster.run(tool, "pause", "--wait", prints=patronictl.PAUSED)
            assert [cluster.member(node).get("pause") for node in cluster.nodes] == [True] * 3
            cluster.run(other_tool, "resume", "--wait", prints=patronictl.RESUMED)
            assert not any(cluster.member(node).get("pause") for node in cluster.nodes)
        cluster.assert_same_output("show-config")
        cluster.wait_settled(leader)

    def test_node_death_in_both_directions(self, cluster, ledger):
        _, second, ours = cluster.nodes
        leader_of(cluster, PGHERD)
        cluster.set_tags(second, "patronictl", nofailover=True)
        crash_leader(cluster, ledger)
        assert crash_leader(cluster, ledger) is ours
        cluster.set_tags(second, "pgherd")

    def test_synchronous_mode_loses_no_commit(self, cluster, ledger):
        first, second, ours = cluster.nodes
        leader_of(cluster, PGHERD)
        cluster.set_tags(second, "patronictl", nosync=True)
        cluster.edit_config("patronictl", "-s", "synchronous_mode=true")
        for old, new in ((ours, first), (first, ours)):
            assert cluster.wait_for_synchronous_standby() is new
            old_timeline = timeline(old)
            with ledger.writing():
                old.kill()
                assert cluster.wait_new_leader(old) is new
            old.start()
            cluster.assert_promoted(new, old_timeline)
            ledger.wait_replicated()
        cluster.edit_config("pgherd", "-s", "synchronous_mode=null")
        cluster.set_tags(second, "pgherd")
        wait_until("no synchronous standby", lambda: not cluster.synchronous_standbys())

    @pytest.mark.parametrize("product", [PGHERD, PATRONI])
    def test_frozen_store_demotes_the_primary(self, cluster, ledger, product):
        leader = leader_of(cluster, product)
        ledger.write()
        ledger.wait_replicated()
        with cluster.writing_everywhere() as writers:
            cluster.server.freeze()
            try:
                expiry = time.monotonic() + cluster.dynamic["ttl"]
                wait_until("a demoted primary and an expired lock", lambda: time.monotonic() > expiry and leader.scalar("SELECT pg_is_in_recovery()"))
                assert writers.acks(since=expiry) == []
            finally:
                cluster.server.thaw()
            wait_for_commit(writers, *cluster.nodes)
        cluster.wait_settled()
        ledger.wait_replicated()

    @pytest.mark.parametrize("product", [PATRONI, PGHERD])
    def test_frozen_store_in_failsafe_mode(self, cluster, product):
        leader = leader_of(cluster, product)
        edit_config_everywhere(cluster, "patronictl", "-s", "failsafe_mode=true")
        wait_until("all members in the failsafe key", lambda: set(cluster.json_key("failsafe")) == {node.name for node in cluster.nodes})
        # Each member must have read that key before the outage.
        wait_until("all members know the topology", lambda: all(len(node.rest.get("/failsafe").expect(200).json()) == 3 for node in cluster.nodes))
        # Patroni sometimes demotes its primary when the store returns. pgherd must never do so.
        with cluster.undisturbed() if product == PGHERD else cluster.writing_everywhere() as writers:
            failsafe_outage(cluster, leader, writers)
            cluster.wait_for_renewal()
            cluster.wait_settled()
        cluster.edit_config("pgherd", "-s", "failsafe_mode=null")

    def test_migration_and_rollback(self, cluster, ledger, pgherd, patroni):
        first, second, third = cluster.nodes
        cluster.make_leader(third)
        for node in (first, second):
            migrate(cluster, node, pgherd)
        cluster.change_leader(ledger, "patronictl", "switchover", second)
        for node in (first, third):
            migrate(cluster, node, patroni)
        cluster.change_leader(ledger, "pgherd", "switchover", first)
        migrate(cluster, second, patroni)
        for product in (pgherd, patroni):
            migrate_in_maintenance_mode(cluster, first, product)
        ledger.write()
        ledger.wait_replicated()


class TestConsul(Scenarios):
    store = "consul"


class TestConfigMaps(Scenarios):
    store = "configmaps"


class TestEndpoints(Scenarios):
    store = "endpoints"


class TestZooKeeper(Scenarios):
    store = "zookeeper"
