"""Restart, reinitialization, maintenance mode, configuration and in-place migration of members."""

import pytest

from harness.wait import wait_until

from . import patronictl
from .cluster import TOOL_PAIRS, from_now, start_time, status, timeline

pytestmark = pytest.mark.scenario

# A file that a reinitialization removes. pgherd preserves files that PostgreSQL has not created.
OLD_RELATION = "base/1/999999"


def test_pgherd_joins_a_patroni_cluster(cluster):
    leader, _, ours = cluster.nodes
    fields = {"conn_url", "api_url", "state", "role", "version", "xlog_location", "timeline", "replication_state"}
    wait_until("Patroni's fields in the member key", lambda: fields <= set(cluster.member(ours)))
    assert leader.scalar(f"SELECT active FROM pg_replication_slots WHERE slot_name = '{ours.name}'")
    assert cluster.run("patronictl", "version", cluster.scope).count("PostgreSQL") == 3
    topology = cluster.run("patronictl", "topology")
    assert all(node.name in topology for node in cluster.nodes), topology


def test_restart(cluster):
    first, second, ours = cluster.nodes
    for leader in (first, ours):
        cluster.make_leader(leader)
        old_timeline = timeline(leader)
        for tool, node in (("patronictl", ours), ("pgherd", ours), ("pgherd", first), ("pgherd", second)):
            before = start_time(node)
            cluster.run(tool, "restart", cluster.scope, node.name, "--force", prints=patronictl.RESTARTED.format(node.name))
            cluster.wait_settled(leader)
            assert start_time(node) > before
        assert timeline(leader) == old_timeline


def test_scheduled_restart_can_be_cancelled(cluster):
    for node in cluster.nodes[1:]:
        for tool, other_tool in TOOL_PAIRS:
            target = (cluster.scope, node.name)
            cluster.run(tool, "restart", *target, "--scheduled", from_now(hours=1), "--force", prints=patronictl.RESTART_SCHEDULED.format(node.name))
            wait_until("a scheduled restart in the member key", lambda: "schedule" in cluster.member(node).get("scheduled_restart", {}))
            cluster.run(other_tool, "flush", *target, "restart", "--force", prints=patronictl.RESTART_FLUSHED.format(node.name))
            wait_until("no scheduled restart in the member key", lambda: "scheduled_restart" not in cluster.member(node))


def test_reinitialize(cluster, ledger):
    first, second, ours = cluster.nodes
    ledger.write()
    cases = (
        (first, ours, "patronictl"),
        (second, ours, "patronictl", "--from-leader"),
        (first, ours, "pgherd"),
        (ours, second, "pgherd"),
        (ours, first, "patronictl"),
    )
    for leader, replica, tool, *options in cases:
        cluster.make_leader(leader)
        marker = replica.data_dir / OLD_RELATION
        marker.touch()
        output = cluster.run(tool, "reinit", cluster.scope, replica.name, "--force", "--wait", *options, prints=patronictl.REINIT_STARTED.format(replica.name))
        assert patronictl.REINIT_COMPLETED.format(replica.name) in output
        wait_until("a new data directory", lambda: not marker.exists())
        cluster.wait_settled(leader)
    ledger.wait_replicated()


def test_maintenance_mode(cluster):
    first, _, ours = cluster.nodes
    for leader in (first, ours):
        cluster.make_leader(leader)
        for tool, other_tool in TOOL_PAIRS:
            cluster.run(tool, "pause", "--wait", prints=patronictl.PAUSED)
            assert [cluster.member(node).get("pause") for node in cluster.nodes] == [True] * 3
            cluster.run(other_tool, "list", prints=patronictl.MAINTENANCE_MODE)
            assert [status(node).get("pause") for node in cluster.nodes] == [True] * 3
            cluster.run(other_tool, "resume", "--wait", prints=patronictl.RESUMED)
            assert not any(cluster.member(node).get("pause") for node in cluster.nodes)
        cluster.wait_settled(leader)


def test_parameter_is_reloaded_on_all_members(cluster):
    first, _, ours = cluster.nodes
    for leader, tool, value in ((first, "patronictl", "7MB"), (ours, "patronictl", "9MB"), (ours, "pgherd", "11MB"), (first, "pgherd", "13MB")):
        cluster.make_leader(leader)
        cluster.edit_config(tool, "-p", f"work_mem={value}")
        for node in cluster.nodes:
            wait_until(f"work_mem = {value} on {node}", lambda: node.scalar("SHOW work_mem") == value)


def test_parameter_that_requires_a_restart(cluster):
    leader = cluster.wait_settled()
    cluster.edit_config("patronictl", "-p", "max_connections=120")
    wait_until("a pending restart on all members", lambda: all(cluster.member(node).get("pending_restart") for node in cluster.nodes))
    for node in cluster.nodes:
        assert cluster.member(node)["pending_restart_reason"] == {"max_connections": {"old_value": "100", "new_value": "120"}}
    # Replicas first: their value must not be lower than the primary's.
    for tool, role, node in (("patronictl", "replica", cluster.others(leader)[0]), ("pgherd", "leader", leader)):
        cluster.run(tool, "restart", cluster.scope, "--role", role, "--pending", "--force", prints=patronictl.RESTARTED.format(node.name))
        cluster.wait_settled()
    for node in cluster.nodes:
        assert node.scalar("SHOW max_connections") == "120"
        wait_until(f"no pending restart on {node}", lambda: not cluster.member(node).get("pending_restart"))


def test_minimum_ttl_of_patroni_applies(cluster):
    """A member's lease gets a new ttl immediately.

    The lease of the leader lock gets it when the leader changes.
    """
    first, _, ours = cluster.nodes

    def granted_ttl(key):
        return int(cluster.etcd.lease(cluster.key_path(key)).get("grantedTTL", 0))

    cluster.make_leader(first)
    for ttl, granted in ((25, 25), (5, 20)):
        cluster.edit_config("pgherd", "-s", f"ttl={ttl}")
        wait_until(f"a lease of {granted} s", lambda: granted_ttl(f"members/{ours.name}") == granted)
    cluster.make_leader(ours)
    assert granted_ttl("leader") == 20
    cluster.edit_config("patronictl", "-s", "ttl=20")
    cluster.wait_settled(ours)


def migrate(cluster, node, product):
    """Replaces the agent of a replica, keeping its configuration file and data directory."""
    leader = cluster.leader()
    marker = node.data_dir / OLD_RELATION
    marker.touch()
    node.terminate()
    node.product = product
    node.start()
    cluster.wait_settled(leader)
    assert marker.exists(), f"{node} was reinitialized"
    marker.unlink()


def migrate_in_maintenance_mode(cluster, node, product):
    """Replaces the agent of any member while PostgreSQL keeps running."""
    leader = cluster.leader()
    cluster.run("patronictl", "pause", "--wait", prints=patronictl.PAUSED)
    started, old_timeline = start_time(node), timeline(leader)
    node.terminate()
    assert start_time(node) == started
    node.product = product
    node.start()
    wait_until(f"{node} manages PostgreSQL", lambda: status(node)["state"] == "running" and cluster.member(node).get("pause") is True)
    wait_until("the leader passes its health check", lambda: cluster.leader() is leader and leader.rest.healthy("/primary"))
    cluster.run("patronictl", "resume", "--wait", prints=patronictl.RESUMED)
    cluster.wait_settled(leader)
    assert (start_time(node), timeline(leader)) == (started, old_timeline)


def test_in_place_migration_and_rollback(cluster, ledger, pgherd, patroni):
    first, second, ours = cluster.nodes
    cluster.make_leader(first)
    migrate(cluster, second, pgherd)
    cluster.change_leader(ledger, "patronictl", "switchover", second)
    migrate(cluster, first, pgherd)
    cluster.change_leader(ledger, "patronictl", "switchover", first)
    migrate_in_maintenance_mode(cluster, first, patroni)
    migrate(cluster, second, patroni)
    cluster.change_leader(ledger, "pgherd", "switchover", ours)
    cluster.change_leader(ledger, "pgherd", "switchover", first)
    migrate_in_maintenance_mode(cluster, first, pgherd)
    migrate_in_maintenance_mode(cluster, second, pgherd)
    migrate_in_maintenance_mode(cluster, second, patroni)
    cluster.change_leader(ledger, "patronictl", "switchover", ours)
    migrate(cluster, first, patroni)
