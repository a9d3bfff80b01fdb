"""The backup pages: take a backup, create a replica from it, and restore the whole cluster."""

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


def test_a_restore_and_the_loss_of_all_servers(reader: Reader) -> None:
    page, backups, recovery, new_cluster = ("docs/operate/backups.md", "## Taking backups", "## Point-in-time recovery", "## Creating a cluster from a backup")
    reader.follow(QUICKSTART)
    reader.follow(page, before=backups)
    wait_until_replicas_stream(reader)
    reader.follow(page, after=backups, before=recovery)
    primary = next(name for name, server in reader.servers.items() if server.run("curl -sf localhost:8008/primary").status == 0)
    reader.run(primary, pages.scripts(page, recovery)[0])
    reader.follow(page, after=recovery, before=new_cluster)
    wait_until_replicas_stream(reader)
    reader.run(primary, "sudo -u postgres psql -c 'CREATE TABLE survivor AS SELECT 42 AS answer' && sudo -u postgres pgherd backup")
    for name in reader.servers:
        reader.run(name, "sudo systemctl stop pgherd && sudo rm -r /etc/pgherd/pgherd.yml /var/lib/postgresql/pgherd*")

    reader.follow(page, after=new_cluster)
    wait_until_replicas_stream(reader)
    for name in reader.servers:
        assert reader.run(name, "sudo -u postgres psql -Atc 'TABLE survivor'").strip() == "42"
    reader.run("pg1", "sudo -u postgres pgherd backup")


@pytest.mark.parametrize("tool", ["pgBackRest", "Barman"])
def test_recovery_with_another_tool(reader: Reader, tool: str, scratch_dir: Path) -> None:
    reader.follow(QUICKSTART)
    reader.follow("docs/reference/backup-tools.md", tool=tool)
    wait_until_replicas_stream(reader)
    # The page reinitializes pg3, moves all data directories to `before`, and restores the cluster.
    # Each of these replicas must come from the tool, not from the pg_basebackup fallback.
    for name, directory in (("pg3", "before"), ("pg2", "pgherd"), ("pg3", "pgherd")):
        label = backup_label(reader.servers[name].path(f"/var/lib/postgresql/{directory}"))
        assert is_backup_of(tool, label, scratch_dir / "mnt/backup"), f"{name}, {directory}: {label}"
