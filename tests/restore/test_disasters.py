"""Restores without a working primary, corrections of the target, and clusters from a backup."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest
import yaml

from harness.config import Config
from harness.host import free_port
from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import NEW, OLD, installed
from upgrade.cluster import ASYNCHRONOUS, make_directory, merged, write_file

from .cluster import FINISH, REVERT, BackupCluster

LATEST = ("restore", "--to-latest", "--force")


def damage_control_files(cluster: BackupCluster) -> None:
    for node, content in zip(cluster.nodes, (bytes(8192), b"", b"x" * 8192), strict=False):
        node.kill()
        (node.data_dir / "global/pg_control").write_bytes(content)
    cluster.start()
    wait_until(
        "all members report their damage",
        lambda: all(cluster.json_key(f"members/{node.name}").get("role") == "uninitialized" for node in cluster.nodes) and not cluster.key("leader"),
    )


@pytest.mark.smoke
def test_a_restore_without_a_primary_has_every_commit(scratch_dir: Path, pgherd: Product) -> None:
    with BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 2) as cluster:
        primary = cluster.bootstrap()
        cluster.stop_member(*cluster.others(primary))
        primary.binaries.hold("archive-push")
        too_early = cluster.mark("a")
        primary.write_segment()
        cluster.mark("b")
        damage_control_files(cluster)
        primary.binaries.release("archive-push")
        assert "Recoverable:" in cluster.run("backup", "list")
        cluster.run("backup", "verify")
        assert "earliest" in cluster.run("restore", "--to-time", "2020-01-01 00:00:00.000 CET", "--force", exit_code=1)
        assert "can be reached" in cluster.run(*LATEST, "--check")
        cluster.run(*too_early)
        assert not primary.has_table("b")
        assert "no working data" in cluster.run(*REVERT, exit_code=1)
        cluster.run(*LATEST)
        (damaged,) = primary.home.glob("data.old.*")
        assert (damaged / "global/pg_control").read_bytes() == bytes(8192)
        assert not (cluster.nodes[1].data_dir / "global/pg_control").read_bytes()
        cluster.run(*FINISH)
        cluster.assert_tables("a", "b")
        wait_until("the damaged data is removed", lambda: not (damaged / "base").exists())


def test_a_member_that_missed_a_restore_without_a_primary_keeps_its_later_commits(scratch_dir: Path, pgherd: Product) -> None:
    with BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 2) as cluster:
        former = cluster.bootstrap()
        (standby,) = cluster.others(former)
        cluster.stop_member(standby)
        former.binaries.hold("archive-push")
        cluster.mark("late")
        table = former.data_dir / former.scalar("SELECT pg_relation_filepath('late')")
        former.kill()
        (standby.data_dir / "global/pg_control").write_bytes(b"")
        standby.start()
        wait_until(
            "only the damaged member is present",
            lambda: cluster.json_key(f"members/{standby.name}").get("role") == "uninitialized" and not cluster.key(f"members/{former.name}"),
        )
        cluster.run(*LATEST)
        former.binaries.release("archive-push")
        former.start()
        wait_until("the former primary has returned", lambda: "keeping the previous data" in former.log())
        cluster.run(*FINISH)
        wait_until("its data is kept or replaced", lambda: "only copy of commits" in former.log() or not table.exists())
        assert table.exists()
        # This replaces the operation in the DCS.
        cluster.run(*LATEST, "--check", "--keep", "none")
        decisions = former.log().count("only copy of commits")
        wait_until("the member has decided again", lambda: former.log().count("only copy of commits") > decisions + 1 or not table.exists())
        cluster.wait_for_status(former.name, "only copy of commits", "pgherd reinit")
        assert table.exists()
        cluster.run("reinit", cluster.scope, former.name, "--force")
        cluster.assert_tables()


def test_a_correction_has_the_wal_that_is_archived_during_its_check(single: BackupCluster) -> None:
    (node,) = single.nodes
    too_early = single.mark("a")
    node.write_segment()
    single.mark("b")
    damage_control_files(single)
    node.binaries.hold("archive-push")
    single.run(*too_early)
    (saved,) = node.store_dir.parent.glob("backup/unarchived/*.partial")
    with ThreadPoolExecutor() as pool:
        # The agent's survey of the repository hangs first, so that the next listing is that of the check.
        node.binaries.hold("listed")
        pool.submit(node.backups)
        node.binaries.wait_until_held("listed")
        node.binaries.hold("listed")
        with single.background(*LATEST) as command:
            node.binaries.wait_until_held("listed")
            node.binaries.release("archive-push")
            wait_until("the saved WAL is archived", lambda: not saved.exists())
            node.binaries.release("listed")
            assert command.wait(120) == 0
    single.assert_tables("a", "b")


@pytest.mark.parametrize("case", ["removed", "overwritten", "new_volume"])
def test_the_wal_directory_outlives_the_data_directory(single: BackupCluster, case: str) -> None:
    (node,) = single.nodes
    wait_until("the agent knows the tablespace", lambda: str(node.tablespace) in (node.store_dir.parent / "outside").read_text())
    single.mark("a")
    node.kill()
    shutil.rmtree(node.data_dir)
    if case == "new_volume":
        make_directory(node.data_dir)
        shutil.rmtree(node.tablespace)
    node.start()
    wait_until("the member reports its loss", lambda: single.json_key(f"members/{node.name}").get("role") == "uninitialized")
    single.run(*LATEST, *(("--keep", "none") if case == "overwritten" else ()))
    single.assert_tables("a")


def test_a_failed_restore_returns_the_damaged_data(single: BackupCluster) -> None:
    (node,), inode = single.nodes, single.leader().inode()
    file = node.data_dir / node.scalar("SELECT pg_relation_filepath('accounts')")
    damage_control_files(single)
    for bundle in single.repository.glob("backup/test/*/bundle/*"):
        bundle.chmod(0)
    single.run(*LATEST, exit_code=1)
    for bundle in single.repository.glob("backup/test/*/bundle/*"):
        bundle.chmod(0o600)
    node.overrides = {"postgresql": {"parameters": {"shared_preload_libraries": "missing"}}}
    node.restart_agent()
    wait_until("the agent is back", lambda: single.key(f"members/{node.name}") and node.rest.healthy("/restore"))
    assert "aborted" in single.run(*LATEST, exit_code=1)
    assert file.stat().st_ino == inode


def test_another_member_takes_over_from_one_that_dies_during_the_restore(cluster: BackupCluster) -> None:
    cluster.mark("a")
    cluster.wait_for_replay()
    damage_control_files(cluster)
    for node in cluster.nodes:
        node.binaries.hold("--delta")
    with cluster.background(*LATEST):
        cluster.wait_for_phase("restoring")
        worker = wait_until("a member has the lock", cluster.leader)
        worker.binaries.wait_until_held("--delta")
        worker.kill()
    for node in cluster.nodes:
        node.binaries.release("--delta")
    wait_until("its keys have expired", lambda: not cluster.key(f"members/{worker.name}"))
    cluster.run(*LATEST)
    worker.start()
    wait_until("it keeps its data", lambda: "KeepsPreviousData" in worker.rest.get("/explain").text)
    cluster.run(*FINISH)
    cluster.assert_tables("a")


def test_a_second_restore_corrects_the_target_and_keeps_the_original_data(cluster: BackupCluster) -> None:
    primary = cluster.leader()
    log = write_file(primary.data_dir / "log/postgresql-Mon.log", "before the backup")
    write_file(primary.data_dir / "dumps/old.sql", "text")
    cluster.run("backup")
    first, second, _ = (cluster.mark(table) for table in "abc")
    own = [write_file(path, "DROP TABLE") for path in (log, log.with_name("postgresql-Tue.log"), primary.data_dir / "dumps/new.sql")]
    assert "unlogged tables will be empty" in cluster.run(*first)
    assert [path.read_text() for path in own] == ["DROP TABLE"] * 3
    cluster.wait_restored()
    assert "restore point" in cluster.run("restore", "--to-name", "unknown", "--force", exit_code=1)
    assert "can be reached" in cluster.run(*second, "--check")
    cluster.run(*second)
    assert [cluster.wait_restored().has_table(table) for table in "abc"] == [True, True, False]
    cluster.run(*REVERT)
    cluster.assert_tables("a", "b", "c")


def test_the_restored_primary_is_lost_before_it_has_archived_a_segment(single: BackupCluster) -> None:
    (node,) = single.nodes
    single.mark("a")
    damage_control_files(single)
    single.run(*LATEST)
    for pattern in ("00000002.history", "*/*.partial-*.zst"):
        wait_until(f"{pattern} is archived", lambda pattern=pattern: list(single.repository.glob(f"archive/test/*/{pattern}")))
    node.kill()
    for segment in (*node.wal_dir.glob("000000020*"), *single.repository.glob("archive/test/*/*/000000020*")):
        segment.unlink()
    damage_control_files(single)
    single.run(*LATEST)
    single.assert_tables("a")


def test_an_earlier_backup_replaces_one_with_a_damaged_file(single: BackupCluster) -> None:
    single.run("backup", "--full")
    single.mark("a")
    max(single.repository.glob("backup/test/latest/bundle/*"), key=lambda path: path.stat().st_size).write_bytes(b"truncated")
    damage_control_files(single)
    single.run(*LATEST)
    single.assert_tables("a")


def test_a_primary_that_rejects_every_connection_is_restored(single: BackupCluster) -> None:
    (node,) = single.nodes
    single.mark("a")
    node.query("CHECKPOINT")
    (node.data_dir / "global/1262").write_bytes(b"x" * 8192)
    single.cli("restart", single.scope, "--force")
    with pytest.raises(psycopg.OperationalError, match="invalid page"):
        node.connect()
    wait_until("the primary counts as running", lambda: single.json_key(f"members/{node.name}").get("state") == "running")
    single.run(*LATEST, "--keep", "none")
    single.assert_tables("a")


def test_a_copy_spares_the_tablespaces_of_a_source_on_the_same_machine(single: BackupCluster, pgherd: Product) -> None:
    primary = single.leader()
    location = make_directory(primary.home / ("long" * 50))
    primary.query(f"CREATE TABLESPACE later LOCATION '{location}'")
    primary.query("CREATE TABLE a () TABLESPACE later")
    primary.rest.request("POST", "/backup", {"kind": "wal"}).expect(200)
    copy = BackupCluster(make_directory(single.home / "copy"), pgherd, ASYNCHRONOUS, 1)
    (node,) = copy.nodes
    mapping = {"tablespace-mapping": f"{primary.tablespace}={node.tablespace}"}
    node.overrides = {"bootstrap": {"from_backup": single.backup}, "postgresql": {"basebackup": [mapping]}}
    with copy:
        copy.start()
        wait_until("the bootstrap is refused", lambda: f"would overwrite the tablespace {location}" in node.log())


@pytest.mark.parametrize("is_dynamic", [False, True], ids=["alter_system", "dynamic"])
def test_a_copy_runs_the_jobs_of_its_source_only_after_its_release(scratch_dir: Path, pgherd: Product, is_dynamic: bool) -> None:
    def preloading(libraries: str) -> Config:
        return merged(ASYNCHRONOUS, {"postgresql": {"parameters": {"shared_preload_libraries": libraries}}}) if is_dynamic else ASYNCHRONOUS

    with BackupCluster(make_directory(scratch_dir / "source"), pgherd, preloading("pg_cron, pg_stat_statements"), 1) as source:
        primary = source.bootstrap()
        assert "Nothing is disabled" in source.run("release-copy")
        if not is_dynamic:
            primary.query("ALTER SYSTEM SET shared_preload_libraries = pg_cron, pg_stat_statements")
        source.run("restart", source.scope, "--force")
        source.wait_settled(OLD).query("CREATE EXTENSION pg_cron")
        primary.query("CREATE FOREIGN DATA WRAPPER remote; CREATE SERVER billing FOREIGN DATA WRAPPER remote", dbname="template1")
        # Both members of the copy would have the same location.
        primary.query("DROP TABLE accounts")
        primary.query("DROP TABLESPACE fast")
        source.run("backup")
        primary.kill()

    copy = BackupCluster(make_directory(scratch_dir / "copy"), pgherd, preloading("pg_stat_statements"), 2)
    for node in copy.nodes:
        node.overrides = {"bootstrap": {"from_backup": source.backup}}
    with copy:
        copy.start()
        node = copy.wait_settled(OLD)
        assert node.scalar("SHOW shared_preload_libraries") == "pg_stat_statements"
        assert "pg_cron" in node.log()
        assert [line for line in node.log().splitlines() if "foreign servers" in line and "template1" in line and "billing" in line]
        assert "pg_cron cannot be used" not in " ".join(copy.cli("doctor").stdout.split())

        (standby,) = copy.others(node)
        copy.wait_until_eligible(standby)
        copy.run("switchover", "--candidate", standby.name, "--force")
        copy.wait_settled(OLD)
        assert "restart" in copy.run("release-copy", "--force")
        wait_until("nothing is left to release", lambda: "Nothing is disabled" in copy.cli("release-copy", "--force").stdout)
        copy.run("restart", copy.scope, "--rolling", "--force")
        copy.wait_settled(OLD)
        assert [node.scalar("SHOW shared_preload_libraries") for node in copy.nodes] == ["pg_stat_statements, pg_cron"] * 2


def init(home: Path, pgherd: Product, *options: object, **variables: str) -> tuple[str, Config]:
    """Returns the messages of `pgherd init`, and the file if it has written one."""
    file = home / "generated.yml"
    file.unlink(missing_ok=True)
    command = [*pgherd.cli, "init", file, "--scope", "test", "--members", "n1=127.0.0.1", "--port", free_port(), *options]
    result = subprocess.run([*map(str, command)], capture_output=True, text=True, env=os.environ | variables, check=False, timeout=120)
    assert file.exists() == (result.returncode == 0), result.stderr
    return result.stderr, yaml.safe_load(file.read_text()) if file.exists() else {}


@pytest.mark.smoke
def test_a_copy_has_the_parameters_of_its_source_but_not_its_subscriptions(scratch_dir: Path, pgherd: Product) -> None:
    parameters = {"max_prepared_transactions": "5", "max_connections": "150", "shared_preload_libraries": "pg_stat_statements", "wal_level": "logical"}
    dynamic = merged(ASYNCHRONOUS, {"maximum_lag_on_failover": 7, "postgresql": {"parameters": parameters}})
    source = BackupCluster(make_directory(scratch_dir / "source"), pgherd, dynamic, 1)
    source.backup = init(scratch_dir, pgherd, "--backup", source.repository, PGHERD_BACKUP_PASSPHRASE="hidden words")[1]["backup"]
    source.nodes[0].overrides = {"postgresql": {"parameters": {"timezone": "Asia/Tokyo"}}}
    with source:
        primary = source.bootstrap()
        primary.query("ALTER SYSTEM SET ssl = on")
        primary.query("ALTER SYSTEM SET ssl_cert_file = '/nonexistent/server.crt'")
        source.run("backup")
        # The source is its own publisher.
        primary.query("CREATE PUBLICATION feed")
        primary.query("SELECT pg_create_logical_replication_slot('feed', 'pgoutput')")
        primary.query(f"CREATE SUBSCRIPTION feed CONNECTION $${primary.conninfo()}$$ PUBLICATION feed WITH (create_slot = false)")
        primary.query("BEGIN; CREATE TABLE a (); PREPARE TRANSACTION 'a'")
        assert "logical replication slots (1)" in source.run(*LATEST, "--check", "--keep", "none")
        interrupted = primary.write_segment() and primary.write_segment()
        primary.rest.request("POST", "/backup", {"kind": "wal"}).expect(200)
        primary.kill()
    # The source was lost long ago, while it was archiving two segments.
    next(source.repository.glob(f"archive/test/*/*/{interrupted}-*")).unlink()
    for segment in source.repository.glob("archive/test/*/*/*"):
        os.utime(segment, (0, segment.stat().st_mtime - 3600))
    shutil.rmtree(primary.tablespace)

    assert "already has the stanza" in init(scratch_dir, pgherd, "--backup", source.repository, PGHERD_BACKUP_PASSPHRASE="hidden words")[0]
    assert "pgBackRest 2.55" in init(scratch_dir, pgherd, "--backup", source.home / "new", "--bin-dir", installed(NEW))[0]
    assert "PGHERD_FROM_BACKUP_PASSPHRASE" in init(scratch_dir, pgherd, "--from-backup", source.repository)[0]
    variables = {"PGBACKREST_REPO1_CIPHER_TYPE": "aes-256-cbc", "PGBACKREST_REPO1_CIPHER_PASS": "hidden words"}
    assert "hidden words" in str(init(make_directory(scratch_dir / "own"), pgherd, "--from-backup", source.repository, **variables)[1])
    output, generated = init(scratch_dir, pgherd, "--from-backup", source.repository, PGHERD_FROM_BACKUP_PASSPHRASE="hidden words")
    assert "written at" in output and interrupted in output and "maximum_lag_on_failover" in output and "hidden" not in output

    copy = BackupCluster(make_directory(scratch_dir / "copy"), pgherd, ASYNCHRONOUS, 1)
    copy.nodes[0].overrides = {"bootstrap": generated["bootstrap"]}
    with copy:
        copy.start()
        node = copy.wait_settled(OLD)
        assert {name: node.scalar(f"SHOW {name}") for name in (*parameters, "timezone")} == parameters | {"timezone": "Asia/Tokyo"}
        assert node.query("SELECT subenabled, subslotname FROM pg_subscription") == [(False, None)]
        assert "apply worker" not in (node.store_dir.parent / "postgres.log").read_text()
        assert "pgherd release-copy" in node.log() and "written at" in node.log()
        node.query("COMMIT PREPARED 'a'")
        copy.assert_tables("a")
        assert "subscribed tables lack" in copy.run("release-copy", "--force", exit_code=1)
        copy.run("release-copy", "--force", "--accept-missing-rows")
        assert node.query("SELECT subenabled, subslotname FROM pg_subscription") == [(True, "feed")]
