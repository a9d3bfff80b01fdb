"""The cluster of the upgrade suite, with a repository and a pgBackRest that can be made to hang."""

import contextlib
import os
import shutil
import time
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

from harness.clients import Writers, missing_rows
from harness.config import Config
from harness.disks import MemoryDisk
from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import DYNAMIC, UpgradeCluster, UpgradeNode, make_directory, merged

FINISH = ("restore", "--finish", "--force")
REVERT = ("restore", "--revert", "--force")

# Hangs for as long as the file `hold-COMMAND` or `hold-all` exists. With `hold-listed`, a listing of the WAL hangs when it is complete.
# pgBackRest starts its workers under its own name, so `hold-backup:local` stops a backup after it has listed the files.
_WRAPPER = """#!/bin/bash
hold() {{
    [ -e "{home}/hold-$1" ] || return 0
    : >"{home}/held-$1"
    while [ -e "{home}/hold-$1" ]; do sleep 0.1; done
}}
for word in "$@" all; do hold "$word"; done
case " $* " in *" --recurse archive/"*) "{program}" "$@" && hold listed; exit ;; esac
exec -a "$0" "{program}" "$@"
"""


class BackupNode(UpgradeNode):
    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        wrapper = make_directory(self.home / "bin") / "pgbackrest"
        wrapper.write_text(_WRAPPER.format(home=self.home, program=self.cluster.pgbackrest))
        wrapper.chmod(0o755)
        self.environment["PATH"] = f"{wrapper.parent}:{os.environ['PATH']}"

    def backups(self) -> Config:
        return self.rest.get("/backup?look=now", timeout=60).expect(200).json()

    def problems(self) -> set[str]:
        return {problem["id"] for problem in self.backups()["problems"]}

    def write_segment(self) -> str:
        """Completes a WAL segment, and returns its name."""
        self.query("UPDATE accounts SET balance = balance + 1 WHERE id = 1")
        return self.scalar("SELECT pg_walfile_name(pg_switch_wal())")

    def full_backups(self) -> list[str]:
        return [backup["label"] for backup in self.backups()["backups"] if backup["kind"] == "full"]

    def has_table(self, name: str) -> bool:
        return self.scalar(f"SELECT to_regclass('{name}') IS NOT NULL")

    def is_from_repository(self) -> bool:
        return "LABEL: pgBackRest" in (self.data_dir / "backup_label.old").read_text()


class BackupCluster(UpgradeCluster):
    node_type = BackupNode
    nodes: list[BackupNode]
    pgbackrest = shutil.which("pgbackrest")

    def __init__(self, home: Path, pgherd: Product, dynamic: Config = DYNAMIC, size: int = 3) -> None:
        self.repository = make_directory(home / "repository")
        # The section `backup`.
        self.backup: Config = {"repository": str(self.repository)}
        super().__init__(home, pgherd, dynamic, size)

    def bin_dir(self, version: int) -> Path:
        """Only an upgrade needs the pinned release; backups are tested on the distribution's."""
        return Path(f"/usr/lib/postgresql/{OLD}/bin") if version == OLD else super().bin_dir(version)

    def node_config(self, node: UpgradeNode) -> Config:
        return merged({"backup": self.backup}, super().node_config(node))

    def bootstrap(self) -> BackupNode:
        """Returns the primary, once a backup has the test's tables."""
        primary = super().bootstrap()
        self.run("backup")
        return primary

    def is_archived(self, segment: str) -> bool:
        return any(self.repository.glob(f"archive/test/*/*/{segment}-*.zst"))

    @contextlib.contextmanager
    def unmounted_repository(self) -> Iterator[None]:
        with MemoryDisk(self.repository, 1 << 20):
            yield

    def wait_for_status(self, *words: str) -> None:
        def reported() -> bool:
            output = " ".join(self.cli("status").stdout.split())
            assert all(word in output for word in words), output
            return True

        wait_until(f"status reports {words}", reported, 120, 1)

    def restore(self) -> Config:
        return self.json_key("operation").get("restore", {})

    def kept(self) -> BackupNode | None:
        return next((node for node in self.nodes if node.name == self.restore().get("kept")), None)

    def wait_for_phase(self, *phases: str, timeout: float = 120) -> str:
        def reached() -> str:
            assert (restore := self.restore()).get("phase") in phases, restore
            return restore["phase"]

        return wait_until(f"the restore is in the phase {' or '.join(phases)}", reached, timeout, 0.02)

    def mark(self, table: str) -> tuple[str, ...]:
        """Creates a table, and returns the command that restores the cluster to that moment."""
        primary = self.leader()
        primary.query(f"CREATE TABLE {table} ()")
        return ("restore", "--to-time", primary.scalar("SELECT clock_timestamp()").isoformat(), "--force")

    def wait_restored(self) -> BackupNode:
        """Waits until all members but the kept standby stream on the restored data."""
        self.wait_for_phase("unconfirmed")
        with self.without(self.kept()):
            return self.wait_settled(OLD)

    def assert_tables(self, *expected: str) -> None:
        """The tables that `mark` has created, on every member."""
        self.wait_settled(OLD)
        self.wait_for_replay()
        query = "SELECT relname FROM pg_stat_user_tables WHERE relname NOT IN ('ledger', 'accounts', 'cache') ORDER BY 1"
        for node in self.nodes:
            assert [name for (name,) in node.query(query)] == sorted(expected), node


def back_up_damaged_page(cluster: BackupCluster) -> str:
    primary = cluster.leader()
    file = primary.scalar("SELECT pg_relation_filepath('accounts')")
    primary.query("ALTER TABLE accounts SET (autovacuum_enabled = off); CHECKPOINT")
    with (primary.data_dir / file).open("r+b") as table:
        table.seek(16000)
        table.write(b"damage")
    assert "invalid page checksum" in cluster.run("backup", "--full", exit_code=1)
    return file


class Accident:
    """Drops the table `accounts` while clients write, more than a second after its last change."""

    def __init__(self, cluster: BackupCluster, writers: Writers) -> None:
        self._cluster, self._writers, primary = cluster, writers, cluster.leader()
        primary.query("UPDATE accounts SET balance = id * 7")
        self._accounts = primary.query("SELECT * FROM accounts ORDER BY id")
        changed_at = time.monotonic()
        wait_until("clients have written for over a second", lambda: writers.acks(since=changed_at + 1.5))
        self._target = time.monotonic() - 1
        target: datetime = datetime.now().astimezone() - timedelta(seconds=1)
        self._surely_after_target = time.monotonic() - 1
        primary.query("DROP TABLE accounts")
        self.command = ("restore", "--to-time", target.isoformat(), "--force")

    def assert_undone(self) -> None:
        """Every member has the commits before the target and after the restore, and none between."""
        cluster, writers = self._cluster, self._writers
        restored_at = time.monotonic()
        cluster.wait_for_writes(writers)
        writers.stop()
        kept = [ack for ack in writers.acks() if ack.at < self._target or ack.sent_at > restored_at]
        discarded = [ack for ack in writers.acks() if self._surely_after_target < ack.sent_at and ack.at < self._target + 1]
        assert kept and discarded
        cluster.assert_same_data(Writers([]))
        for node in cluster.nodes:
            assert node.query("SELECT * FROM accounts ORDER BY id") == self._accounts, node
            assert not missing_rows(node.conninfo(), kept), node
            assert missing_rows(node.conninfo(), discarded) == {ack.id for ack in discarded}, node
