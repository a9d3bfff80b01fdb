"""A WAL archive of plain directories, one per version. The members reach it through a symbolic link."""

import re
import shutil
from pathlib import Path

from harness.config import Config
from harness.wait import wait_until

from .binaries import OLD, installed
from .cluster import UpgradeCluster, UpgradeNode, make_directory

# Empty while the archive is suspended. A primary does not run its restore_command.
_COMMANDS = (
    "SELECT current_setting('archive_command') || CASE WHEN pg_is_in_recovery() "
    "THEN current_setting('restore_command') || current_setting('archive_cleanup_command') "
    "|| current_setting('recovery_end_command') ELSE '' END"
)
# The offset of xlp_sysid in the first page header of a segment.
_SYSTEM_ID_OFFSET = 24


def wait_until_archived(primary: UpgradeNode) -> None:
    segment = primary.scalar("SELECT pg_walfile_name(pg_switch_wal())")
    wait_until(f"{segment} is archived", lambda: primary.scalar(f"SELECT last_archived_wal >= '{segment}' FROM pg_stat_archiver"))


class ArchiveNode(UpgradeNode):
    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.archives = make_directory(self.cluster.home / "archives")
        self.archive = (make_directory(self.cluster.home / "shared") if self.cluster.shares_link else self.home) / "archive"
        if not self.archive.exists():
            self.archive.symlink_to(make_directory(self.archives / str(OLD)))
        self.script = self.home / "after-upgrade"
        self.install_script()

    def install_script(self, version: str | None = "$3") -> None:
        """The script selects the archive of `version`, by default of its argument TO. With `None` it does nothing."""
        lines = [
            "#!/bin/sh",
            f'echo "$@" >>{self.home}/after-upgrade.log',
            f'{installed(OLD)}/psql -XAt -h {self.home} -p {self.port} -U postgres -c "{_COMMANDS}" >>{self.home}/commands-during-script.log',
            f"mkdir -p {self.archives}/{version} && ln -sfn {self.archives}/{version} {self.archive}" if version else "exit 0",
        ]
        # The previous script may be running.
        staged = self.script.with_suffix(".new")
        staged.write_text("\n".join(lines) + "\n")
        staged.chmod(0o755)
        staged.replace(self.script)

    def remove_data(self) -> None:
        """Leaves what a newly provisioned machine has."""
        for directory in (self.data_dir, self.home / "data.pgherd", self.wal_dir, *self.tablespace.iterdir()):
            shutil.rmtree(directory)

    def script_calls(self) -> list[str]:
        log = self.home / "after-upgrade.log"
        return log.read_text().splitlines() if log.exists() else []

    def archive_is_suspended(self) -> bool:
        return self.scalar(_COMMANDS) == ""

    def wait_for_archive(self, version: int) -> None:
        """Waits until the script has selected this version's archive, and PostgreSQL uses it."""

        def is_in_use() -> bool:
            calls = self.script_calls()
            assert calls and calls[-1].endswith(str(version)), f"after_upgrade has not run for this version; calls: {calls}"
            assert self.archive.resolve().name == str(version), f"the link points to {self.archive.resolve()}"
            assert self.version() == version
            assert self.scalar("SHOW archive_command"), "archive_command is empty"
            assert self.scalar("SHOW restore_command") or not self.scalar("SELECT pg_is_in_recovery()"), "restore_command is empty"
            return True

        wait_until(f"{self} uses the archive of PostgreSQL {version}", is_in_use, 45)
        commands = (self.home / "commands-during-script.log").read_text().strip()
        assert not commands, f"the archive was not suspended on {self} when the script ran: {commands}"


class ArchiveCluster(UpgradeCluster):
    node_type = ArchiveNode
    nodes: list[ArchiveNode]
    has_pgbouncer = False
    # Whether one member's script redirects all members, as on a network file system.
    shares_link = False

    def node_config(self, node: ArchiveNode) -> Config:
        config, file = super().node_config(node), f"{node.archive}/%f"
        config["postgresql"] |= {"after_upgrade": str(node.script), "recovery_conf": {"restore_command": f"cp {file} %p"}}
        # A former primary can archive a file again. A different file of the same name is never overwritten.
        command = f"cmp -s %p {file} || (test ! -e {file} && cp %p {file}.{node.name} && mv {file}.{node.name} {file})"
        config["postgresql"]["parameters"] |= {"archive_mode": "on", "archive_command": command}
        return config

    def archive_wal(self) -> None:
        """Commits a row, and waits until its segment is in the archive."""
        primary = self.leader()
        primary.query("INSERT INTO ledger SELECT coalesce(min(id), 0) - 1 FROM ledger")
        wait_until_archived(primary)

    def assert_separate_archives(self) -> None:
        found = {directory.name: _system_ids(directory) for directory in self.nodes[0].archives.iterdir()}
        assert all(len(ids) == 1 for ids in found.values()), f"each archive must have WAL of one system identifier: {found}"
        assert len(set.union(*found.values())) == len(found), f"WAL of one cluster is in several archives: {found}"


class SharedLinkCluster(ArchiveCluster):
    shares_link = True


def _system_ids(directory: Path) -> set[bytes]:
    ids = set()
    for path in directory.iterdir():
        if re.fullmatch(r"[0-9A-F]{24}(\.partial)?", path.name):
            with path.open("rb") as segment:
                segment.seek(_SYSTEM_ID_OFFSET)
                ids.add(segment.read(8))
    return ids
