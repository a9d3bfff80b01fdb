"""Schedule, monitoring, replicas and copies."""

import contextlib
import fcntl
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import psycopg
import pytest

from harness.host import free_port
from harness.processes import unprivileged
from harness.products import postgres_bin_dir
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import make_directory, write_file

from .cluster import BackupCluster


def files(directory: Path) -> set[str]:
    return {path.name for path in directory.rglob("*")}


def test_only_the_primary_follows_the_schedule_and_repeats_an_interrupted_backup(cluster: BackupCluster) -> None:
    former = cluster.leader()
    assert "backup.full" in former.rest.request("PATCH", "/config", {"backup": {"full": "61 * * * *"}}).expect(400).text
    count = len(former.backups()["backups"])
    former.binaries.hold("backup")
    cluster.patch_config({"backup": {"incremental": "* * * * *", "time_zone": "Europe/Berlin"}})
    former.binaries.wait_until_held("backup")
    assert not any(node.events("backup.started") for node in cluster.others(former))
    former.kill()
    successor = wait_until("another member leads", lambda: cluster.leader() if cluster.leader() is not former else None)
    wait_until("the backup is repeated", lambda: len(successor.backups()["backups"]) > count)
    assert "Europe/Berlin" in cluster.run("backup", "list")


def test_a_failing_archive_and_a_gap_are_reported(cluster: BackupCluster) -> None:
    primary = cluster.leader()
    (archive,) = cluster.repository.glob("archive/test/*/0000000100000000")
    archive.chmod(0o500)
    primary.write_segment()
    wait_until("the failure is reported", lambda: "archive_failing" in primary.problems(), 180, 1)
    wait_until("status reports it", lambda: "archiv" in cluster.cli("status").stdout, 30, 1)
    assert "archiv" in cluster.cli("doctor").stdout
    assert [value for series, value in primary.rest.metrics().items() if 'problem="archive_failing"' in series] == [1]
    archive.chmod(0o750)
    wait_until("the archive works again", lambda: not primary.problems(), 180, 1)

    lost = primary.write_segment()
    for _ in range(2):
        last = primary.write_segment()
    wait_until("the segments are archived", lambda: list(archive.glob(f"{last}-*")))
    (primary.wal_dir / lost).unlink(missing_ok=True)
    next(archive.glob(f"{lost}-*")).unlink()
    wait_until("the gap has split the recoverable period", lambda: len(primary.backups()["recoverable"]) == 2, 180, 1)
    assert "archive_gap" in {event["id"] for event in primary.events("backup.problem")}


def test_a_member_with_another_repository_is_reported(cluster: BackupCluster) -> None:
    standby = cluster.asynchronous_standby()
    standby.overrides = {"backup": {"repository": str(make_directory(standby.home / "unmounted"))}}
    standby.restart_agent()
    wait_until("status names the member", lambda: f"{standby.name}: the backup repository lacks" in cluster.cli("status").stdout, 120, 1)


def test_a_replica_is_reinitialized_from_the_repository(cluster: BackupCluster) -> None:
    standby = cluster.asynchronous_standby()
    cluster.mark("a")
    cluster.run("reinit", cluster.scope, standby.name, "--wait", "--force")
    cluster.assert_tables("a")
    assert standby.is_from_repository()
    assert {link.resolve() for link in (standby.data_dir / "pg_tblspc").iterdir()} == {standby.tablespace}
    assert (standby.data_dir / "pg_wal").resolve() == standby.wal_dir

    cluster.run("reinit", cluster.scope, standby.name, "--wait", "--force")
    cluster.assert_tables("a")
    assert not standby.is_from_repository()


def test_copies_leave_the_cluster_and_the_repository_alone(cluster: BackupCluster) -> None:
    primary, (_, *target, _) = cluster.leader(), cluster.mark("a")
    primary.query("DROP TABLE accounts")
    postmasters, directory, port = (cluster.postmasters(), cluster.nodes[0].home / "copy", free_port())
    assert "pg_amcheck found no corruption" in cluster.run("backup", "verify")
    cluster.run("restore", *target, "--into", str(directory), "--port", str(port))
    try:
        with psycopg.connect(host=str(directory), port=port, user="postgres", autocommit=True) as copy:
            assert copy.execute("SELECT count(*) FROM accounts").fetchone() == (10000,)
            with pytest.raises(psycopg.errors.ReadOnlySqlTransaction):
                copy.execute("DELETE FROM accounts")
    finally:
        subprocess.run(unprivileged([postgres_bin_dir() / "pg_ctl", "stop", "-D", directory / "data"]), check=True, cwd=directory)
    shutil.rmtree(directory)
    assert not [name for name in files(cluster.repository) if name.startswith("00000002")]
    assert cluster.postmasters() == postmasters and not cluster.wait_settled(OLD).has_table("accounts")


def test_verify_finds_a_damaged_backup(cluster: BackupCluster) -> None:
    cluster.run("backup", "--full")
    bundle = max(cluster.repository.glob("backup/test/latest/bundle/*"), key=lambda path: path.stat().st_size)
    bundle.write_bytes(bytes(bundle.stat().st_size))
    assert "restore" in cluster.run("backup", "verify", exit_code=1)
    cluster.wait_for_status("CRITICAL", "pgherd backup verify has failed")
    known = cluster.leader().full_backups()
    cluster.run("edit-config", "--force", "-s", "backup.incremental='* * * * *'")
    wait_until("the next backup is a full one", lambda: cluster.leader().full_backups()[-1] not in known, 180, 1)
    cluster.run("backup", "verify")
    wait_until("the problem is cleared", lambda: not cluster.nodes[0].problems())


def test_a_copy_writes_only_into_its_own_directory(cluster: BackupCluster) -> None:
    primary, port = cluster.leader(), str(free_port())
    precious = write_file(primary.home / "precious/file", "text")
    _, *target, _ = cluster.mark("a")
    assert "does not exist" in cluster.run("restore", *target, "--into", f"{primary.home}/missing/../precious", "--port", port, exit_code=1)
    assert precious.exists()

    # On one machine, the standbys would use the same location.
    for standby in cluster.others(primary):
        cluster.stop_member(standby)
    location = make_directory(primary.home / "dropped")
    primary.query(f"CREATE TABLESPACE dropped LOCATION '{location}'")
    _, *target, _ = cluster.mark("b")
    primary.query("DROP TABLESPACE dropped")
    assert "a tablespace was created" in cluster.run("restore", *target, "--into", f"{primary.home}/copy", "--port", port, exit_code=1)
    assert not files(location)


def test_the_loss_of_all_backups_is_reported(cluster: BackupCluster) -> None:
    for directory in list(cluster.repository.iterdir()):
        directory.rename(cluster.home / f"lost-{directory.name}")
    cluster.run("backup", "--create-repository")
    wait_until("the loss is reported", lambda: "repository_differs" in cluster.leader().problems(), 60, 1)
    wait_until("a new backup exists", lambda: cluster.leader().backups()["recoverable"], 120, 1)
    assert "all backups had disappeared" in cluster.cli("status").stdout


def test_creating_the_stanza_does_not_compete_for_the_archivers_lock(single: BackupCluster) -> None:
    (node,) = single.nodes
    locks = Path(f"{node.data_dir}.pgherd/backup/lock")
    (stanza,) = (path.name for path in (single.repository / "backup").iterdir())
    for directory in list(single.repository.iterdir()):
        directory.rename(single.home / f"lost-{directory.name}")
    with ThreadPoolExecutor() as pool, contextlib.ExitStack() as held:
        # Newer versions of pgBackRest add the number of the repository to the name.
        for name in (f"{stanza}-archive.lock", f"{stanza}-archive-1.lock"):
            fcntl.flock(held.enter_context(write_file(locks / name, "").open()), fcntl.LOCK_EX | fcntl.LOCK_NB)
        command = pool.submit(single.run, "backup", "--create-repository")
        wait_until("the stanza exists", (single.repository / "archive" / stanza / "archive.info").exists)
    # The backup that follows needs the archiver.
    command.result()
