"""The standby that stays on the old version is one that the cluster can spare, and that a revert can promote."""

from pathlib import Path

from harness.clients import query
from harness.products import Product
from harness.wait import wait_until

from .binaries import NEW, OLD
from .cluster import ASYNCHRONOUS, CHECK, CONFIRM, DYNAMIC, UPGRADE, UpgradeCluster, UpgradeNode


def assert_cannot_keep(cluster: UpgradeCluster, node: UpgradeNode) -> None:
    postmasters = cluster.postmasters()
    with cluster.writers() as writers:
        for command in (CHECK, UPGRADE):
            assert "cannot keep" in cluster.run(*command, "--keep", node.name, exit_code=1)
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
    assert cluster.postmasters() == postmasters
    cluster.wait_for_cleanup()


def test_a_standby_that_the_users_quorum_needs(scratch_dir: Path, pgherd: Product) -> None:
    with UpgradeCluster(scratch_dir, pgherd, ASYNCHRONOUS) as cluster:
        primary = cluster.bootstrap()
        cluster.patch_config({"postgresql": {"parameters": {"synchronous_standby_names": "ANY 2 (*)"}}})
        wait_until("commits wait for both standbys", lambda: primary.query("SELECT sync_state FROM pg_stat_replication") == [("quorum",)] * 2, 30)
        assert_cannot_keep(cluster, cluster.others(primary)[0])

        cluster.run(*UPGRADE)
        assert cluster.kept() is None
        query(primary.conninfo(), "INSERT INTO ledger VALUES (0)")
        assert cluster.wait_settled(NEW) is primary
        assert primary.scalar("SHOW synchronous_standby_names") == "ANY 2 (*)"


def test_the_upstream_of_a_cascading_standby(scratch_dir: Path, pgherd: Product) -> None:
    with UpgradeCluster(scratch_dir, pgherd, ASYNCHRONOUS) as cluster:
        primary = cluster.bootstrap()
        # The last member would be kept if nothing depended on it.
        cascading, upstream = cluster.others(primary)

        def wait_for_cascade(version: int) -> None:
            def streams() -> bool:
                assert (primary.streaming_standbys(), upstream.streaming_standbys()) == ({upstream.name}, {cascading.name})
                assert cluster.json_key(f"members/{cascading.name}").get("replication_state") == "streaming"
                return all(node.version() == version for node in cluster.nodes)

            wait_until(f"{cascading} streams from {upstream} on PostgreSQL {version}", streams)

        cascading.set_tags(replicatefrom=upstream.name)
        wait_for_cascade(OLD)
        assert_cannot_keep(cluster, upstream)

        cluster.run(*UPGRADE)
        assert cluster.kept() is not upstream
        if cluster.kept():
            cluster.run(*CONFIRM)
        wait_for_cascade(NEW)
        primary.query("INSERT INTO ledger VALUES (0)")
        cluster.wait_for_replay()


def test_the_only_standby_in_strict_synchronous_mode(scratch_dir: Path, pgherd: Product) -> None:
    with UpgradeCluster(scratch_dir, pgherd, DYNAMIC | {"synchronous_mode_strict": True}, size=2) as cluster:
        # In strict mode, the commits of bootstrap() would wait for the standby, which is cloned after them.
        cluster.nodes[0].connect_options = {"options": "-c synchronous_commit=local"}
        primary = cluster.bootstrap()
        primary.connect_options = {}
        assert_cannot_keep(cluster, cluster.others(primary)[0])
        cluster.run(*CHECK)
        assert cluster.kept() is None


def test_a_nofailover_member(cluster: UpgradeCluster) -> None:
    standby = cluster.asynchronous_standby()
    standby.set_tags(nofailover=True)
    assert_cannot_keep(cluster, standby)
    cluster.run(*CHECK)
    assert cluster.kept() is not standby
    standby.set_tags()
    cluster.wait_for_cleanup()
