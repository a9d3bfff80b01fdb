"""Switchover and failover between pgherd and Patroni members."""

import time

import pytest

from harness.wait import wait_until

from . import patronictl
from .cluster import DYNAMIC, TOOL_PAIRS, from_now, status, timeline

pytestmark = pytest.mark.scenario


@pytest.mark.smoke
def test_switchover_in_all_directions(cluster, ledger):
    first, second, ours = cluster.nodes
    cluster.make_leader(first)
    for tool, candidate in (("patronictl", ours), ("pgherd", second), ("pgherd", ours), ("patronictl", first)):
        cluster.change_leader(ledger, tool, "switchover", candidate)


def test_manual_failover_in_all_directions(cluster, ledger):
    first, second, ours = cluster.nodes
    cluster.make_leader(first)
    for tool, candidate in (("patronictl", ours), ("patronictl", second), ("pgherd", ours), ("pgherd", first)):
        cluster.change_leader(ledger, tool, "failover", candidate)


def test_switchover_without_a_candidate(cluster):
    ours = cluster.nodes[2]
    cluster.make_leader(ours)
    old_timeline = timeline(ours)
    output = cluster.run("patronictl", "switchover", "--force")
    leader = cluster.leader()
    assert leader not in (None, ours)
    assert patronictl.SWITCHED_OVER.format(leader.name) in output
    cluster.assert_promoted(leader, old_timeline)


def shut_down_leader(cluster, ledger, old):
    """Stops and restarts the leader's agent under load, and returns the successor."""
    old_timeline = timeline(old)
    with ledger.writing():
        old.terminate()
        new = cluster.wait_new_leader(old)
    old.start()
    cluster.assert_promoted(new, old_timeline)
    ledger.wait_replicated()
    return new


def test_graceful_shutdown_of_a_pgherd_leader(cluster, ledger):
    ours = cluster.nodes[2]
    cluster.make_leader(ours)
    shut_down_leader(cluster, ledger, ours)


def test_graceful_shutdown_of_a_patroni_leader(cluster, ledger):
    first, second, ours = cluster.nodes
    cluster.make_leader(first)
    cluster.set_tags(second, "patronictl", nofailover=True)
    assert shut_down_leader(cluster, ledger, first) is ours
    cluster.set_tags(second, "patronictl")


def diverge(node):
    """Starts a crashed primary without TCP, and commits a row that no other member has."""
    options = f"-c listen_addresses= -c port={node.port} -c archive_mode=off -c synchronous_standby_names="
    node.run_postgres_tool("pg_ctl", "-w", "-t", "60", "-o", options, "start")
    try:
        node.query("INSERT INTO diverged VALUES (1)", host=str(node.home))
    finally:
        node.run_postgres_tool("pg_ctl", "-w", "-m", "immediate", "stop")


def crash_leader(cluster, ledger):
    """Kills the leader's node and restarts it on a diverged timeline. Returns the successor."""
    old = cluster.leader()
    old_timeline = timeline(old)
    # pg_rewind does not touch an unmodified table, whereas a new base backup rewrites it.
    unmodified_table = old.data_dir / old.scalar("SELECT pg_relation_filepath('information_schema.sql_parts')")
    modified_at = unmodified_table.stat().st_mtime_ns
    ledger.write()
    ledger.wait_replicated()

    old.kill()
    new = cluster.wait_new_leader(old)
    ledger.write()
    diverge(old)
    old.start()

    cluster.assert_promoted(new, old_timeline)
    ledger.wait_replicated()
    assert unmodified_table.stat().st_mtime_ns == modified_at, f"{old} was reinitialized instead of rewound"
    return new


def test_failover_from_patroni_to_pgherd(cluster, ledger):
    first, second, ours = cluster.nodes
    cluster.make_leader(first)
    cluster.set_tags(second, "patronictl", nofailover=True)
    assert crash_leader(cluster, ledger) is ours
    cluster.set_tags(second, "pgherd")


def test_failover_from_pgherd_to_patroni(cluster, ledger):
    cluster.make_leader(cluster.nodes[2])
    crash_leader(cluster, ledger)


def test_failover_from_patroni_to_either_product(cluster, ledger):
    cluster.make_leader(cluster.nodes[1])
    crash_leader(cluster, ledger)


def test_reserved_timelines(cluster, ledger):
    """Patroni ignores the `timeline` key and can use a reserved number.

    It follows across the gap that pgherd leaves.
    """
    first, second, ours = cluster.nodes
    cluster.make_leader(first)
    start = timeline(first)

    def switch_to(node):
        cluster.change_leader(ledger, "patronictl", "switchover", node)
        return timeline(node)

    cluster.etcd.put(cluster.key_path("timeline"), str(start + 1))
    assert switch_to(second) == start + 1
    assert switch_to(ours) == start + 2
    cluster.etcd.put(cluster.key_path("timeline"), str(start + 5))
    switch_to(first)
    assert switch_to(ours) == start + 6
    switch_to(second)


def schedule_switchover(cluster, tool, leader, candidate, **delay):
    arguments = ["--leader", leader.name, "--candidate", candidate.name, "--scheduled", from_now(**delay)]
    cluster.run(tool, "switchover", "--force", *arguments, prints=patronictl.SWITCHOVER_SCHEDULED)


def test_scheduled_switchover_can_be_cancelled(cluster):
    first, _, ours = cluster.nodes
    for leader, candidate in ((ours, first), (first, ours)):
        cluster.make_leader(leader)
        for tool, other_tool in TOOL_PAIRS:
            schedule_switchover(cluster, tool, leader, candidate, hours=1)
            cluster.run(other_tool, "list", prints=patronictl.SWITCHOVER_PENDING)
            assert cluster.json_key("failover")["member"] == candidate.name
            cluster.run(other_tool, "flush", cluster.scope, "switchover", "--force", prints=patronictl.SWITCHOVER_FLUSHED)
            assert cluster.key("failover") == "{}"
        cluster.wait_settled(leader)


def test_scheduled_switchover_runs(cluster, ledger):
    first, _, ours = cluster.nodes
    for leader, candidate, tool in ((ours, first, "patronictl"), (first, ours, "pgherd")):
        cluster.make_leader(leader)
        old_timeline = timeline(leader)
        with ledger.writing():
            schedule_switchover(cluster, tool, leader, candidate, seconds=8)
            assert cluster.wait_new_leader(leader) is candidate
        cluster.assert_promoted(candidate, old_timeline)
        ledger.wait_replicated()


def test_failsafe_mode_keeps_the_leader_during_an_etcd_outage(cluster):
    first, _, ours = cluster.nodes
    (etcd,) = cluster.etcd.members
    cluster.edit_config("patronictl", "-s", "failsafe_mode=true")
    for leader in (first, ours):
        cluster.make_leader(leader)
        old_timeline = timeline(leader)
        wait_until("all members in the failsafe key", lambda: set(cluster.json_key("failsafe")) == {node.name for node in cluster.nodes})
        etcd.freeze()
        try:
            wait_until("failsafe mode on the leader", lambda: status(leader).get("failsafe_mode_is_active"), 60)
            wait_until("an outage of twice the ttl", lambda: time.time() - status(leader)["dcs_last_seen"] > 2 * DYNAMIC["ttl"])
            assert [node for node in cluster.nodes if node.rest.healthy("/primary")] == [leader]
            leader.query("SELECT pg_create_restore_point('during the outage')")
        finally:
            etcd.thaw()
        cluster.wait_settled(leader)
        assert timeline(leader) == old_timeline
    cluster.edit_config("pgherd", "-s", "failsafe_mode=null")
