"""What pgherd reports about the backups must be true, and retention must keep the usable ones."""

import os
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from harness.config import Config
from harness.disks import MemoryDisk
from harness.processes import find_processes, kill_all, unprivileged
from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import ASYNCHRONOUS, CHECK, make_directory

from .cluster import FINISH, BackupCluster, back_up_damaged_page

LOW_PRIORITY = 15


def test_a_damaged_member_is_reported_until_it_is_reinitialized(cluster: BackupCluster) -> None:
    damaged = cluster.leader()
    back_up_damaged_page(cluster)
    cluster.switch_over()
    cluster.run("backup", "--full")
    cluster.wait_for_status("CRITICAL", f"damaged pages on {damaged.name}")
    cluster.run("reinit", cluster.scope, damaged.name, "--wait", "--force")
    wait_until("the problem is cleared", lambda: not damaged.problems())


def test_a_damaged_page_is_reported_and_never_copied(scratch_dir: Path, pgherd: Product) -> None:
    with BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS | {"backup": {"retention": 1}}, 2) as cluster:
        primary = cluster.bootstrap()
        (standby,), (clean,) = cluster.others(primary), primary.full_backups()
        file = back_up_damaged_page(cluster)
        cluster.wait_for_status("CRITICAL", file, f"reinitialize {primary.name}")
        assert "damaged" in cluster.run("backup", "list")
        assert clean in primary.full_backups()
        cluster.run("reinit", cluster.scope, standby.name, "--wait", "--force")
        cluster.wait_settled(OLD)
        assert standby.scalar("SELECT count(balance) FROM accounts") == 10000

        with cluster.writers() as writers:
            cluster.run("restore", "--to-latest", "--force")
            cluster.run(*FINISH)
            cluster.wait_settled(OLD)
            cluster.assert_same_data(writers)
        cluster.run("backup")
        wait_until("the problem is cleared", lambda: not primary.problems())


def test_an_unmounted_repository_is_not_created_again(single: BackupCluster) -> None:
    (node,) = single.nodes
    with single.unmounted_repository():
        node.restart_agent()
        single.wait_settled(OLD)
        assert "mounted" in single.run("backup", exit_code=1)
        single.wait_for_status("--create-repository")
        assert not list(single.repository.iterdir())
    wait_until("the backups are back", lambda: node.backups()["recoverable"] and not node.problems(), 120, 1)


def test_the_repository_is_changed_member_by_member(cluster: BackupCluster) -> None:
    cluster.backup = {"repository": str(make_directory(cluster.home / "new"))}
    for standby in cluster.others(cluster.leader()):
        assert standby.backups()["backups"]
        standby.restart_agent()
        wait_until("the difference is reported", lambda standby=standby: "repository_differs" in standby.problems())
    cluster.wait_settled(OLD)
    wait_until("the new repository has a backup", cluster.switch_over().full_backups, 120, 1)


def test_a_backup_whose_files_were_removed_is_replaced(single: BackupCluster) -> None:
    (label,) = single.leader().full_backups()
    shutil.rmtree(single.repository / "backup/test" / label)
    assert label not in single.run("backup", "list")
    wait_until("a new backup exists", single.leader().full_backups, 120, 1)
    single.run("backup", "verify")


def test_retention_ignores_backups_on_abandoned_timelines(single: BackupCluster) -> None:
    (node,) = single.nodes
    single.backup["options"] = {"repo1-retention-archive": 2}
    node.restart_agent()
    single.wait_settled(OLD)
    early, _, command = single.mark("a"), node.write_segment(), single.mark("b")
    (first,) = node.full_backups()
    single.run("backup", "--full")
    single.run(*command, "--keep", "none")
    single.run(*FINISH)
    single.run("backup", "--full")
    assert first in node.full_backups() and not node.problems()
    single.run(*early, "--check", "--keep", "none")
    single.run("backup", "--full")
    assert len(node.full_backups()) == 2


def test_a_full_repository_can_be_freed(scratch_dir: Path, pgherd: Product) -> None:
    cluster = BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 1)
    with MemoryDisk(cluster.repository, 200 << 20) as disk, cluster:
        primary = cluster.bootstrap()
        cluster.run("backup", "--full")
        older, newer = primary.full_backups()
        disk.fill()
        segment = primary.write_segment()
        assert "pgherd backup expire" in cluster.run("backup", "list")
        cluster.run("edit-config", "-s", "backup.retention=1", "--force")
        assert older in cluster.run("backup", "expire")
        assert primary.full_backups() == [newer]
        wait_until("archiving has resumed", lambda: primary.write_segment() and cluster.is_archived(segment), 90, 1)


def test_settings_work_or_are_reported(scratch_dir: Path, pgherd: Product) -> None:
    cluster = BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 1)
    cluster.backup["options"] = {"repo1-retention-ful": 9, "archive-mode": "off", "tablespace-map-all": "/nonexistent"}
    with cluster:
        primary = cluster.bootstrap()
        cluster.wait_for_status("repo1-retention-ful")
        cluster.run(*cluster.mark("a"), "--keep", "none")
        cluster.run(*FINISH)
        assert "pgBackRest 2.55" in cluster.run(*CHECK, exit_code=1)
        primary.query("ALTER ROLE postgres SET idle_session_timeout = 100")
        assert "repo1-retention-ful" in cluster.run("backup", "--full")
        primary.overrides = {"backup": {"options": {"repo1-host": "127.0.0.1"}}}
        primary.write_config()
        assert "repo1-host needs pgBackRest 2.55" in cluster.cli("doctor").stdout


@pytest.mark.smoke
def test_verify_removes_the_copy_of_a_killed_run(single: BackupCluster) -> None:
    (node,), scratch = single.nodes, make_directory(single.home / "scratch")
    arguments = ["backup", "verify", "--scratch", str(scratch)]
    with subprocess.Popen(unprivileged([*single.cli_command(node), "-c", node.config_file, *arguments]), cwd=single.home) as command:
        wait_until("the copy's server is running", (scratch / "data/postmaster.pid").exists, interval=0.01)
        command.kill()
    assert (scratch / "data").exists()
    single.run(*arguments)
    assert not list(scratch.iterdir())


@pytest.mark.smoke
def test_backups_and_copies_have_a_low_priority_and_archiving_has_not(single: BackupCluster) -> None:
    (node,), wrapper = single.nodes, bytes(single.nodes[0].home / "bin/pgbackrest")
    usual = os.getpriority(os.PRIO_PROCESS, node.agent.pid)

    def nice_values(command: str) -> set[int]:
        pids = find_processes(lambda process: {wrapper, command.encode()} <= set((process / "cmdline").read_bytes().split(b"\0")))
        return {os.getpriority(os.PRIO_PROCESS, pid) for pid in pids}

    expected = {"backup": max(usual, LOW_PRIORITY), "archive-push": usual, "expire": max(usual, LOW_PRIORITY)}
    for command in expected:
        node.binaries.hold(command)
    with ThreadPoolExecutor() as pool:
        backup = pool.submit(single.run, "backup", "--full")
        for command, nice in expected.items():
            wait_until(f"{command} runs with nice {nice}", lambda: nice_values(command) == {nice})
            node.binaries.release(command)
        backup.result()
        scratch = make_directory(single.home / "verified")
        verification = pool.submit(single.run, "backup", "verify", "--scratch", str(scratch))
        pid = wait_until("the copy's server is running", lambda: (scratch / "data/postmaster.pid").read_text().partition("\n")[0], interval=0.01)
        assert os.getpriority(os.PRIO_PROCESS, int(pid)) == max(usual, LOW_PRIORITY)
        verification.result()


@pytest.mark.smoke
def test_the_command_repeats_its_backup_after_a_power_loss(single: BackupCluster) -> None:
    (node,) = single.nodes
    count = len(node.full_backups())
    node.binaries.hold("backup")
    with ThreadPoolExecutor() as pool:
        command = pool.submit(single.run, "backup", "--full")
        node.binaries.wait_until_held("backup")
        node.kill()
        # A power loss also ends the backup, which could otherwise take pgBackRest's lock first.
        wrapper = bytes(node.home / "bin/pgbackrest")
        kill_all(lambda: find_processes(lambda process: wrapper in (process / "cmdline").read_bytes().split(b"\0")))
        node.binaries.release("backup")
        node.start()
        assert "requesting the backup again" in command.result()
    assert len(node.full_backups()) > count


def test_wal_that_was_expired_on_purpose_is_no_gap(scratch_dir: Path, pgherd: Product) -> None:
    cluster = BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 1)
    cluster.backup["options"] = {"repo1-retention-archive": 1}
    with cluster:
        node = cluster.bootstrap()
        # The primary would archive a segment again that is still in pg_wal.
        segments = [node.write_segment() for _ in range(12)]
        wait_until("the segments are archived", lambda: all(map(cluster.is_archived, segments)))
        cluster.run("backup", "--full")
        assert len(node.full_backups()) == 2 and not cluster.is_archived(segments[1])
        assert not node.problems()


def test_a_switchover_during_the_expiry_does_not_fail_the_backup(cluster: BackupCluster) -> None:
    former = cluster.leader()
    former.binaries.hold("expire")
    former.rest.request("POST", "/backup", {"kind": "full"}).expect(202)
    former.binaries.wait_until_held("expire")
    cluster.switch_over()
    wait_until("the expiry is cancelled", lambda: "expiry of old backups was interrupted" in former.log())
    assert "the backup has failed" not in former.log()


@pytest.mark.smoke
def test_a_new_primary_does_not_deny_the_backup(scratch_dir: Path, pgherd: Product) -> None:
    with BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 2) as cluster:
        (successor,) = cluster.others(cluster.bootstrap())
        cluster.wait_until_eligible(successor)
        successor.binaries.hold("info")
        cluster.run("switchover", "--candidate", successor.name, "--force")

        def verdict() -> Config:
            return successor.rest.get("/summary").json()["backups"]

        assert verdict()["answer"] == "unknown" and "has not read the repository yet" in verdict()["text"]
        successor.binaries.release("info")
        wait_until("the backup is reported", lambda: verdict()["answer"] == "yes")


def test_a_demoted_cluster_archives_its_last_segment(single: BackupCluster) -> None:
    (node,) = single.nodes
    single.run("demote-cluster", "--restore-command", "false", "--force")
    wait_until("the node is the standby leader", lambda: node.rest.healthy("/standby-leader"))
    assert single.is_archived(node.scalar("SELECT redo_wal_file FROM pg_control_checkpoint()"))


def test_cached_history_files_expire_with_the_backups(cluster: BackupCluster) -> None:
    def cached() -> set[int]:
        leader = cluster.leader()
        leader.rest.get("/backup?look=now", timeout=60).expect(200)
        return {int(it.name.split(".")[-2], 16) for it in leader.home.glob("**/backup/*.history")}

    cluster.switch_over()
    cluster.switch_over()
    wait_until("both files are cached", lambda: cached() == {2, 3})
    cluster.run("backup", "--full")
    cluster.run("backup", "--full")
    assert cached() == {3}


@pytest.mark.smoke
def test_a_promotion_skips_the_timelines_of_outside_promotions(cluster: BackupCluster) -> None:
    primary = cluster.leader()
    (archive,) = (cluster.repository / "archive/test").glob("*-*")
    (archive / "00000004.history").write_text("1\t0/2000000\tno recovery target specified\n")
    assert "repository_differs" in primary.problems()
    for standby in cluster.others(primary):
        standby.backups()
    cluster.switch_over()
    assert cluster.leader().scalar("SELECT substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8)") == "00000005"
    wait_until("the new timeline is the latest in the archive", lambda: "repository_differs" not in cluster.leader().problems())
