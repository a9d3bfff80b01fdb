"""Unlogged tables, a consumer's own slot and autovacuum's counters do not follow the primary."""

import pytest

from harness.wait import wait_until

from .cluster import SHORT_TTL
from .variants import variants

# Each row of its index takes a second to analyze, once the table `slow` has a row.
SLOW_TABLE = """
    CREATE TABLE slow ();
    CREATE FUNCTION delayed(id int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(1) FROM public.slow; RETURN id; END';
    CREATE TABLE report WITH (autovacuum_analyze_threshold = 10000) AS SELECT generate_series(1, 500) AS id;
    CREATE INDEX ON report (delayed(id));
    INSERT INTO slow DEFAULT VALUES"""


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
    wait_until("the dead rows are counted", lambda: standby.scalar("SELECT pg_stat_get_dead_tuples('orders'::regclass)") == 900)
    cluster.wait_for_problem(standby, "slot_left_behind", primary)
    wait_until("the tables are published", lambda: "carts" in cluster.key(f"members/{standby.name}"))
    assert "writes pause" in cluster.local_cli(standby, "restart", cluster.scope, standby.name, "--force").stderr


@variants("witness")
def test_the_analysis_yields_to_ddl_and_to_drop_database(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL)
    primary.query("CREATE DATABASE shop")
    primary.query(SLOW_TABLE, dbname="shop")
    cluster.cli("switchover", "--force").check_returncode()
    primary = cluster.assert_recovers()
    for database, statement in (("shop", "ALTER TABLE report ADD note text"), ("postgres", "DROP DATABASE shop")):
        wait_until("the table is being analyzed", lambda: primary.query("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'"))
        primary.query(statement, dbname=database, options="-c statement_timeout=30s")
    assert not primary.query("SELECT 1 FROM pg_database WHERE datname = 'shop'")
