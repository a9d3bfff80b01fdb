"""Three synchronous members, each with PgBouncer, a tablespace and a separate WAL directory."""

import contextlib
import hashlib
import os
import re
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg

from harness.clients import Pacing, Target, Writers, missing_rows
from harness.cluster import Cluster
from harness.config import PASSWORD, Config
from harness.host import LOOPBACK, free_port
from harness.node import Node
from harness.poolers import pgbouncer_sample
from harness.processes import Argument, Process, chown_to_postgres, find_processes, kill_all, spawn, unprivileged
from harness.products import Product
from harness.wait import wait_until

from .binaries import NEW, OLD, Binaries, installed

DYNAMIC = {"ttl": 10, "loop_wait": 2, "retry_timeout": 3, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}
ASYNCHRONOUS = DYNAMIC | {"synchronous_mode": False}
# The mode of three databases from `pgherd init`.
STRICT_QUORUM = {"synchronous_mode": "quorum", "synchronous_mode_strict": True, "failsafe_mode": True}
UPGRADE = ("upgrade", "--to", str(NEW), "--force")
CHECK = ("upgrade", "--to", str(NEW), "--check")
CONFIRM = ("upgrade", "--confirm", "--force")
REVERT = ("upgrade", "--revert", "--force")
# A serial number that is issued twice violates the unique constraint, and so fails a writer.
SCHEMA = """
    CREATE EXTENSION amcheck;
    CREATE EXTENSION hstore;
    CREATE TABLE ledger (id bigint PRIMARY KEY, number bigserial UNIQUE);
    CREATE TABLE accounts (id int PRIMARY KEY, balance int, attributes hstore) WITH (fillfactor = 50) TABLESPACE fast;
    INSERT INTO accounts SELECT n, 0, hstore('n', n::text) FROM generate_series(1, 10000) n;
    CREATE INDEX ON accounts USING gin (attributes) TABLESPACE fast;
    CREATE UNLOGGED TABLE cache AS SELECT generate_series(1, 100) AS id;
"""


def make_directory(path: Path) -> Path:
    path.mkdir(mode=0o700, exist_ok=True)
    chown_to_postgres(path)
    return path


def write_file(path: Path, text: str) -> Path:
    """Creates the file and its missing parent directories for the user postgres."""
    for parent in reversed(path.parents):
        if not parent.exists():
            make_directory(parent)
    path.write_text(text)
    path.chmod(0o600)
    chown_to_postgres(path)
    return path


def merged(base: Config, overrides: Config) -> Config:
    return base | {key: merged(base.get(key, {}), value) if isinstance(value, dict) else value for key, value in overrides.items()}


def has_line(output: str, label: str, *words: object) -> bool:
    """Whether a line of the command's output begins with the label and contains all words."""
    return any(line.startswith(label) and all(str(word) in line for word in words) for line in output.splitlines())


class UpgradeNode(Node):
    pgbouncer: Process | None = None

    def __init__(self, *arguments) -> None:
        super().__init__(*arguments)
        self.pgbouncer_port = free_port()
        self.wal_dir, self.tablespace = self.home / "wal", make_directory(self.home / "tablespace")
        # Replaces /etc/postgresql for the agent and for Debian's tools.
        self.conf_root = self.home / "etc-postgresql"
        # Merged into the configuration file.
        self.overrides: Config = {}
        self.first_hba_rules: list[str] = []
        # Directories of the test that have the name of a leftover.
        self.foreign_directories: list[Path] = []
        self.binaries = Binaries(self.home, self.cluster.bin_dir)
        for version in (self.cluster.old_version, NEW):
            self.binaries.install(version)

    def agent_command(self) -> list[Argument]:
        return ["env", f"PG_CLUSTER_CONF_ROOT={self.conf_root}", *super().agent_command()]

    def start(self) -> None:
        super().start()
        if self.cluster.has_pgbouncer and not self.pgbouncer:
            self._start_pgbouncer()

    def _start_pgbouncer(self) -> None:
        text = pgbouncer_sample(self)
        text = text.replace("listen_addr = *", f"listen_addr = {self.address}").replace("listen_port = 6432", f"listen_port = {self.pgbouncer_port}")
        (self.home / "pgbouncer.ini").write_text(text)
        (self.home / "userlist.txt").write_text(f'"postgres" "{PASSWORD}"\n"pgherd" "console"\n')
        (self.home / "pgbouncer.pid").unlink(missing_ok=True)
        self.pgbouncer = spawn(unprivileged(["/usr/sbin/pgbouncer", "--quiet", self.home / "pgbouncer.ini"]), self.home / "pgbouncer-output.log")

    def write_config(self) -> None:
        super().write_config()
        (self.home / "databases.ini").touch()
        chown_to_postgres(self.home / "databases.ini")

    def reload(self) -> None:
        self.write_config()
        self.agent.send_signal(signal.SIGHUP)

    def restart_agent(self) -> None:
        self.terminate()
        self.write_config()
        self.start()

    def set_tags(self, **tags: object) -> None:
        self.tags = tags
        self.reload()
        wait_until(f"{self} publishes its tags", lambda: self.cluster.json_key(f"members/{self.name}").get("tags", {}) == tags, 30)

    def set_first_hba_rules(self, *rules: str) -> None:
        count = "SELECT count(*) FROM pg_hba_file_rules"
        expected = self.scalar(count) - len(self.first_hba_rules) + len(rules)
        self.first_hba_rules = list(rules)
        self.reload()
        wait_until(f"{self} has rewritten pg_hba.conf", lambda: self.scalar(count) == expected, 30)
        self.query("SELECT pg_reload_conf()")

    def pause_replay(self) -> None:
        self.query("SELECT pg_wal_replay_pause()")
        wait_until("replay is paused", lambda: self.scalar("SELECT pg_get_wal_replay_pause_state()") == "paused")

    def resume_replay(self) -> None:
        # The WAL that is replayed next can conflict with the snapshot of this very statement.
        with contextlib.suppress(psycopg.errors.SerializationFailure):
            self.query("SELECT pg_wal_replay_resume()")
        wait_until("replay has resumed", lambda: self.scalar("SELECT pg_get_wal_replay_pause_state()") == "not paused")

    def log(self) -> str:
        return self.log_file.read_text()

    def data_version(self) -> int:
        return int((self.data_dir / "PG_VERSION").read_text())

    def local_pids(self) -> set[int]:
        """Every process that works in the node's directory, including pg_upgrade and its servers."""
        return find_processes(lambda process: os.readlink(process / "cwd").startswith(f"{self.home}/"))

    def pids(self) -> list[int]:
        return [*super().pids(), *self.local_pids()]

    def kill(self) -> None:
        super().kill()
        kill_all(self.pids)
        if self.pgbouncer:
            self.pgbouncer.kill()
            self.pgbouncer.wait()
            self.pgbouncer = None

    def version(self) -> int:
        return int(self.scalar("SHOW server_version_num")) // 10000

    def inode(self) -> int:
        """The inode of a table's file. A link preserves it, and a clone does not."""
        return (self.data_dir / self.scalar("SELECT pg_relation_filepath('accounts')")).stat().st_ino

    def dump_checksum(self) -> str:
        dump = self.client("pg_dumpall", f"--dbname={self.conninfo()}", "--no-unlogged-table-data")
        assert "COPY public.accounts" in dump
        # A standby's sequences are ahead, because WAL reserves values in batches.
        lines = [line for line in dump.splitlines() if not re.match(r"\\(un)?restrict |CREATE TABLESPACE |SELECT pg_catalog.setval", line)]
        return hashlib.sha256("\n".join(lines).encode()).hexdigest()

    def amcheck(self) -> None:
        self.client("pg_amcheck", "--heapallindexed", "--parent-check", self.conninfo())

    def client(self, name: str, *arguments: Argument) -> str:
        command, environment = [self.cluster.bin_dir(self.version()) / name, *arguments], os.environ | {"PGPASSWORD": PASSWORD}
        result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=1800, env=environment)
        assert result.returncode == 0, f"{name} failed on {self}: {result.stdout[-2000:]}{result.stderr}"
        return result.stdout

    def leftovers(self) -> list[str]:
        """The files of an upgrade, and the directories of another version."""
        version = (self.data_dir / "PG_VERSION").read_text().strip()
        state_dir = self.store_dir.parent
        found = [path for path in self.data_dir.parent.glob(f"{self.data_dir.name}.*") if path.is_dir() and path not in (state_dir, *self.foreign_directories)]
        found += [path for path in self.tablespace.iterdir() if not path.name.startswith(f"PG_{version}_")]
        found += [*state_dir.glob("upgrade*"), *self.data_dir.glob(".pgherd.*"), *self.wal_dir.glob(".pgherd.*"), *self.home.glob("wal.*")]
        return [str(path) for path in [*found, *self.data_dir.glob("global/pg_control.old")]]


class UpgradeCluster(Cluster):
    node_type = UpgradeNode
    nodes: list[UpgradeNode]
    old_version = OLD
    has_pgbouncer = True
    has_wal_dir = True

    def __init__(self, home: Path, pgherd: Product, dynamic: Config = DYNAMIC, size: int = 3) -> None:
        super().__init__(home, [pgherd] * size, dynamic)

    def bin_dir(self, version: int) -> Path:
        return installed(version)

    def node_config(self, node: UpgradeNode) -> Config:
        config = super().node_config(node)
        wal_dir = [{"waldir": str(node.wal_dir)}] if self.has_wal_dir else []
        config["bootstrap"]["initdb"] += wal_dir
        mappings = [{"tablespace-mapping": f"{other.tablespace}={node.tablespace}"} for other in self.others(node)]
        config["postgresql"] |= {
            "bin_dir": str(node.binaries.directory(self.old_version)),
            "bin_dir_template": node.binaries.template,
            "basebackup": [{"checkpoint": "fast"}, *wal_dir, *mappings],
            "pg_hba": [*node.first_hba_rules, *config["postgresql"]["pg_hba"]],
        }
        if self.has_pgbouncer:
            config["pgbouncer"] = {
                "poolers": [f"host={node.address} port={node.pgbouncer_port} user=pgherd password=console"],
                "databases": {"postgres": "postgres"},
                "databases_file": str(node.home / "databases.ini"),
            }
        return merged(config, node.overrides)

    def bootstrap(self) -> UpgradeNode:
        """The tablespace must exist before the replicas are cloned, which maps it to their own directories."""
        first = self.nodes[0]
        first.start()
        wait_until("the first node is the primary", lambda: first.rest.healthy("/primary") and first.scalar("SELECT NOT pg_is_in_recovery()"))
        first.query(f"CREATE TABLESPACE fast LOCATION '{first.tablespace}'")
        first.query(SCHEMA)
        self.start()
        return self.wait_settled(self.old_version)

    def add_node(self) -> UpgradeNode:
        node = self.node_type(self, f"n{len(self.nodes) + 1}", self.nodes[0].product, LOOPBACK)
        self.nodes.append(node)
        node.write_config()
        node.start()
        return node

    @contextlib.contextmanager
    def without(self, node: UpgradeNode) -> Iterator[None]:
        """Hides a stopped member from the methods that expect all members to run."""
        nodes, self.nodes = self.nodes, self.others(node)
        try:
            yield
        finally:
            self.nodes = nodes

    def asynchronous_standby(self) -> UpgradeNode:
        (standby,) = self.others(self.leader(), *self.synchronous_standbys())
        return standby

    def stop_member(self, node: UpgradeNode) -> None:
        node.terminate()
        wait_until(f"the key of {node} is gone", lambda: not self.key(f"members/{node.name}"), 30)

    def patch_config(self, patch: Config) -> None:
        self.leader().rest.request("PATCH", "/config", patch).expect(200)

    def wait_settled(self, version: int, timeout: float = 120) -> UpgradeNode:
        """Waits until all members stream on this version, and their keys show it. Returns the primary."""

        def settled() -> UpgradeNode:
            primary = self.assert_healthy()
            assert self.json_key(f"members/{primary.name}").get("role") == "primary", "the promotion has not finished"
            assert self.synchronous_standbys() or not self.dynamic["synchronous_mode"], "no standby is synchronous"
            for node in self.nodes:
                assert node.version() == version, f"{node} runs PostgreSQL {node.version()}"
                member = self.json_key(f"members/{node.name}")
                assert member.get("state") == "running", member
                assert node is primary or member.get("replication_state") == "streaming", member
            return primary

        return wait_until(f"all members stream on PostgreSQL {version}", settled, timeout, 0.3)

    def upgrade(self) -> Config:
        return self.json_key("operation").get("upgrade", {})

    def kept(self) -> UpgradeNode | None:
        name = self.upgrade().get("kept")
        return next((node for node in self.nodes if node.name == name), None)

    def stage(self, node: UpgradeNode) -> str | None:
        """The member's progress in the current operation."""
        report = self.json_key(f"members/{node.name}").get("pgherd_operation", {})
        return report.get("stage") if report.get("id") == self.json_key("operation").get("id") else None

    def wait_for_phase(self, *phases: str, timeout: float = 120) -> str:
        def reached() -> str:
            upgrade = self.upgrade()
            assert upgrade.get("phase") in phases, upgrade
            return upgrade["phase"]

        return wait_until(f"the upgrade is in the phase {' or '.join(phases)}", reached, timeout)

    def run(self, *arguments: str, exit_code: int = 0) -> str:
        result = self.cli(*arguments, timeout=300)
        output = f"$ pgherd {' '.join(arguments)}\n{result.stdout}{result.stderr}"
        with (self.home / "cli.log").open("a") as log:
            log.write(output)
        assert result.returncode == exit_code, output
        return output

    def output(self) -> str:
        """The output of all commands so far, including one in the background."""
        return (self.home / "cli.log").read_text()

    @contextlib.contextmanager
    def background(self, *arguments: str) -> Iterator[Process]:
        """Runs a command that begins an operation. The body starts once the operation is in the DCS."""
        node, previous = self.nodes[0], self.json_key("operation").get("id")
        command = spawn(unprivileged([*node.product.cli, "-c", node.config_file, *arguments]), self.home / "cli.log")
        try:
            wait_until("the operation has begun", lambda: self.json_key("operation").get("id") != previous, 30, 0.02)
            yield command
        finally:
            command.kill()
            command.wait()

    @contextlib.contextmanager
    def writers(self) -> Iterator[Writers]:
        """One client per PgBouncer. None of them gives up on a query before PgBouncer does."""
        targets = [Target(node.name, node.conninfo(port=node.pgbouncer_port)) for node in self.nodes]
        for node in self.nodes:
            wait_until(f"PgBouncer on {node} reaches the primary", lambda node=node: node.scalar("SELECT NOT pg_is_in_recovery()", port=node.pgbouncer_port))
        with Writers(targets, pacing=Pacing(after_success=0.05, after_failure=0.2), skip_standby=False, timeout=180) as writers:
            self.wait_for_writes(writers)
            yield writers

    def wait_for_writes(self, writers: Writers, timeout: float = 90) -> None:
        """Waits for a new commit through the PgBouncer of every running member."""
        since = time.monotonic()

        def all_write() -> bool:
            for writer in writers.writers:
                node = next(node for node in self.nodes if node.name == writer.name)
                has_written = any(ack.sent_at > since for ack in writer.acks_since(since))
                assert has_written or not node.running, f"no commit through {node}: {writer.failures[-1:]}; {self.key('operation')}"
            return True

        wait_until("writes succeed", all_write, timeout)

    def wait_for_replay(self) -> None:
        primary = self.leader()
        position = primary.scalar("SELECT pg_current_wal_lsn()")
        for node in self.others(primary):
            wait_until(f"{node} has replayed {position}", lambda node=node: node.scalar(f"SELECT pg_last_wal_replay_lsn() >= '{position}'"))

    def assert_same_data(self, writers: Writers) -> None:
        """Stops the writers. Every member must have every acknowledged row, and the same dump."""
        writers.stop()

        # A writer that was stopped can leave one insert in progress.
        def dumps_are_equal() -> bool:
            self.wait_for_replay()
            checksums = {node.name: node.dump_checksum() for node in self.nodes}
            assert len(set(checksums.values())) == 1, f"the dumps differ: {checksums}"
            return True

        wait_until("the dumps are equal", dumps_are_equal, 15)
        for node in self.nodes:
            assert not missing_rows(node.conninfo(), writers.acks()), f"{node} has lost acknowledged rows"

    def wait_for_cleanup(self) -> None:
        def is_clean() -> bool:
            leftovers = [path for node in self.nodes for path in node.leftovers()]
            assert not leftovers, leftovers
            return True

        wait_until("the files of the upgrade are removed", is_clean, 30)

    def switch_over(self) -> UpgradeNode:
        """Promotes the synchronous standby, and returns it."""
        candidate = wait_until("a standby is synchronous", self.synchronous_standbys)[0]
        self.wait_until_eligible(candidate)
        self.run("switchover", "--candidate", candidate.name, "--force")
        assert self.wait_settled(candidate.version()) is candidate
        return candidate

    def postmasters(self) -> dict[str, int]:
        return {node.name: node.postmaster_pid() for node in self.nodes}

    def inodes(self) -> dict[str, int]:
        return {node.name: node.inode() for node in self.nodes}


def longest_wait(writers: Writers) -> float:
    return max(ack.at - ack.sent_at for ack in writers.acks())


class Cluster17(UpgradeCluster):
    old_version = 17
