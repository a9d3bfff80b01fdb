"""A member that would return wrong results serves no clients."""

import shutil

import pytest

from harness.wait import wait_until

from .cluster import SHORT_TTL
from .variants import variants


@variants("quorum", quorum_pg18=pytest.mark.smoke)
def test_a_replica_serves_reads_only_while_it_is_current(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL, postgresql={"parameters": {"max_standby_streaming_delay": -1}})
    isolated, other = cluster.others(primary)
    primary.query("CREATE TABLE orders AS SELECT 1")
    wait_until("the replica has the table", lambda: isolated.scalar("SELECT to_regclass('orders')"))
    wait_until("the replica serves reads", lambda: isolated.rest.healthy("/replica?lag=16MB"))
    with isolated.connect() as reader, reader.transaction():
        # This lock blocks the replay of the TRUNCATE.
        reader.execute("TABLE orders")
        with cluster.network.partitioned([isolated.name], [primary.name, other.name]):
            primary.query("TRUNCATE orders", connect_timeout=10)
            position = primary.scalar("SELECT pg_current_wal_lsn() - '0/0'")
            wait_until("the isolated replica fails", lambda: isolated.rest.get("/replica").status == 503, 3 * SHORT_TTL["ttl"])
            isolated.rest.get("/replica?lag=16MB").expect(503)
            assert other.rest.healthy("/replica")

        # It must replay the missed WAL, not only receive it.
        wait_until("its agent sees the WAL", lambda: cluster.json_key(f"members/{isolated.name}").get("receive_lsn", 0) >= position)
        isolated.rest.get("/replica").expect(503)
    wait_until("the replica serves reads again", lambda: isolated.rest.healthy("/replica?lag=16MB"))
    assert isolated.scalar("SELECT count(*) FROM orders") == 0


@variants("witness")
def test_a_host_without_the_configured_locale_serves_no_reads_and_needs_an_operator(cluster) -> None:
    for node in cluster.nodes:
        shutil.copytree("/usr/lib/locale/C.utf8", node.home / "locale/C.utf8")
        node.environment["LOCPATH"] = str(node.home / "locale")
    primary = cluster.bootstrap(**SHORT_TTL)
    (standby,) = cluster.others(primary)
    shutil.copytree("/usr/lib/locale/C.utf8", primary.home / "locale/de_DE.utf8")
    cluster.rest_with_credentials(primary).request("PATCH", "/config", {"postgresql": {"parameters": {"lc_monetary": "de_DE.utf8"}}}).expect(200)
    wait_until("the standby serves no reads", lambda: standby.rest.get("/replica").status == 503)
    (text,) = cluster.wait_for_problem(primary, "host_unfit", standby)
    assert "lc_monetary" in text and "locales-all" in text
    assert primary.rest.get("/summary", timeout=10).json()["failover"]["answer"] == "no"
    assert "--allow-unfit" in cluster.cli("switchover", "--force").stdout

    with primary.vanished():
        wait_until("the standby is not promoted", lambda: standby.rest.get("/patroni").json()["pgherd"]["reason"]["id"] == "HostUnfit")
        assert standby.scalar("SELECT pg_is_in_recovery()")
        cluster.run("failover", "--candidate", standby.name, "--force", node=standby)
        assert cluster.wait_for_writes() is standby


@variants("witness")
def test_a_server_does_not_start_in_another_time_zone(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    (standby,) = cluster.others(primary)
    standby.terminate()
    cluster.local[standby] = {"parameters": {"timezone": "US/Uninstalled"}}
    standby.write_config()
    standby.start()
    cluster.wait_for_problem(primary, "postgres_setting_rejected", standby)
    wait_until("the start has ended", lambda: cluster.json_key(f"members/{standby.name}")["state"] in ("running", "start failed"))
    standby.rest.get("/health").expect(503)
    assert "tzdata-legacy" in cluster.cli("status").stdout


@variants("quorum")
def test_the_stand_in_of_a_replaced_primary_fails_the_health_check(cluster) -> None:
    former = cluster.bootstrap()
    former.wait_for_lease_renewals(1)
    former.kill_agent()
    wait_until("the stand-in serves", lambda: former.rest.get("/primary").expect(200).is_from_stand_in)
    with cluster.network.partitioned([former.name], [node.name for node in cluster.others(former)]):
        wait_until("a standby is promoted", lambda: any(node.scalar("SELECT NOT pg_is_in_recovery()") for node in cluster.others(former)))
        assert former.scalar("SELECT NOT pg_is_in_recovery()")
        assert not former.rest.healthy("/primary")


@pytest.mark.parametrize("cluster", [("witness", 15)], ids=["witness_pg15"], indirect=True)
def test_a_permanent_slot_that_a_failover_has_lost_stops_its_consumer(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL, postgresql={"parameters": {"wal_level": "logical"}})
    (standby,) = cluster.others(primary)
    slot_type = "SELECT slot_type FROM pg_replication_slots WHERE slot_name = 'feed'"
    copy_file = "FUNCTION pg_read_binary_file(text, bigint, bigint, boolean)"
    # The standby keeps streaming, but cannot copy the slot.
    primary.query(f"ALTER {copy_file} RENAME TO unavailable; ALTER FUNCTION pg_read_binary_file(text) RENAME TO unavailable")
    cluster.run("edit-config", "-s", "slots.feed={type: logical, database: postgres, plugin: pgoutput}", "--force", node=primary)
    wait_until("the slot is published", lambda: "feed" in cluster.json_key("status")["slots"])
    with primary.vanished():
        assert cluster.wait_for_writes() is standby
        assert wait_until("the name is taken", lambda: standby.query(slot_type)) == [("physical",)]
        (text,) = cluster.wait_for_problem(standby, "consumer_ahead", standby)
        assert "lost in a failover" in text
        # A rewind needs these functions.
        for arguments in ("text", "text, bigint, bigint, boolean"):
            standby.query(f"SET synchronous_commit = local; ALTER FUNCTION unavailable({arguments}) RENAME TO pg_read_binary_file")

    # No changes are kept, so nothing prevents a switchover.
    assert cluster.assert_recovers() is standby
    cluster.run("switchover", "--force", node=standby)
    assert cluster.assert_recovers() is primary
    cluster.wait_for_problem(primary, "consumer_ahead", primary)
    assert primary.query(slot_type) == [("physical",)]

    primary.query("SELECT pg_drop_replication_slot('feed')")
    wait_until("the slot is created again", lambda: primary.query(slot_type) == [("logical",)])
    wait_until("the condition ends", lambda: "consumer_ahead" not in dict(cluster.problems(primary)))
    wait_until("the standby has dropped its placeholder", lambda: standby.query(slot_type) != [("physical",)])
