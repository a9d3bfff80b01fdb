"""S3, the user's own pgbackrest.conf, block incremental backups, and a repository across a major upgrade."""

import os
import re
import shutil
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import NEW, OLD, installed
from upgrade.cluster import ASYNCHRONOUS, REVERT, UPGRADE, make_directory, merged, write_file

from .cluster import FINISH, Accident, BackupCluster, back_up_damaged_page
from .s3 import SECRET, s3_repository


def drop_and_restore(cluster: BackupCluster) -> None:
    cluster.bootstrap()
    with cluster.writers() as writers:
        accident = Accident(cluster, writers)
        cluster.run(*accident.command)
        cluster.run(*FINISH)
        cluster.wait_settled(OLD)
        accident.assert_undone()


def test_s3(scratch_dir: Path, pgherd: Product) -> None:
    cluster = BackupCluster(scratch_dir, pgherd)
    with s3_repository(scratch_dir / "s3") as cluster.backup, cluster:
        drop_and_restore(cluster)
        for node in cluster.nodes:
            assert SECRET not in f"{node.log()}{cluster.key(f'members/{node.name}')}{node.query('SHOW ALL')}{node.backups()}"


def test_a_reload_applies_a_new_s3_key(scratch_dir: Path, pgherd: Product) -> None:
    cluster = BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 1)
    with s3_repository(scratch_dir / "s3") as cluster.backup, cluster:
        node = cluster.bootstrap()
        cluster.backup["options"]["repo1-s3-key"] = "rotated"
        node.write_config()
        cluster.run("reload", cluster.scope, "--force")
        generated = node.home / "data.pgherd/backup/pgbackrest.conf"
        wait_until("archive_command has the new key", lambda: "repo1-s3-key=rotated" in generated.read_text())
        assert "restart pgherd" not in node.log()


def test_a_configuration_file_of_the_user(scratch_dir: Path, pgherd: Product) -> None:
    cluster = BackupCluster(scratch_dir, pgherd)
    for node in cluster.nodes:
        text = f"[global]\nrepo1-path={cluster.repository}\nlock-path={node.home}/lock\nlog-level-file=off\nstart-fast=y\n[own]\npg1-path={node.data_dir}\n"
        node.overrides = {"backup": {"config": str(write_file(node.home / "pgbackrest.conf", text)), "stanza": "own"}}
    cluster.backup = {}
    with cluster:
        drop_and_restore(cluster)


class UpgradableCluster(BackupCluster):
    pgbackrest = os.environ.get("PGHERD_TEST_PGBACKREST")

    def bin_dir(self, version: int) -> Path:
        return installed(version)


def test_with_block_incremental_backups_a_reinitialization_writes_only_the_changes(scratch_dir: Path, pgherd: Product) -> None:
    cluster = UpgradableCluster(scratch_dir, pgherd, ASYNCHRONOUS, 2)
    cluster.backup["options"] = {"repo1-block": "y"}
    with cluster:
        primary = cluster.bootstrap()
        (standby,) = cluster.others(primary)

        def written_bytes() -> int:
            """Includes the agent's children that have exited."""
            return int(re.findall(r"wchar: (\d+)", Path(f"/proc/{standby.agent.pid}/io").read_text())[0])

        primary.query("CREATE TABLE orders WITH (autovacuum_enabled = off) AS SELECT id, repeat('x', 1000) FROM generate_series(1, 200000) AS id")
        primary.query("VACUUM FREEZE orders")
        # The pages that the standby has built by replay differ from the primary's.
        cluster.run("reinit", cluster.scope, standby.name, "--wait", "--force", "--from-leader")
        cluster.run("backup", "--full")
        primary.query("DELETE FROM orders WHERE id = 1")
        cluster.wait_for_replay()
        # The agent would otherwise count the writes of the server that it stops.
        standby.restart_agent()
        cluster.wait_settled(OLD)
        before = written_bytes()
        cluster.run("reinit", cluster.scope, standby.name, "--wait", "--force")
        cluster.wait_for_replay()
        assert standby.is_from_repository() and standby.scalar("SELECT count(*) FROM orders") == 199_999
        assert 0 < written_bytes() - before < primary.scalar("SELECT pg_relation_size('orders')") / 4


class Debian13Cluster(BackupCluster):
    pgbackrest = os.environ.get("PGHERD_TEST_PGBACKREST_2_55")


def test_backups_continue_after_a_table_was_truncated_during_a_block_incremental_one(scratch_dir: Path, pgherd: Product) -> None:
    cluster = Debian13Cluster(scratch_dir, pgherd, ASYNCHRONOUS, 1)
    cluster.backup["options"] = {"repo1-block": "y", "job-retry": 0}
    fill = "INSERT INTO queue SELECT repeat('x', 1000) FROM generate_series(1, 8000)"
    with cluster, ThreadPoolExecutor() as pool:
        primary = cluster.bootstrap()
        primary.query(f"CREATE TABLE queue (job text) WITH (autovacuum_enabled = off); {fill}")
        cluster.run("backup", "--full")
        full_backups = primary.full_backups()
        primary.query(fill)
        primary.binaries.hold("backup:local")
        backup = pool.submit(cluster.run, "backup")
        primary.binaries.wait_until_held("backup:local")
        primary.query("DELETE FROM queue")
        primary.query("VACUUM queue")
        assert primary.scalar("SELECT pg_relation_size('queue')") == 0
        primary.binaries.release("backup:local")
        backup.result()

        for _ in range(2):
            primary.query(fill)
            cluster.run("backup")
        assert primary.full_backups() == full_backups and not primary.problems()
        cluster.run("restore", "--to-latest", "--force", "--keep", "none")
        assert cluster.wait_settled(OLD).scalar("SELECT count(*) FROM queue") == 16000


def test_a_cluster_is_created_from_a_backup_with_a_damaged_page(scratch_dir: Path, pgherd: Product) -> None:
    with UpgradableCluster(make_directory(scratch_dir / "source"), pgherd, ASYNCHRONOUS | {"backup": {"retention": 1}}, 1) as source:
        primary = source.bootstrap()
        source.mark("a")
        back_up_damaged_page(source)
        (clean, _) = primary.full_backups()
        primary.kill()
    shutil.rmtree(source.repository / "backup/test" / clean)
    for dependent in source.repository.glob(f"backup/test/{clean}_*"):
        shutil.rmtree(dependent)
    shutil.rmtree(primary.tablespace)

    copy = UpgradableCluster(make_directory(scratch_dir / "copy"), pgherd, ASYNCHRONOUS, 1)
    copy.nodes[0].overrides = {"bootstrap": {"from_backup": source.backup}}
    with copy:
        copy.start()
        node = copy.wait_settled(OLD)
        assert node.has_table("a") and "has damaged pages" in node.log()


def test_a_major_upgrade_and_its_revert_each_take_a_backup(scratch_dir: Path, pgherd: Product) -> None:
    def wait_for_backup(known: set[str]) -> set[str]:
        def labels() -> set[str]:
            status = cluster.leader().backups()
            assert status["recoverable"] and not status["problems"], status
            return {backup["label"] for backup in status["backups"] if backup["kind"] == "full"} - known

        return known | wait_until("a new full backup", labels, 180, 1)

    with UpgradableCluster(scratch_dir, pgherd) as cluster:
        cluster.bootstrap()
        known = wait_for_backup(set())
        cluster.run(*UPGRADE)
        assert cluster.leader().version() == NEW
        known = wait_for_backup(known)
        cluster.run(*REVERT)
        cluster.wait_settled(OLD)
        wait_for_backup(known)
        command = cluster.mark("a")
        cluster.mark("b")
        cluster.run(*command)
        cluster.run(*FINISH)
        cluster.assert_tables("a")


def test_a_copy_refuses_a_stanza_that_exists(cluster: BackupCluster, pgherd: Product) -> None:
    """The source's repository is named through a file, so only its contents show that it is the same."""
    text = f"[global]\nrepo1-path={cluster.repository}\nlog-level-file=off\n"
    copy = BackupCluster(make_directory(cluster.home / "copy"), pgherd, size=1)
    (node,), copy.backup = copy.nodes, cluster.backup
    node.overrides = {"bootstrap": {"from_backup": {"config": str(write_file(copy.home / "source.conf", text))}}}
    with copy:
        copy.start()
        wait_until("the bootstrap is refused", lambda: "already has the stanza" in node.log())
    assert not list(cluster.repository.glob("archive/**/*.history"))


def test_an_empty_database_does_not_replace_one_that_has_backups(single: BackupCluster, pgherd: Product) -> None:
    empty = BackupCluster(make_directory(single.home / "empty"), pgherd, size=1)
    (node,), empty.backup = empty.nodes, single.backup
    with empty:
        empty.start()
        wait_until("the bootstrap is refused", lambda: "already has the stanza" in node.log())
        assert not (node.data_dir / "PG_VERSION").exists()


def test_a_stanza_that_is_younger_than_the_timeline(cluster: BackupCluster) -> None:
    cluster.switch_over()
    for directory in list(cluster.repository.iterdir()):
        directory.rename(cluster.home / f"former-{directory.name}")
    cluster.run("backup", "--create-repository")
    command = cluster.mark("a")
    cluster.mark("b")
    cluster.run("backup", "verify")
    cluster.run(*command)
    cluster.run(*FINISH)
    cluster.assert_tables("a")


def test_a_copy_replays_the_prepared_transactions_of_its_source(scratch_dir: Path, pgherd: Product) -> None:
    source = BackupCluster(
        make_directory(scratch_dir / "source"), pgherd, merged(ASYNCHRONOUS, {"postgresql": {"parameters": {"max_prepared_transactions": 5}}}), 1
    )
    with source:
        with source.bootstrap().connect() as connection:
            connection.execute("BEGIN; CREATE TABLE a (); PREPARE TRANSACTION 'a'")
            connection.execute("COMMIT PREPARED 'a'")
        source.leader().rest.request("POST", "/backup", {"kind": "wal"}).expect(200)
    shutil.rmtree(source.nodes[0].tablespace)
    copy = BackupCluster(make_directory(scratch_dir / "copy"), pgherd, ASYNCHRONOUS, 1)
    copy.nodes[0].overrides = {"bootstrap": {"from_backup": source.backup}}
    with copy:
        copy.start()
        copy.assert_tables("a")
