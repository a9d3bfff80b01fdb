"""`hot_standby_feedback` lets `pg_dump` complete on a standby, and a logical slot enables it."""

import contextlib
import subprocess
from collections.abc import Iterator

from harness.node import Node
from harness.wait import wait_until

from .cluster import SHORT_TTL, BusyCluster
from .variants import variants

DUMP_SESSION = "SELECT backend_xmin::text FROM pg_stat_activity WHERE application_name = 'pg_dump' AND wait_event = 'ClientWrite'"


@contextlib.contextmanager
def slow_dump(cluster: BusyCluster, standby: Node) -> Iterator[subprocess.Popen[bytes]]:
    """Yields a `pg_dump` that is blocked in the middle of a table until its output is read."""
    command = [cluster.bin_dir / "pg_dump", "--table=sales", "--dbname", standby.conninfo(connect_timeout=10)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as dump:
        try:
            wait_until("pg_dump copies the table", lambda: standby.scalar(DUMP_SESSION))
            yield dump
        finally:
            dump.kill()


def configure(cluster: BusyCluster, standby: Node, name: str, value: str) -> None:
    cluster.run("edit-config", "-p", f"{name}={value}", "--force")
    wait_until(f"{name} is {value}", lambda: standby.scalar(f"SHOW {name}") == value)


def vacuum_rows(cluster: BusyCluster, primary: Node) -> None:
    primary.query("UPDATE stock SET amount = amount + 1")
    # A transaction that was open during the update could keep VACUUM from removing the old row.
    cluster.wait_for_writes()
    primary.query("VACUUM stock")
    cluster.wait_for_writes()


@variants("witness")
def test_pg_dump_completes_on_a_standby_with_the_parameter_from_the_hint(cluster) -> None:
    # With an unlimited delay, a conflict that would cancel the dump blocks replay instead.
    parameters = {"hot_standby_feedback": "off", "max_standby_streaming_delay": "-1", "wal_receiver_status_interval": 1}
    primary = cluster.bootstrap(**SHORT_TTL, postgresql={"parameters": parameters})
    (standby,) = cluster.others(primary)
    primary.query("CREATE TABLE sales AS SELECT repeat('x', 1000) FROM generate_series(1, 30000); CREATE TABLE stock AS SELECT 1 AS amount")
    cluster.wait_for_replay(primary)
    with slow_dump(cluster, standby):
        vacuum_rows(cluster, primary)
        (text,) = cluster.wait_for_problem(primary, "replay_stalled", standby)
        assert "pgherd edit-config -p hot_standby_feedback=on" in text
        assert "max_standby_streaming_delay" not in text
    cluster.wait_for_replay(primary)

    configure(cluster, standby, "hot_standby_feedback", "on")
    with slow_dump(cluster, standby) as dump:
        feedback = f"SELECT xmin::text FROM pg_replication_slots WHERE slot_name = '{standby.name}'"
        wait_until("the primary knows the snapshot", lambda: int(primary.scalar(feedback) or 2**32) <= int(standby.scalar(DUMP_SESSION)))
        vacuum_rows(cluster, primary)
        cluster.wait_for_replay(primary)
        output, errors = dump.communicate(timeout=60)
        assert (dump.returncode, errors, output.count(b"x" * 1000)) == (0, b"", 30000)


@variants("witness")
def test_a_standby_reports_that_a_slot_overrides_the_configured_value(cluster) -> None:
    primary = cluster.bootstrap(**SHORT_TTL, postgresql={"parameters": {"hot_standby_feedback": "off", "wal_level": "logical"}})
    (standby,) = cluster.others(primary)

    def state() -> tuple[str, bool]:
        conditions = standby.rest.get("/patroni").json()["pgherd"]["conditions"]
        return standby.scalar("SHOW hot_standby_feedback"), any(condition["id"] == "standby_feedback_forced" for condition in conditions)

    assert state() == ("off", False)
    primary.query("SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
    wait_until("the override is reported", lambda: state() == ("on", True))
    configure(cluster, standby, "hot_standby_feedback", "on")
    wait_until("the advice ends", lambda: state() == ("on", False))
