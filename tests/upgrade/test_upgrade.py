"""An upgrade without faults, under writes through PgBouncer."""

from harness.wait import wait_until

from .binaries import NEW, OLD
from .cluster import UPGRADE, UpgradeCluster, longest_wait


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
            wait_until(f"{node} reports the phase", lambda node=node: node.rest.get("/upgrade").json()["phase"] == "unconfirmed", 10)

        kept = next(node for node in cluster.nodes if node.name == cluster.upgrade()["kept"])
        assert (kept.data_dir / "PG_VERSION").read_text() == f"{OLD}\n"
        assert not kept.postgres_pids()
        kept.rest.get("/replica").expect(503)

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


def test_a_lagging_replica_is_never_linked(cluster: UpgradeCluster) -> None:
    """The replica misses an update that changes the size of no file."""
    primary, inodes = cluster.leader(), cluster.inodes()
    (lagging,) = cluster.others(primary, *cluster.synchronous_standbys())
    size = "SELECT pg_relation_size('accounts')"

    def stage() -> str:
        return cluster.json_key(f"members/{lagging.name}").get("pgherd_operation", {}).get("stage")

    with cluster.writers() as writers:
        primary.binaries.hold("checking")
        with cluster.background(*UPGRADE, "--keep", "none"):
            primary.binaries.wait_until_held("checking")
            wait_until(f"{lagging} has passed its check", lambda: stage() == "checked")
            lagging.query("SELECT pg_wal_replay_pause()")
            wait_until("replay is paused", lambda: lagging.scalar("SELECT pg_get_wal_replay_pause_state()") == "paused")
            primary.query("UPDATE accounts SET balance = 1 WHERE id <= 50")
            assert lagging.scalar(size) == primary.scalar(size)
            assert lagging.scalar("SELECT sum(balance) FROM accounts") == 0
            primary.binaries.release("checking")
            assert cluster.wait_for_phase("finishing", "done", "aborted") != "aborted", cluster.upgrade()
            cluster.wait_for_writes(writers)
            cluster.wait_settled(NEW, 180)
            cluster.wait_for_phase("done")
        assert lagging.scalar("SELECT sum(balance) FROM accounts") == 50
        assert writers.failures() == []
        cluster.assert_same_data(writers)
    print(f"{lagging} {'replayed the update before it linked' if lagging.inode() == inodes[lagging.name] else 'was reinitialized'}")
