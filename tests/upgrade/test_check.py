"""`pgherd upgrade --check` finds each obstacle, and changes nothing."""

import shutil
from pathlib import Path

from harness.host import LOOPBACK, Host
from harness.wait import wait_until

from .binaries import NEW, OLD, installed
from .cluster import CHECK, UPGRADE, UpgradeCluster


def check(cluster: UpgradeCluster, *obstacle: str, command: tuple[str, ...] = CHECK) -> str:
    """Expects an error line that contains all words of `obstacle`, or success if there are none."""

    def state() -> object:
        files = {str(path): path.read_text() for node in cluster.nodes for path in node.data_dir.glob("*.conf")}
        entries = [sorted(path.name for path in directory.iterdir()) for node in cluster.nodes for directory in (node.data_dir, node.tablespace)]
        return cluster.postmasters(), cluster.key("leader"), cluster.key("initialize"), cluster.key("config"), files, entries

    before = state()
    with cluster.writers() as writers:
        output = cluster.run(*command, exit_code=1 if obstacle else 0)
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
    errors = [line for line in output.splitlines() if line.startswith("error")]
    assert any(all(word in line for word in obstacle) for line in errors) if obstacle else not errors, output
    cluster.wait_for_cleanup()
    assert state() == before
    for node in cluster.nodes:
        directories = {Path(f"/proc/{pid}/cwd").resolve() for pid in node.local_pids()}
        assert not [path for path in directories if "upgrade" in str(path).removeprefix(str(node.home))]
    return output


def configure(cluster: UpgradeCluster, **parameters: object) -> None:
    """Changes parameters that need a restart. `None` removes one."""
    cluster.leader().rest.request("PATCH", "/config", {"postgresql": {"parameters": parameters}}).expect(200)
    for node in cluster.nodes:
        wait_until(f"a restart is pending on {node}", lambda node=node: cluster.json_key(f"members/{node.name}").get("pending_restart"))
    cluster.run("restart", cluster.scope, "--rolling", "--force")
    cluster.wait_settled(OLD)


def test_a_healthy_cluster_passes(cluster: UpgradeCluster) -> None:
    assert "writes will wait about" in check(cluster)


def test_a_view_on_a_removed_column(cluster: UpgradeCluster) -> None:
    """`pg_upgrade --check` accepts this view."""
    cluster.leader().query("CREATE VIEW checkpoints AS SELECT checkpoints_timed FROM pg_stat_bgwriter")
    check(cluster, "checkpoints_timed")
    check(cluster, "checkpoints_timed", command=UPGRADE)
    cluster.leader().query("DROP VIEW checkpoints")


def test_a_library_is_missing_on_one_replica(cluster: UpgradeCluster) -> None:
    replica = cluster.others(cluster.leader())[0]
    libraries, incomplete = installed(NEW).parent / "lib", replica.home / "without-hstore"
    shutil.copytree(libraries, incomplete, symlinks=True, ignore=shutil.ignore_patterns("hstore.so"))

    def move_to(host: Host) -> None:
        replica.terminate()
        replica.host = host
        replica.start()
        cluster.wait_settled(OLD)

    # The path of the libraries is compiled in, so the replica needs its own mount namespace.
    move_to(Host(prefix=("unshare", "--mount", "sh", "-c", 'mount --bind "$0" "$1" && shift && exec "$@"', str(incomplete), str(libraries))))
    check(cluster, f"{replica.name}:", "hstore")
    move_to(LOOPBACK)


def test_the_binaries_are_missing_on_one_replica(cluster: UpgradeCluster) -> None:
    replica = cluster.others(cluster.leader())[1]
    replica.binaries.uninstall(NEW)
    check(cluster, f"{replica.name}:", f"PostgreSQL {NEW} is not installed")
    replica.binaries.install(NEW)


def test_a_removed_parameter(cluster: UpgradeCluster) -> None:
    cluster.leader().query("ALTER SYSTEM SET vacuum_defer_cleanup_age = 10")
    check(cluster, "vacuum_defer_cleanup_age")
    cluster.leader().query("ALTER SYSTEM RESET vacuum_defer_cleanup_age")


def test_maintenance_mode(cluster: UpgradeCluster) -> None:
    cluster.run("pause", "--wait")
    check(cluster, "maintenance mode")
    cluster.run("resume", "--wait")


def test_a_prepared_transaction(cluster: UpgradeCluster) -> None:
    configure(cluster, max_prepared_transactions=5)
    cluster.leader().query("BEGIN; INSERT INTO accounts VALUES (0); PREPARE TRANSACTION 'forgotten'")
    check(cluster, "prepared transactions")
    cluster.leader().query("ROLLBACK PREPARED 'forgotten'")


def test_a_logical_slot(cluster: UpgradeCluster) -> None:
    configure(cluster, wal_level="logical")
    primary = cluster.leader()
    slot = {"type": "logical", "database": "postgres", "plugin": "test_decoding"}
    primary.rest.request("PATCH", "/config", {"ignore_slots": [{"name": "changes", **slot}]}).expect(200)
    primary.wait_for_lease_renewals(1)
    primary.query("SELECT pg_create_logical_replication_slot('changes', 'test_decoding')")
    check(cluster, "logical slot changes", "--drop-slots")
    assert "logical slot changes will be lost" in check(cluster, command=(*CHECK, "--drop-slots"))
    primary.query("SELECT pg_drop_replication_slot('changes')")


def test_an_archive_without_after_upgrade(cluster: UpgradeCluster) -> None:
    configure(cluster, archive_mode="on", archive_command="true")
    check(cluster, "after_upgrade")
    configure(cluster, archive_mode="off", archive_command=None)
