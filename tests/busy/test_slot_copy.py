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
