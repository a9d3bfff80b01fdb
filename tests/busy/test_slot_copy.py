"""A standby must restart to install a logical slot that PostgreSQL does not synchronize."""

import pytest

from harness.wait import wait_until


@pytest.mark.smoke
@pytest.mark.parametrize("cluster", [pytest.param(("witness", 15), id="witness_pg15")], indirect=True)
def test_a_slot_that_cannot_be_copied_does_not_release_the_synchronous_standby(cluster) -> None:
    primary = cluster.bootstrap(
        ignore_slots=[{"name": "idle"}],
        loop_wait=2,
        postgresql={"parameters": {"wal_level": "logical", "wal_keep_size": "16MB"}},
    )
    (standby,) = cluster.others(primary)
    needed = primary.scalar("SELECT pg_walfile_name(lsn) FROM pg_create_logical_replication_slot('idle', 'pgoutput')")

    def recycle_wal() -> bool:
        primary.query("SELECT pg_switch_wal()")
        primary.query("CHECKPOINT")
        standby.query("CHECKPOINT")
        return standby.scalar(f"SELECT min(name) > '{needed}' FROM pg_ls_waldir()")

    wait_until("the standby has removed the WAL that the slot needs", recycle_wal, interval=1)
    slot = "slots.idle={type: logical, database: postgres, plugin: pgoutput}"
    cluster.cli("edit-config", "--force", "--set", slot, "--set", "ignore_slots=null", node=primary).check_returncode()
    wait_until("the copy fails", lambda: "could not copy any slot" in standby.log_file.read_text())
    cluster.assert_recovers()
    cluster.assert_commits_waited()


@pytest.mark.parametrize("cluster", [pytest.param(("quorum", 18), id="quorum_pg18")], indirect=True)
def test_a_permanent_slot_without_a_consumer_does_not_block_a_switchover(cluster) -> None:
    first = cluster.bootstrap(loop_wait=2, postgresql={"parameters": {"wal_level": "logical"}})
    cluster.run("edit-config", "--force", "--set", "slots.idle={type: logical, database: postgres, plugin: test_decoding}")

    def is_safe(node) -> bool:
        return node.rest.get("/patroni").json()["pgherd"].get("safe_slots") == ["idle"]

    wait_until("all copies are safe", lambda: all(map(is_safe, cluster.nodes)), timeout=240, interval=1)
    first.query("CREATE TABLE orders AS SELECT 7 AS id")
    cluster.wait_synchronous()
    cluster.run("switchover", "--force")
    second = cluster.assert_recovers()

    # The former primary must replace its slot, and has advanced beyond it.
    wait_until("the former primary has a safe copy", lambda: is_safe(first), timeout=240, interval=1)
    cluster.assert_recovers()
    cluster.run("switchover", "--candidate", first.name, "--force")
    assert cluster.assert_recovers() is first
    assert "id[integer]:7" in str(first.query("SELECT data FROM pg_logical_slot_get_changes('idle', NULL, NULL)"))

    cluster.run("switchover", "--candidate", second.name, "--force")
    assert cluster.assert_recovers() is second
    second.query("INSERT INTO orders VALUES (8)")
    second.query("SELECT pg_logical_slot_get_changes('idle', NULL, NULL)")
    position = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'idle'"

    def is_synchronized() -> bool:
        second.query("CHECKPOINT")
        second.query("SELECT pg_logical_slot_get_changes('idle', NULL, NULL)")
        return first.scalar(f"SELECT ({position}) >= '{consumed}'")

    consumed = second.scalar(position)
    wait_until("PostgreSQL advances the installed copy", is_synchronized, timeout=120, interval=1)


@pytest.mark.parametrize("cluster", [pytest.param(("quorum", 18), id="quorum_pg18")], indirect=True)
def test_slots_fail_over_to_a_cascading_replica_and_back(cluster, monkeypatch) -> None:
    primary = cluster.bootstrap(loop_wait=2, postgresql={"parameters": {"wal_level": "logical"}})
    primary.query("CREATE TABLE orders (id int)")
    cluster.run("edit-config", "--force", "--set", "slots.permanent={type: logical, database: postgres, plugin: test_decoding}")
    primary.query("SELECT pg_create_logical_replication_slot('own', 'test_decoding', failover => true)")
    names = ["own", "permanent"]

    def consume(node) -> list[str]:
        return [str(node.query(f"SELECT data FROM pg_logical_slot_get_changes('{name}', NULL, NULL)")) for name in names]

    def consume_until_safe(node, standby, is_native: bool) -> None:
        def is_safe() -> bool:
            node.query("CHECKPOINT")
            consume(node)
            copies = standby.query(f"SELECT slot_name FROM pg_replication_slots WHERE confirmed_flush_lsn >= '{start}' AND synced = {is_native} ORDER BY 1")
            return copies == [(name,) for name in names] and standby.rest.get("/patroni").json()["pgherd"].get("safe_slots") == names

        start = node.scalar("SELECT pg_current_wal_flush_lsn()")
        wait_until(f"{standby} has current and safe copies", is_safe, timeout=180, interval=1)

    source, replica = cluster.others(primary)
    consume_until_safe(primary, replica, is_native=True)
    node_config = cluster.node_config
    monkeypatch.setattr(cluster, "node_config", lambda node: node_config(node) | {"tags": {"replicatefrom": source.name}})
    replica.write_config()
    cluster.run("reload", "test", replica.name, "--force")
    wait_until("the replica cascades", lambda: replica.name in source.streaming_standbys())
    consume_until_safe(primary, replica, is_native=False)
    # The copies advance.
    consume_until_safe(primary, replica, is_native=False)

    primary.query("INSERT INTO orders VALUES (7)")
    cluster.wait_for_replay(primary)
    cluster.run("failover", "--candidate", replica.name, "--force")
    assert cluster.assert_recovers() is replica
    failover = "SELECT bool_and(failover AND NOT active) FROM pg_replication_slots WHERE slot_type = 'logical'"
    wait_until("both are failover slots again", lambda: replica.scalar(failover))
    assert all("id[integer]:7" in changes for changes in consume(replica))
    consume_until_safe(replica, source, is_native=True)


@pytest.mark.parametrize("cluster", [pytest.param(("quorum", 18), id="quorum_pg18")], indirect=True)
def test_a_replica_that_stops_cascading_keeps_the_copy_of_a_stopped_consumers_slot(cluster, monkeypatch) -> None:
    primary = cluster.bootstrap(loop_wait=2, postgresql={"parameters": {"wal_level": "logical"}})
    source, replica = cluster.others(primary)
    node_config = cluster.node_config

    def set_tags(**tags: str) -> None:
        monkeypatch.setattr(cluster, "node_config", lambda node: node_config(node) | {"tags": tags})
        replica.write_config()
        cluster.run("reload", "test", replica.name, "--force")

    def is_safe() -> bool:
        return replica.rest.get("/patroni").json()["pgherd"].get("safe_slots") == ["own"]

    def consume() -> bool:
        primary.query("CHECKPOINT")
        primary.query("SELECT pg_replication_slot_advance('own', pg_current_wal_flush_lsn())")
        return is_safe()

    set_tags(replicatefrom=source.name)
    primary.query("SELECT pg_create_logical_replication_slot('own', 'test_decoding', failover => true)")
    wait_until("the copy is safe", consume, timeout=180, interval=1)
    position = "SELECT confirmed_flush_lsn FROM pg_replication_slots WHERE slot_name = 'own'"
    wait_until("the copy is current", lambda: replica.scalar(position) == primary.scalar(position))

    set_tags()
    synced = "SELECT synced AND NOT temporary FROM pg_replication_slots WHERE slot_name = 'own'"
    wait_until("PostgreSQL synchronizes the copy", lambda: replica.scalar(synced) and is_safe(), timeout=240, interval=1)
    assert "dropped replication slot own" not in replica.log_file.read_text()
