"""An upgrade without faults, under writes through PgBouncer."""

from pathlib import Path

from harness.products import Product
from harness.wait import wait_until

from .binaries import NEW, OLD
from .cluster import UPGRADE, UpgradeCluster, has_line, longest_wait


def test_upgrade_and_confirm_under_writes(cluster: UpgradeCluster) -> None:
    primary, inodes = cluster.leader(), cluster.inodes()
    with cluster.writers() as writers:
        print(cluster.run(*UPGRADE))
        cluster.wait_for_writes(writers)
        assert (cluster.leader(), primary.version()) == (primary, NEW)
        assert primary.scalar("SELECT count(*) FROM cache") == 100
        for node in cluster.nodes:
            status = node.rest.get("/upgrade").expect(200).json()
            assert (status["from"], status["to"]) == (OLD, NEW)
            wait_until(f"{node} reports the phase", lambda node=node: node.rest.get("/upgrade").expect(200).json()["phase"] == "unconfirmed", 10)

        kept = next(node for node in cluster.nodes if node.name == cluster.upgrade()["kept"])
        assert (kept.data_dir / "PG_VERSION").read_text() == f"{OLD}\n"
        assert not kept.postgres_pids()
        assert not kept.rest.get("/replica").expect(503).is_from_stand_in

        cluster.run("upgrade", "--confirm", "--force")
        assert cluster.wait_settled(NEW) is primary
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
        print(f"longest wait: {longest_wait(writers):.1f} s")
        cluster.assert_same_data(writers)
    assert cluster.inodes() == inodes, "a member was cloned"
    for node in cluster.nodes:
        assert (node.data_dir / "pg_wal").resolve() == node.wal_dir
        assert [link.resolve() for link in (node.data_dir / "pg_tblspc").iterdir()] == [node.tablespace]
    cluster.wait_for_cleanup()

    with cluster.writers() as writers:
        promoted = cluster.switch_over()
        promoted.amcheck()
        assert promoted.scalar("SELECT id FROM accounts WHERE attributes @> 'n=>77'") == 77
        promoted.query("INSERT INTO cache VALUES (1)")
        cluster.add_node()
        cluster.wait_settled(NEW)
        assert writers.failures() == []
        cluster.assert_same_data(writers)


def test_revert_promotes_the_kept_standby(cluster: UpgradeCluster) -> None:
    with cluster.writers() as before:
        pass
    cluster.run(*UPGRADE)
    kept = cluster.upgrade()["kept"]
    cluster.leader().query("CREATE TABLE after_the_upgrade ()")
    cluster.run("upgrade", "--revert", "--force")
    primary = cluster.wait_settled(OLD)
    assert primary.name == kept
    assert primary.scalar("SELECT to_regclass('after_the_upgrade')") is None
    cluster.assert_same_data(before)
    cluster.wait_for_cleanup()

    with cluster.writers() as writers:
        cluster.run(*UPGRADE, "--keep", "none")
        cluster.wait_settled(NEW)
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
        cluster.assert_same_data(writers)


def test_a_lagging_replica_is_never_linked(scratch_dir: Path, pgherd: Product) -> None:
    """The replica misses an update that changes the size of no file."""
    cluster, size = UpgradeCluster(scratch_dir, pgherd), "SELECT pg_relation_size('accounts')"
    for node in cluster.nodes:
        node.overrides = {"pgbouncer": {"pause_timeout": 60}}
    with cluster:
        primary = cluster.bootstrap()
        lagging, inodes = cluster.asynchronous_standby(), cluster.inodes()
        with cluster.writers() as writers, primary.connect(port=primary.pgbouncer_port) as session:
            # The open transaction delays PgBouncer's PAUSE, and thus the shutdown, until after all checks.
            session.execute("BEGIN")
            with cluster.background(*UPGRADE, "--keep", "none"):
                assert cluster.wait_for_phase("stopping", "aborted") == "stopping", cluster.upgrade()
                lagging.pause_replay()
                primary.query("UPDATE accounts SET balance = 1 WHERE id <= 50")
                assert lagging.scalar(size) == primary.scalar(size)
                assert lagging.scalar("SELECT sum(balance) FROM accounts") == 0
                session.execute("COMMIT")
                assert cluster.wait_for_phase("finishing", "done", "aborted") != "aborted", cluster.upgrade()
                cluster.wait_for_writes(writers)
                cluster.wait_settled(NEW, 180)
                cluster.wait_for_phase("done")
            assert lagging.scalar("SELECT sum(balance) FROM accounts") == 50
            assert writers.failures() == []
            cluster.assert_same_data(writers)
        print(f"{lagging} {'replayed the update before it linked' if lagging.inode() == inodes[lagging.name] else 'was reinitialized'}")


def test_a_table_that_cannot_be_analyzed_does_not_block_the_upgrade(cluster: UpgradeCluster) -> None:
    """From version 17 on, ANALYZE evaluates index expressions with a restricted search_path."""
    primary = cluster.leader()
    primary.query("""
        CREATE FUNCTION callee(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN n; END';
        CREATE FUNCTION caller(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN callee(n); END';
        CREATE TABLE fragile AS SELECT generate_series(1, 5000) AS id;
        CREATE INDEX expression_index ON fragile (caller(id));
    """)
    primary.query("CREATE DATABASE reports")
    primary.query("CREATE TABLE totals AS SELECT 1 AS id", dbname="reports")
    with cluster.background(*UPGRADE) as command:
        assert cluster.wait_for_phase("finishing", "unconfirmed", "aborted") != "aborted", cluster.upgrade()
        cluster.wait_for_phase("unconfirmed", timeout=30)
        assert command.wait(30) == 0
    assert has_line(cluster.output(), "warning", "fragile"), cluster.output()
    analyzed = "SELECT relname FROM pg_stat_user_tables WHERE last_analyze IS NOT NULL ORDER BY 1"
    assert primary.query(analyzed) == [("accounts",), ("cache",), ("ledger",)]
    assert primary.query(analyzed, dbname="reports") == [("totals",)]
