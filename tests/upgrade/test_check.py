"""`pgherd upgrade --check` finds each obstacle, and changes nothing."""

import shutil
import subprocess
from pathlib import Path

import pytest

from harness.host import LOOPBACK, Host
from harness.products import Product
from harness.wait import wait_until

from .binaries import NEW, OLD, OLD_HBA_RULE, installed
from .checks import check
from .cluster import CHECK, UPGRADE, Cluster17, UpgradeCluster, has_line, make_directory, write_file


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
    check(cluster, "checkpoints_timed", f"latest minor release of PostgreSQL {NEW}")
    check(cluster, "checkpoints_timed", command=UPGRADE)
    cluster.leader().query("DROP VIEW checkpoints")


def test_an_inherited_column_without_not_null(cluster: UpgradeCluster) -> None:
    """A dump and its restore hide the inconsistency."""
    cluster.leader().query("CREATE TABLE parent (n int NOT NULL); CREATE TABLE child () INHERITS (parent); ALTER TABLE child ALTER n DROP NOT NULL")
    check(cluster, "child.n")
    cluster.leader().query("DROP TABLE parent CASCADE")


def test_a_user_defined_function_in_pg_catalog(cluster: UpgradeCluster) -> None:
    cluster.leader().query("CREATE FUNCTION pg_catalog.nvl(a int, b int) RETURNS int RETURN coalesce(a, b)")
    check(cluster, "pg_catalog.nvl")
    cluster.leader().query("ALTER FUNCTION nvl SET SCHEMA public")
    check(cluster)


def test_an_extension_of_a_dropped_role(cluster: UpgradeCluster) -> None:
    """The role's OID remains in pg_init_privs."""
    primary = cluster.leader()
    primary.query("CREATE ROLE installer SUPERUSER; SET ROLE installer; CREATE EXTENSION pg_buffercache; RESET ROLE")
    primary.query("REASSIGN OWNED BY installer TO postgres; DROP ROLE installer")
    assert ("view pg_buffercache",) in primary.query(check(cluster, "does not exist", "pg_init_privs").split("each database: ")[1].splitlines()[0])
    primary.query("DROP EXTENSION pg_buffercache")


def test_an_object_that_was_added_to_an_extension(cluster: UpgradeCluster) -> None:
    primary = cluster.leader()
    primary.query("CREATE VIEW added AS SELECT checkpoints_timed FROM pg_stat_bgwriter; ALTER EXTENSION hstore ADD VIEW added")
    check(cluster, "checkpoints_timed")
    primary.query("ALTER EXTENSION hstore DROP VIEW added; DROP VIEW added")


def test_a_restore_error_that_does_not_affect_pg_upgrade(cluster: UpgradeCluster) -> None:
    """The script of the extension creates the function under its original name."""
    primary = cluster.leader()
    primary.query("CREATE ROLE shop")
    primary.query("CREATE DATABASE shop OWNER shop TABLESPACE fast")
    primary.query("ALTER DATABASE shop SET default_transaction_read_only = on; SELECT lo_create(0)")
    primary.query("ALTER FUNCTION akeys RENAME TO keys_of; CREATE VIEW keys AS SELECT keys_of(attributes) FROM accounts")
    cluster.wait_for_replay()
    assert has_line(check(cluster), "note", "keys_of")
    cluster.run(*UPGRADE, "--keep", "none")
    assert cluster.wait_settled(NEW).scalar("SELECT count(*) FROM keys") == 10000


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


def test_a_bind_mount_below_the_data_directory(cluster: UpgradeCluster) -> None:
    """A bind mount has the same device number as the data directory."""
    standby = cluster.asynchronous_standby()
    volume, mount_point = make_directory(standby.home / "volume"), make_directory(make_directory(standby.data_dir / "exports") / "daily")
    subprocess.run(["mount", "--bind", volume, mount_point], check=True)
    try:
        check(cluster, f"{standby.name}:", str(mount_point), "mount point")
    finally:
        subprocess.run(["umount", "--lazy", mount_point], check=True)
    shutil.rmtree(mount_point.parent)


def test_symbolic_links_among_the_directories_of_postgresql(cluster: UpgradeCluster) -> None:
    primary, standby = cluster.leader(), cluster.asynchronous_standby()
    inside, in_place = primary.data_dir / "base/pgsql_tmp", standby.data_dir / "pg_stat_tmp"
    for node, link in ((primary, inside), (standby, in_place)):
        if link.exists():
            link.rmdir()
        link.symlink_to(make_directory(node.home / "temporary"))
    output = check(cluster, f"{primary.name}:", "pgsql_tmp", "symbolic link")
    assert has_line(output, "error", f"{standby.name}:", "pg_stat_tmp", "symbolic link"), output
    for link in (inside, in_place):
        link.unlink()
        make_directory(link)


def test_an_existing_staging_directory(cluster: UpgradeCluster) -> None:
    nodes = (cluster.leader(), cluster.asynchronous_standby())
    files = [write_file(node.home / "data.upgrade/plan.txt", node.name) for node in nodes]
    for node in nodes:
        node.foreign_directories.append(node.home / "data.upgrade")
    output = check(cluster, "already exists")
    for node, file in zip(nodes, files, strict=True):
        assert has_line(output, "error", f"{node.name}:", file.parent, "already exists"), output
        assert list(file.parent.iterdir()) == [file]
        assert file.read_text() == node.name
        shutil.rmtree(node.foreign_directories.pop())


@pytest.mark.parametrize("role", ["primary", "standby"])
def test_an_authentication_rule_that_the_new_version_rejects(cluster: UpgradeCluster, role: str) -> None:
    node = cluster.leader() if role == "primary" else cluster.asynchronous_standby()
    node.set_first_hba_rules(OLD_HBA_RULE)
    output = check(cluster, f"{node.name}:", "invalid regular expression")
    assert not [other for other in cluster.others(node) if has_line(output, "error", f"{other.name}:")], output
    node.set_first_hba_rules()


def test_a_different_replication_password(cluster: UpgradeCluster) -> None:
    """The standby streams, but could not authenticate the transfer of the new catalogs."""
    primary, standby = cluster.leader(), cluster.asynchronous_standby()
    primary.set_first_hba_rules("host replication replicator 127.0.0.1/32 trust")
    standby.overrides = {"postgresql": {"authentication": {"replication": {"password": "different"}}}}
    standby.restart_agent()
    cluster.wait_settled(OLD)
    check(cluster, standby.name, "password")
    check(cluster, standby.name, "password", command=UPGRADE)
    standby.overrides = {}
    standby.restart_agent()
    primary.set_first_hba_rules()


def test_paused_replay(cluster: UpgradeCluster) -> None:
    standby = cluster.asynchronous_standby()
    standby.pause_replay()
    check(cluster, standby.name, "replay")
    standby.resume_replay()


def test_replay_is_paused_after_the_check_of_the_standby(cluster: UpgradeCluster) -> None:
    primary, standby, postmasters = cluster.leader(), cluster.asynchronous_standby(), cluster.postmasters()
    earlier_events = len(primary.events("upgrade.phase"))
    with cluster.writers() as writers:
        primary.binaries.hold("checking")
        with cluster.background(*UPGRADE, "--keep", "none") as command:
            primary.binaries.wait_until_held("checking")
            wait_until(f"{standby} has passed its check", lambda: cluster.stage(standby) == "checked")
            standby.pause_replay()
            primary.binaries.release("checking")
            wait_until("the check has ended", lambda: cluster.upgrade()["phase"] != "checking")
            assert cluster.upgrade()["phase"] == "aborted"
            assert command.wait(30) == 1
        assert [error for error in cluster.upgrade()["errors"] if standby.name in error and "replay" in error], cluster.upgrade()
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
    assert "stopping" not in [event["phase"] for event in primary.events("upgrade.phase")[earlier_events:]]
    assert cluster.postmasters() == postmasters
    standby.resume_replay()
    cluster.wait_for_cleanup()


def test_an_unknown_file_among_the_files_of_postgresql_is_noted(cluster: UpgradeCluster) -> None:
    primary, standby = cluster.leader(), cluster.asynchronous_standby()
    names = {primary: "global/notes.txt", standby: "base/1/readme.txt"}
    files = [write_file(node.data_dir / name, "text") for node, name in names.items()]
    output = check(cluster)
    for node, name in names.items():
        assert has_line(output, "note", node.name, name), output
    for file in files:
        file.unlink()


def test_an_index_with_a_changed_icu_collation_needs_consent(scratch_dir: Path, pgherd: Product) -> None:
    """The pinned PostgreSQL 15 lacks ICU, and 17 has the same as 18, so a collation states the version of ICU 72."""
    with Cluster17(scratch_dir, pgherd) as cluster:
        primary = cluster.bootstrap()
        primary.query("CREATE COLLATION outdated (provider = icu, locale = 'en', version = '153.120'); CREATE TABLE people (name text)")
        for index, collation in (("outdated_names", "outdated"), ("current_names", "en-x-icu"), ("bytewise_names", "C")):
            primary.query(f'CREATE INDEX {index} ON people (name COLLATE "{collation}")')
        check(cluster, "outdated_names", "--reindex-later", command=UPGRADE)
        output = check(cluster, command=(*CHECK, "--reindex-later"))
    assert has_line(output, "note", "outdated_names", "REINDEX"), output
    assert "current_names" not in output and "bytewise_names" not in output, output


def test_an_unmanaged_slot_on_a_standby_is_noted(cluster: UpgradeCluster) -> None:
    standby = cluster.asynchronous_standby()
    cluster.patch_config({"ignore_slots": [{"name": "wal_receiver", "type": "physical"}]})
    wait_until(f"{standby} has the configuration", lambda: standby.rest.get("/config").expect(200).json().get("ignore_slots"), 30)
    standby.query("SELECT pg_create_physical_replication_slot('wal_receiver', true)")
    output = check(cluster)
    standby.query("SELECT pg_drop_replication_slot('wal_receiver')")
    assert has_line(output, "note", standby.name, "wal_receiver"), output
    cluster.patch_config({"ignore_slots": None})


def test_an_absent_member_is_noted(cluster: UpgradeCluster) -> None:
    absent = cluster.asynchronous_standby()
    cluster.stop_member(absent)
    with cluster.without(absent):
        output = check(cluster)
    assert has_line(output, "note", absent.name, "will be reinitialized"), output
    absent.start()
