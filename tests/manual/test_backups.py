"""The backups page: take a backup, create a replica from it, and restore the whole cluster."""

from pathlib import Path

import pytest

from harness.wait import wait_until

from .reader import QUICKSTART, STATE_TIMEOUT, Reader


def backup_label(data_dir: Path) -> str:
    # PostgreSQL renames the file at its first start, which the page does not always wait for.
    return next(path for path in (data_dir / "backup_label", data_dir / "backup_label.old") if path.exists()).read_text()


def is_backup_of(tool: str, label: str, repositories: Path) -> bool:
    if tool == "Barman":
        # Barman takes its backups with pg_basebackup, so the label does not name the tool.
        return label in {path.read_text() for path in repositories.glob("barman/demo/base/*/data/backup_label")}
    return "LABEL: pgBackRest" in label


@pytest.mark.parametrize("tool", [pytest.param("pgBackRest", marks=pytest.mark.smoke), "Barman"])
def test_backup_and_point_in_time_recovery(reader: Reader, tool: str, scratch_dir: Path) -> None:
    reader.follow(QUICKSTART)
    reader.follow("docs/operate/backups.md", tool=tool)

    def both_replicas_stream() -> bool:
        return reader.servers["pg1"].run("sudo -u postgres pgherd list demo -f tsv").output.count("\tstreaming\t") == 2

    wait_until("both replicas stream", both_replicas_stream, STATE_TIMEOUT, 0.5)
    # The page reinitializes pg3, moves all data directories to `before`, and restores the cluster.
    # Each of these replicas must come from the tool, not from the pg_basebackup fallback.
    for name, directory in (("pg3", "before"), ("pg2", "pgherd"), ("pg3", "pgherd")):
        label = backup_label(reader.servers[name].path(f"/var/lib/postgresql/{directory}"))
        assert is_backup_of(tool, label, scratch_dir / "mnt/backup"), f"{name}, {directory}: {label}"
