"""Unlogged tables, a consumer's own slot and autovacuum's counters do not follow the primary."""

import time

import pytest

from harness.slow import shaped_links
from harness.wait import wait_until

from .cluster import SHORT_TTL
from .variants import variants

# Each row of its index takes a second to analyze, once the table `slow` has a row.
SLOW_TABLE = """
    CREATE TABLE slow ();
    CREATE FUNCTION delayed(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1) FROM public.slow; RETURN id; END';
    CREATE TABLE report (id int) WITH (autovacuum_analyze_threshold = 10000);
    CREATE INDEX ON report (delayed(id));
    INSERT INTO report SELECT generate_series(1, 500);
    INSERT INTO slow DEFAULT VALUES"""

# The rows of each table, and what happens to them. Of a large table, pgherd reads only a sample.
TABLES = {
    "small_analyzed": (900, "ANALYZE {0}"),
    "small_locked": (900, "ANALYZE {0}; SELECT FROM {0} FOR SHARE"),
    "large_analyzed": (250_000, "ANALYZE {0}"),
    "hardly_changed": (9000, "VACUUM ANALYZE {0}; DELETE FROM {0} WHERE id > 8950"),
    "small_deleted": (900, "ANALYZE {0}; DELETE FROM {0} WHERE id <= 100"),
    "small_loaded": (100, "SELECT"),
    "indexed": (30_000, "CREATE INDEX ON {0} (id)"),
    "large_updated": (250_000, "VACUUM ANALYZE {0}; UPDATE {0} SET id = 0 WHERE id BETWEEN 100000 AND 105000"),
}
# Autovacuum stays enabled, but processes nothing.
OPTIONS = "autovacuum_analyze_threshold = 1000000, autovacuum_vacuum_threshold = 1000000, autovacuum_vacuum_insert_threshold = -1"
ANALYZED = "SELECT relname FROM pg_stat_user_tables WHERE last_analyze IS NOT NULL AND relname <> 'ledger'"


def end_first_checkpoint(primary) -> None:
    """The analysis waits for it, and PostgreSQL spreads it over minutes."""
    wait_until("the promotion", lambda: primary.scalar("SELECT NOT pg_is_in_recovery()"))
    primary.query("CHECKPOINT")


def wait_for_analysis(primary) -> None:
    end_first_checkpoint(primary)
    wait_until("the analysis ends", lambda: "finished the analysis after the promotion" in primary.log_file.read_text(), 180)


@variants("witness", witness_pg15=pytest.mark.smoke)
def test_a_rolling_restart_names_what_it_loses_and_restores_the_counters(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL, failover_consumer_slots=False, postgresql={"parameters": {"wal_level": "logical", "autovacuum_naptime": "1h"}})
    (standby,) = cluster.others(primary)
    primary.query("SELECT pg_create_logical_replication_slot('debezium', 'pgoutput')")
    wait_until("the slot is reported", lambda: "logical slot debezium is lost" in cluster.key(f"members/{primary.name}"))
    primary.query("CREATE UNLOGGED TABLE carts (id serial); CREATE UNLOGGED SEQUENCE tickets")
    primary.query("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
    primary.query("DELETE FROM orders WHERE id > 100")

    result = cluster.local_cli(standby, "restart", cluster.scope, "--rolling", "--force")
    result.check_returncode()
    assert "postgres.public.carts" in result.stderr and "debezium" in result.stderr, result
    assert "writes pause" in result.stderr, result
    assert "sequences: postgres.public.carts, postgres.public.tickets" in primary.log_file.read_text()
    assert cluster.assert_recovers() is standby
    end_first_checkpoint(standby)
    wait_until("the dead rows are counted", lambda: standby.scalar("SELECT pg_stat_get_dead_tuples('orders'::regclass)") == 900)
    cluster.wait_for_problem(standby, "slot_left_behind", primary)
    wait_until("the tables are published", lambda: "carts" in cluster.key(f"members/{standby.name}"))
    assert "writes pause" in cluster.local_cli(standby, "restart", cluster.scope, standby.name, "--force").stderr


@variants("witness", witness_pg18=pytest.mark.smoke)
def test_only_changed_tables_are_analyzed_after_a_power_loss(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    (standby,) = cluster.others(primary)
    for name, (rows, statements) in TABLES.items():
        primary.query(f"CREATE TABLE {name} WITH ({OPTIONS}) AS SELECT generate_series(1, {rows}) AS id")
        for statement in statements.format(name).split(";"):
            primary.query(statement)
    with primary.vanished():
        wait_for_analysis(standby)
        assert {name for (name,) in standby.query(ANALYZED)} == {"small_deleted", "small_loaded", "indexed", "large_updated"}


@variants("witness", witness_pg15=pytest.mark.smoke)
def test_the_analysis_slows_down_for_a_slow_link(cluster) -> None:
    """At its initial rate, the analysis would delay commits by five seconds."""
    former = cluster.bootstrap(**SHORT_TTL)
    former.query(f"CREATE TABLE loaded WITH ({OPTIONS}) AS SELECT repeat('x', 1000) FROM generate_series(1, 12000)")
    cluster.run("switchover", "--force")
    primary = cluster.wait_healthy()
    with shaped_links(cluster, mbit=12):
        start = time.monotonic()
        assert not primary.query(ANALYZED)
        wait_for_analysis(primary)
        cluster.wait_for_writes()
    assert primary.query(ANALYZED) == [("loaded",)]
    assert max(ack.at - ack.sent_at for ack in cluster.writers.acks(since=start) if ack.sent_at > start) < 3


@variants("quorum", quorum_pg18=pytest.mark.smoke)
def test_a_frozen_standby_does_not_stop_the_analysis(cluster) -> None:
    former = cluster.bootstrap(**SHORT_TTL, postgresql={"parameters": {"wal_sender_timeout": 0}})
    former.query(f"CREATE TABLE loaded WITH ({OPTIONS}) AS SELECT repeat('x', 1000) FROM generate_series(1, 4000)")
    cluster.run("switchover", "--force")
    primary = cluster.wait_healthy()
    former.freeze()
    assert not primary.query(ANALYZED)
    wait_for_analysis(primary)
    assert primary.query(ANALYZED) == [("loaded",)]


@variants("witness")
def test_the_analysis_yields_to_ddl_and_to_drop_database(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    primary.query("CREATE DATABASE shop")
    primary.query(SLOW_TABLE, dbname="shop")
    cluster.cli("switchover", "--force").check_returncode()
    primary = cluster.assert_recovers()
    end_first_checkpoint(primary)
    for database, statement in (("shop", "ALTER TABLE report ADD note text"), ("postgres", "DROP DATABASE shop")):
        wait_until("the table is being analyzed", lambda: primary.query("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
        primary.query(statement, dbname=database, options="-c statement_timeout=30s")
    assert not primary.query("SELECT 1 FROM pg_database WHERE datname = 'shop'")
