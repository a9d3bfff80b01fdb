"""With `failover_consumer_slots`, a logical slot that its consumer has created follows the primary."""

import re

import pytest

from harness.wait import wait_until

from .cluster import SHORT_TTL
from .variants import variants

DEFAULTS = SHORT_TTL | {"postgresql": {"parameters": {"wal_level": "logical"}}}
# Otherwise every slot becomes a failover slot from version 17 on, and pgherd copies none.
COPYING = DEFAULTS | {"manage_synchronized_standby_slots": False}


def logical_slots(node) -> set[str]:
    return {name for (name,) in node.query("SELECT slot_name FROM pg_replication_slots WHERE slot_type = 'logical'")}


@variants("quorum", quorum_pg18=pytest.mark.smoke)
def test_a_consumer_misses_no_row_in_a_rolling_restart_or_a_failover(cluster) -> None:
    assert_no_row_is_missed(cluster, cluster.bootstrap(**COPYING), is_copied=True)


@pytest.mark.parametrize("cluster", [("quorum", 18)], ids=["quorum_pg18"], indirect=True)
def test_with_the_defaults_a_consumer_misses_no_row_and_no_slot_is_copied(cluster) -> None:
    assert_no_row_is_missed(cluster, cluster.bootstrap(**DEFAULTS), is_copied=False)


@pytest.mark.parametrize("cluster", [("quorum", 18)], ids=["quorum_pg18"], indirect=True)
def test_without_the_setting_a_consumer_misses_no_row_and_no_slot_is_copied(cluster) -> None:
    unset = dict.fromkeys(["failover_consumer_slots", "manage_synchronized_standby_slots"])
    assert_no_row_is_missed(cluster, cluster.bootstrap(**DEFAULTS, **unset), is_copied=False)


def assert_no_row_is_missed(cluster, primary, is_copied: bool) -> None:
    primary.query("CREATE TABLE orders (id serial)")
    arguments = {"copied": ""}
    if primary.scalar("SELECT current_setting('server_version_num')::int >= 170000"):
        arguments["native"] = ", failover => true"
    for name, more in arguments.items():
        primary.query(f"SELECT pg_create_logical_replication_slot('{name}', 'test_decoding'{more})")
    received = {name: set() for name in arguments}

    def consume_until_safe(primary) -> None:
        def is_safe() -> bool:
            primary.query("CHECKPOINT")
            for name, ids in received.items():
                changes = primary.query(f"SELECT data FROM pg_logical_slot_get_changes('{name}', NULL, NULL)")
                ids.update(map(int, re.findall(r"orders: INSERT: id\[integer\]:(\d+)", str(changes))))
            return all(set(node.rest.get("/patroni").json()["pgherd"].get("safe_slots", ())) == set(arguments) for node in cluster.others(primary))

        wait_until("all copies are safe", is_safe, interval=1)

    consume_until_safe(primary)
    cluster.assert_commits_waited()
    first, second = cluster.others(primary)
    assert (f"waiting for {first.name} to copy the logical slots first" in second.log_file.read_text()) == is_copied
    # The consumer confirms several times between two advances of the copies, and then pauses.
    for _ in range(8):
        primary.query("SELECT txid_current()")
        consume_until_safe(primary)
    primary.query("INSERT INTO orders SELECT FROM generate_series(1, 100)")
    cluster.cli("restart", cluster.scope, "--rolling", "--force").check_returncode()
    primary = cluster.assert_recovers()
    consume_until_safe(primary)
    primary.query("INSERT INTO orders SELECT FROM generate_series(1, 100)")
    with primary.vanished():
        cluster.wait_for_writes()
    primary = cluster.assert_recovers()
    consume_until_safe(primary)
    assert {len(ids) for ids in received.values()} == {200}

    for name in arguments:
        primary.query(f"SELECT pg_drop_replication_slot('{name}')")
    wait_until("the copies are dropped", lambda: not any(map(logical_slots, cluster.nodes)))


@variants("witness")
def test_only_an_operator_restarts_the_last_synchronous_standby(cluster) -> None:
    primary = cluster.bootstrap(**COPYING)
    (standby,) = cluster.others(primary)
    primary.query("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
    assert "run pgherd restart" in cluster.wait_for_problem(primary, "slot_warning", standby)[0]
    cluster.assert_commits_waited()
    cluster.cli("restart", cluster.scope, "--rolling", "--force").check_returncode()
    assert cluster.assert_recovers() is standby
    assert logical_slots(standby) == {"cdc"}

    primary.terminate()
    standby.query("SELECT pg_drop_replication_slot('cdc')")
    primary.start()
    wait_until("the former primary drops its copy", lambda: not logical_slots(primary))


@variants("witness")
def test_a_slot_without_a_copy_stays_behind_and_is_not_adopted_again(cluster) -> None:
    primary = cluster.bootstrap(**DEFAULTS)
    (standby,) = cluster.others(primary)
    native = ", failover => true" if primary.scalar("SELECT current_setting('server_version_num')::int >= 170000") else ""
    primary.query(f"SELECT pg_create_logical_replication_slot('cdc', 'test_decoding'{native})")
    wait_until("the slot is listed", lambda: "pgherd_consumer_slots" in cluster.json_key("status"))
    primary.terminate()
    primary.start()
    assert cluster.assert_recovers() is standby
    cluster.wait_for_problem(standby, "slot_left_behind", primary)
    cluster.cli("switchover", "--force").check_returncode()
    assert cluster.assert_recovers() is primary
    primary.wait_for_lease_renewals(2)
    assert "pgherd_consumer_slots" not in cluster.json_key("status")
    cluster.wait_for_problem(standby, "slot_left_behind", primary)
