"""An upgrade, a reinitialization and a rewind delete nothing that pgherd does not recognize."""

import contextlib
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.disks import MemoryDisk
from harness.processes import unprivileged
from harness.products import Product
from harness.wait import wait_until

from .binaries import NEW, OLD
from .checks import check
from .cluster import ASYNCHRONOUS, CONFIRM, UPGRADE, UpgradeCluster, UpgradeNode, write_file
from .tls import assert_own_certificate, enable_tls

TLS_FILES = ("pg_ssl/server.crt", "pg_ssl/server.key")


class PlainCluster(UpgradeCluster):
    has_wal_dir = False


@pytest.fixture
def pair(scratch_dir: Path, pgherd: Product) -> Iterator[UpgradeCluster]:
    """A primary and an asynchronous standby, with `pg_wal` in the data directory."""
    with PlainCluster(scratch_dir, pgherd, ASYNCHRONOUS, size=2) as cluster:
        cluster.bootstrap()
        yield cluster


def write_files(node: UpgradeNode, *names: str) -> None:
    for name in names:
        write_file(node.data_dir / name, f"{name} of {node.name}")


def read_files(directory: Path, *names: str) -> dict[str, str | None]:
    return {name: (directory / name).read_text() if (directory / name).exists() else None for name in names}


def test_an_upgrade_preserves_the_files_of_each_member(cluster: UpgradeCluster) -> None:
    enable_tls(cluster, "pg_ssl")
    names = ("pg_tde/keys/principal", "postmaster.log")
    links = {"pg_scripts": "../scripts", "dangling": "../missing"}
    for node in cluster.nodes:
        write_files(node, *names, "global/notes.txt")
        write_file(node.home / "tools/backup.sh", node.name)
        for name, target in links.items():
            (node.data_dir / name).symlink_to(target)
        # This file belongs to root.
        (node.data_dir / "passphrase.sh").touch(0o755)
    before, inodes = {node: read_files(node.data_dir, *names, *TLS_FILES) for node in cluster.nodes}, cluster.inodes()

    primary = cluster.leader()
    with cluster.background(*UPGRADE):
        assert cluster.wait_for_phase("switching", "finishing", "unconfirmed", "aborted") != "aborted", cluster.upgrade()
        wait_until(f"{primary} has switched", lambda: primary.data_version() == NEW)
        assert read_files(primary.data_dir, *before[primary]) == before[primary]
        cluster.wait_for_phase("unconfirmed")
    later_file = write_file(primary.home / "data.upgrade/notes.txt", "notes")
    cluster.run(*CONFIRM)
    cluster.wait_settled(NEW)

    assert cluster.inodes() == inodes, "a member was cloned"
    primary.foreign_directories.append(later_file.parent)
    for node in cluster.nodes:
        node.foreign_directories += node.home.glob("data.old.*")
    cluster.wait_for_cleanup()
    assert later_file.exists()
    for node in cluster.nodes:
        assert read_files(node.data_dir, *before[node]) == before[node]
        subprocess.run(unprivileged(["test", "-x", node.data_dir / "passphrase.sh"]), check=True)
        assert_own_certificate(node)
        assert {name: str((node.data_dir / name).readlink()) for name in links} == links
        assert (node.home / "tools/backup.sh").read_text() == node.name
        assert [path.read_text() for path in node.home.glob("data.old.*/global/notes.txt")] == [f"global/notes.txt of {node.name}"]


@contextlib.contextmanager
def volume_on_pg_wal(cluster: UpgradeCluster, standby: UpgradeNode) -> Iterator[Path]:
    standby.terminate()
    wal = standby.data_dir / "pg_wal"
    moved = wal.rename(standby.home / "moved-wal")
    MemoryDisk(wal, 1 << 30)
    try:
        subprocess.run(unprivileged(["cp", "-a", f"{moved}/.", wal]), check=True)
        shutil.rmtree(moved)
        standby.start()
        cluster.wait_settled(OLD)
        yield wal
    finally:
        standby.stop()
        # The mount has moved if the data directory was renamed.
        for path in standby.home.glob("*/pg_wal"):
            if path.is_mount():
                subprocess.run(["umount", "--lazy", path], check=True)


def test_the_check_refuses_a_volume_on_pg_wal(pair: UpgradeCluster) -> None:
    (standby,) = pair.others(pair.leader())
    with volume_on_pg_wal(pair, standby) as wal:
        check(pair, f"{standby.name}:", str(wal), "mount point")


def assert_reinit_fails(cluster: UpgradeCluster, standby: UpgradeNode, *other_files: Path) -> None:
    """The table files of the standby and `other_files` must stay in place."""
    cluster.wait_for_replay()
    tables = [standby.data_dir / standby.scalar(f"SELECT pg_relation_filepath('{name}')") for name in ("ledger", "accounts")]

    def inodes() -> dict[Path, int | None]:
        return {path: path.stat().st_ino if path.exists() else None for path in (*other_files, *tables)}

    before = inodes()
    result = cluster.cli("reinit", cluster.scope, standby.name, "--force", "--wait", "--timeout", "30")
    # Ends any work that continues in the background.
    standby.terminate()
    assert inodes() == before
    assert result.returncode != 0, result.stdout


@pytest.mark.smoke
def test_reinit_keeps_a_volume_on_pg_wal_in_place(pair: UpgradeCluster) -> None:
    (standby,) = pair.others(pair.leader())
    with volume_on_pg_wal(pair, standby) as wal:
        label, stale = write_file(wal / "volume-label", "WAL"), write_file(wal / "000000090000000900000009", "")
        pair.run("reinit", pair.scope, standby.name, "--force", "--wait")
        pair.wait_for_replay()
        assert wal.is_mount() and label.exists() and not stale.exists()
        assert not [*standby.home.glob("data.old*"), *standby.home.glob("data.clone*"), *wal.glob(".pgherd*")]


def test_a_new_member_with_a_wal_volume_is_reinitialized_without_space_for_a_second_copy(pair: UpgradeCluster) -> None:
    primary = pair.leader()
    (standby,) = pair.others(primary)
    standby.terminate()
    for directory in (standby.data_dir, *standby.home.glob("tablespace/PG_*")):
        shutil.rmtree(directory)
    size = int(primary.scalar("SELECT pg_tablespace_size('pg_default')"))
    with MemoryDisk(standby.data_dir, size * 3 // 2 + (32 << 20)), MemoryDisk(standby.data_dir / "pg_wal", 1 << 30) as wal:
        try:
            standby.start()
            pair.wait_settled(OLD)
            write_files(standby, "notes", "pg_wal/label")
            pair.run("reinit", pair.scope, standby.name, "--force", "--wait")
            pair.wait_for_replay()
            assert "removing the data directory" in (standby.home / "agent.log").read_text()
            assert wal.path.is_mount() and all(read_files(standby.data_dir, "notes", "pg_wal/label").values())
        finally:
            standby.stop()


def test_an_interrupted_reinit_leaves_nothing_on_the_wal_volume(pair: UpgradeCluster) -> None:
    (standby,) = pair.others(pair.leader())
    standby.overrides = {"postgresql": {"basebackup": [{"max-rate": "100k"}]}}
    with volume_on_pg_wal(pair, standby) as wal:
        pair.run("reinit", pair.scope, standby.name, "--force")
        wait_until("the clone receives WAL", lambda: [*wal.glob(".pgherd*/0*")])
        standby.kill_agent()
        standby.start()
        wait_until("the new agent responds", lambda: standby.rest.get("/patroni").json()["pgherd"].get("reinitialization"))
        pair.run("reinit", pair.scope, standby.name, "--abort")
        pair.wait_settled(OLD)
        assert not [*wal.glob(".pgherd*")]


def test_a_clone_can_be_compressed_on_the_server(pair: UpgradeCluster) -> None:
    primary = pair.leader()
    (standby,) = pair.others(primary)
    primary.query("ALTER SYSTEM SET log_replication_commands = on")
    primary.query("SELECT pg_reload_conf()")
    standby.overrides = {"postgresql": {"basebackup": [*pair.node_config(standby)["postgresql"]["basebackup"], {"compress": "server-gzip"}]}}
    standby.restart_agent()
    pair.wait_settled(OLD)
    pair.run("reinit", pair.scope, standby.name, "--force", "--wait")
    assert "COMPRESSION 'gzip'" in (primary.home / "data.pgherd/postgres.log").read_text()


def test_reinit_refuses_a_foreign_clone_directory(pair: UpgradeCluster) -> None:
    (standby,) = pair.others(pair.leader())
    assert_reinit_fails(pair, standby, write_file(standby.home / "data.clone/plan.txt", "text"))


@contextlib.contextmanager
def own_files_survive(cluster: UpgradeCluster, node: UpgradeNode, saved_in: str) -> Iterator[None]:
    """The body replaces the data of `node` with that of the other member. `saved_in` is a pattern below the node's home."""
    (source,) = cluster.others(node)
    enable_tls(cluster, "pg_ssl")
    own = ("runbook.txt", "tools/backup.sh")
    write_files(node, *own, "inventory.txt")
    write_files(source, "inventory.txt")
    before = read_files(node.data_dir, *own, *TLS_FILES)
    yield
    assert read_files(node.data_dir, *before) == before
    assert_own_certificate(node)

    def is_saved() -> bool:
        saved = [path for path in node.home.glob(f"{saved_in}/**/inventory.txt") if path.read_text() == f"inventory.txt of {node.name}"]
        assert saved, "the member's own inventory.txt is lost"
        warnings = [line for line in node.log().splitlines() if "WARN" in line]
        assert any(str(path.parent) in line for path in saved for line in warnings), f"no warning names the directory of {saved}: {warnings}"
        return True

    wait_until("the file that differs is saved", is_saved, 15)


def test_reinit_preserves_the_files_of_the_member(pair: UpgradeCluster) -> None:
    (standby,) = pair.others(pair.leader())
    inode = standby.inode()
    with own_files_survive(pair, standby, "data.old.*"):
        pair.run("reinit", pair.scope, standby.name, "--force", "--wait")
        pair.wait_settled(OLD)
        assert standby.inode() != inode


def rewind(pair: UpgradeCluster, former: UpgradeNode) -> None:
    """Lets the primary diverge, and waits until it follows the other member."""
    (promoted,), inode = pair.others(former), former.inode()
    pair.wait_for_replay()
    promoted.terminate()
    former.query("CREATE TABLE diverged ()")
    former.terminate()
    promoted.start()
    wait_until(f"{promoted} is the primary", lambda: promoted.rest.healthy("/primary"))
    former.start()
    assert pair.wait_settled(OLD) is promoted
    assert former.scalar("SELECT to_regclass('diverged')") is None
    assert former.inode() == inode, "the member was cloned instead of rewound"


def test_a_rewind_preserves_the_files_of_the_member(pair: UpgradeCluster) -> None:
    former = pair.leader()
    with own_files_survive(pair, former, "data.pgherd"):
        rewind(pair, former)


def test_files_that_resemble_those_of_postgresql_are_never_deleted(scratch_dir: Path, pgherd: Product) -> None:
    names = ["data/lost+found/#12", "data/pgsql_tmp.txt", "data/pg_upgrade_output.d/notes.txt", "data/log/postgresql-audit.csv"]
    names += ["data/my.conf.backup", "wal/archive_status/migration.done", "wal/summaries/notes.txt", "wal/lost+found/#13"]

    @contextlib.contextmanager
    def preserved(step: str) -> Iterator[None]:
        expected = {write_file(node.home / name, f"{name} before the {step}").read_text() for name in names}
        yield
        assert not expected - {path.read_text() for name in names for path in node.home.rglob(Path(name).name)}

    with UpgradeCluster(scratch_dir, pgherd, ASYNCHRONOUS, size=2) as cluster:
        node = cluster.bootstrap()
        with preserved("rewind"):
            rewind(cluster, node)
        with preserved("reinitialization"):
            cluster.run("reinit", cluster.scope, node.name, "--force", "--wait")
            cluster.wait_settled(OLD)
        with preserved("upgrade"):
            cluster.run(*UPGRADE, "--keep", "none")
            cluster.wait_settled(NEW)


def test_an_unknown_file_in_a_tablespace_is_kept(cluster: UpgradeCluster) -> None:
    inodes = cluster.inodes()
    for node in cluster.nodes:
        table = node.data_dir / node.scalar("SELECT pg_relation_filepath('accounts')")
        write_file(table.with_name("x.csv"), node.name)
    cluster.run(*UPGRADE)
    cluster.run(*CONFIRM)
    cluster.wait_settled(NEW)
    assert cluster.inodes() == inodes
    for node in cluster.nodes:
        assert [file.read_text() for file in node.tablespace.rglob("x.csv")] == [node.name]
        wait_until(f"{node} logs the file", lambda node=node: "x.csv" in node.log())
