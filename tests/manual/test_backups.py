"""The backup pages: take a backup, create a replica from it, and restore the whole cluster."""

import contextlib
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.wait import wait_until

from . import pages
from .reader import QUICKSTART, STATE_TIMEOUT, Reader


def backup_label(data_dir: Path) -> str:
    # PostgreSQL renames the file at its first start, which the page does not always wait for.
    return next(path for path in (data_dir / "backup_label", data_dir / "backup_label.old") if path.exists()).read_text()


def is_backup_of(tool: str, label: str, repositories: Path) -> bool:
    if tool == "Barman":
        # Barman takes its backups with pg_basebackup, so the label does not name the tool.
        return label in {path.read_text() for path in repositories.glob("barman/demo/base/*/data/backup_label")}
    return "LABEL: pgBackRest" in label


def wait_until_replicas_stream(reader: Reader) -> None:
    def both_stream() -> bool:
        return reader.servers["pg1"].run("sudo -u postgres pgherd list demo -f tsv").output.count("\tstreaming\t") == 2

    wait_until("both replicas stream", both_stream, STATE_TIMEOUT, 0.5)


def psql(reader: Reader, server: str, sql: str) -> str:
    return reader.run(server, f'sudo -u postgres psql -Atc "{sql}"').strip()


def wait_for_rows(reader: Reader, *rows: str) -> None:
    for name in reader.servers:
        wait_until(f"{name} has exactly {rows}", lambda name=name: psql(reader, name, "TABLE marks").split() == list(rows))


@contextlib.contextmanager
def between_two_rows(reader: Reader, primary: str) -> Iterator[None]:
    """Commits a row before the block, and one after it. The second is archived, so only a recovery target can discard it."""
    psql(reader, primary, "CREATE TABLE marks AS SELECT 'kept' AS mark")
    yield
    psql(reader, primary, "INSERT INTO marks VALUES ('discarded')")
    segment = psql(reader, primary, "SELECT pg_walfile_name(pg_switch_wal())")
    wait_until(f"{segment} is archived", lambda: psql(reader, primary, f"SELECT last_archived_wal >= '{segment}' FROM pg_stat_archiver") == "t")
    wait_for_rows(reader, "kept", "discarded")


def test_a_restore_and_the_loss_of_all_servers(reader: Reader) -> None:
    page, backups, recovery, new_cluster = ("docs/operate/backups.md", "## Taking backups", "## Point-in-time recovery", "## Creating a cluster from a backup")
    reader.follow(QUICKSTART)
    reader.follow(page, before=backups)
    wait_until_replicas_stream(reader)
    reader.follow(page, after=backups, before=recovery)
    primary = next(name for name, server in reader.servers.items() if server.run("curl -sf localhost:8008/primary").status == 0)
    with between_two_rows(reader, primary):
        reader.run(primary, pages.scripts(page, recovery)[0])
    reader.follow(page, after=recovery, before=new_cluster)
    wait_until_replicas_stream(reader)
    wait_for_rows(reader, "kept")
    reader.run(primary, "sudo -u postgres psql -c 'CREATE TABLE survivor AS SELECT 42 AS answer' && sudo -u postgres pgherd backup")
    for name in reader.servers:
        reader.run(name, "sudo systemctl stop pgherd && sudo rm -r /etc/pgherd/pgherd.yml /var/lib/postgresql/pgherd*")

    reader.follow(page, after=new_cluster)
    wait_until_replicas_stream(reader)
    for name in reader.servers:
        assert psql(reader, name, "TABLE survivor") == "42"
    reader.run("pg1", "sudo -u postgres pgherd backup")


@pytest.mark.parametrize("tool", ["pgBackRest", "Barman"])
def test_recovery_with_another_tool(reader: Reader, tool: str, scratch_dir: Path) -> None:
    page, recovery, restore = "docs/operate/backup-tools.md", "## Point-in-time recovery", "### Restoring the cluster"
    reader.follow(QUICKSTART)
    reader.follow(page, tool=tool, before=recovery)
    with between_two_rows(reader, "pg2"):
        reader.follow(page, tool=tool, after=recovery, before=restore)
    reader.follow(page, tool=tool, after=restore)
    wait_until_replicas_stream(reader)
    wait_for_rows(reader, "kept")
    # The page reinitializes pg3, moves all data directories to `before`, and restores the cluster.
    # Each of these replicas must come from the tool, not from the pg_basebackup fallback.
    for name, directory in (("pg3", "before"), ("pg2", "pgherd"), ("pg3", "pgherd")):
        label = backup_label(reader.servers[name].path(f"/var/lib/postgresql/{directory}"))
        assert is_backup_of(tool, label, scratch_dir / "mnt/backup"), f"{name}, {directory}: {label}"
