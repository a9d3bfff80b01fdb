"""Upgrades with other directory layouts, a logical slot and a WAL archive."""

import contextlib
import os
import signal
import subprocess
from pathlib import Path

from harness.config import Config
from harness.disks import Disk
from harness.host import free_port
from harness.processes import Argument, chown_to_postgres, spawn, unprivileged
from harness.products import Product
from harness.wait import wait_until

from .archive import wait_until_archived
from .binaries import NEW, installed
from .checks import check
from .cluster import DYNAMIC, UPGRADE, Cluster17, UpgradeCluster, UpgradeNode, make_directory


def upgrade_under_writes(cluster: UpgradeCluster) -> None:
    inodes = cluster.inodes()
    with cluster.writers() as writers:
        cluster.run(*UPGRADE)
        cluster.run("upgrade", "--confirm", "--force")
        cluster.wait_settled(NEW)
        cluster.wait_for_writes(writers)
        assert writers.failures() == []
        cluster.assert_same_data(writers)
    assert cluster.inodes() == inodes, "a member was cloned"
    cluster.wait_for_cleanup()


def test_the_data_directory_is_a_mount_point(scratch_dir: Path, pgherd: Product) -> None:
    cluster = UpgradeCluster(scratch_dir, pgherd)
    with contextlib.ExitStack() as stack:
        for node in cluster.nodes:
            stack.enter_context(Disk(node.data_dir, 1 << 30))
            # initdb refuses a directory that contains it.
            (node.data_dir / "lost+found").rmdir()
            node.data_dir.chmod(0o700)
        stack.enter_context(cluster)
        cluster.bootstrap()
        upgrade_under_writes(cluster)
        assert all(node.data_dir.is_mount() for node in cluster.nodes)
        cluster.switch_over().amcheck()


class DebianCluster(UpgradeCluster):
    """The configuration files are outside the data directory, and only `bin_dir` names the version."""

    def node_config(self, node: UpgradeNode) -> Config:
        config = super().node_config(node)
        del config["postgresql"]["bin_dir_template"]
        config["postgresql"]["config_dir"] = str(node.home / "etc")
        return config


def test_debians_layout(scratch_dir: Path, pgherd: Product) -> None:
    cluster = DebianCluster(scratch_dir, pgherd)
    for node in cluster.nodes:
        etc = make_directory(node.home / "etc")
        make_directory(etc / "conf.d")
        files = {
            "postgresql.conf": f"data_directory = '{node.data_dir}'\nhba_file = '{etc}/pg_hba.conf'\nident_file = '{etc}/pg_ident.conf'\n"
            f"external_pid_file = '{node.home}/15-main.pid'\ninclude_dir = 'conf.d'\n",
            "conf.d/local.conf": "work_mem = 7MB\n",
            "pg_hba.conf": "local all postgres peer\n",
            "pg_ident.conf": "",
        }
        for name, text in files.items():
            (etc / name).write_text(text)
            chown_to_postgres(etc / name)
    with cluster:
        cluster.bootstrap()
        for node in cluster.nodes:
            for name in ("postgresql.conf", "pg_hba.conf", "pg_ident.conf"):
                (node.data_dir / name).unlink(missing_ok=True)
            node.query("ALTER SYSTEM SET temp_buffers = '9MB'")
        upgrade_under_writes(cluster)
        for node in cluster.nodes:
            assert node.scalar("SHOW config_file") == str(node.home / "etc/postgresql.conf")
            assert (node.scalar("SHOW work_mem"), node.scalar("SHOW temp_buffers")) == ("7MB", "9MB")
        cluster.switch_over().amcheck()


def test_a_logical_slot_from_17_delivers_every_row(scratch_dir: Path, pgherd: Product) -> None:
    """The consumer is a subscription on a separate server."""
    dynamic = DYNAMIC | {"postgresql": {"use_pg_rewind": True, "parameters": {"wal_level": "logical"}}, "ignore_slots": [{"name": "changes"}]}
    with Cluster17(scratch_dir, pgherd, dynamic) as cluster:
        primary = cluster.bootstrap()
        primary.query("CREATE PUBLICATION changes FOR TABLE ledger")
        home = make_directory(scratch_dir / "subscriber")
        run(installed(NEW) / "initdb", "--no-sync", "--username=postgres", home / "data")
        with server(home, "-c", "wal_retrieve_retry_interval=200ms") as subscriber:
            primary.query("CREATE TABLE ledger (id bigint PRIMARY KEY, number bigint)", **subscriber)
            primary.query(f"CREATE SUBSCRIPTION changes CONNECTION '{primary.conninfo()}' PUBLICATION changes", **subscriber)
            wait_until("the table is synchronized", lambda: primary.scalar("SELECT srsubstate IN ('s', 'r') FROM pg_subscription_rel", **subscriber))
            upgrade_under_writes(cluster)
            rows = "SELECT * FROM ledger ORDER BY id"
            wait_until("the subscriber has every row", lambda: primary.query(rows, **subscriber) == primary.query(rows), 30)


def test_a_logical_slot_with_a_plugin_that_must_be_allowed(scratch_dir: Path, pgherd: Product) -> None:
    """The new version knows `output_plugin_libraries`, and the old one does not. Under another name, the plugin is not allowed by default."""
    plugin = "$libdir/test_decoding"
    dynamic = DYNAMIC | {"postgresql": {"parameters": {"wal_level": "logical"}}}
    with Cluster17(scratch_dir, pgherd, dynamic, size=2) as cluster:
        primary = cluster.bootstrap()
        primary.query(f"SELECT pg_create_logical_replication_slot('changes', '{plugin}')")
        command = [installed(NEW) / "pg_recvlogical", "--dbname", primary.conninfo(), "--slot=changes", "--start", "--file=-", "--fsync-interval=1"]
        consumer = spawn(command, scratch_dir / "consumer.log")
        try:
            wait_until("the slot is active", lambda: primary.scalar("SELECT active FROM pg_replication_slots WHERE slot_name = 'changes'"))
            check(cluster, "changes", "output_plugin_libraries")

            cluster.patch_config({"postgresql": {"parameters": {"output_plugin_libraries": f'pgoutput, "{plugin}"'}}})
            wait_until("all members have the parameter", lambda: all("ignoring parameter output_plugin" in node.log() for node in cluster.nodes))
            cluster.run(*UPGRADE, "--keep", "none")
            cluster.wait_settled(NEW).query("INSERT INTO ledger VALUES (-7)")
            wait_until("the consumer receives the row", lambda: "id[bigint]:-7" in (scratch_dir / "consumer.log").read_text())
        finally:
            consumer.kill()
            consumer.wait()


def test_more_subscriptions_than_18_allows_by_default(scratch_dir: Path, pgherd: Product) -> None:
    dynamic = DYNAMIC | {"postgresql": {"parameters": {"max_replication_slots": 20}}}
    with Cluster17(scratch_dir, pgherd, dynamic, size=2) as cluster:
        primary = cluster.bootstrap()
        for number in range(12):
            primary.query(f"CREATE SUBSCRIPTION s{number} CONNECTION '{primary.conninfo()}' PUBLICATION changes WITH (connect = false)")
        primary.query("SELECT pg_replication_origin_advance(roname, '1/0') FROM pg_replication_origin")
        primary.query("INSERT INTO pg_subscription_rel SELECT oid, 'ledger'::regclass, 'd' FROM pg_subscription WHERE subname = 's3'")
        assert "no replication origin: s3;" in check(cluster, "12 subscriptions", "max_active_replication_origins")

        primary.query("UPDATE pg_subscription_rel SET srsubstate = 'r'")
        cluster.patch_config({"postgresql": {"parameters": {"max_active_replication_origins": 15}}})
        wait_until("all members have the parameter", lambda: all("ignoring parameter max_active" in node.log() for node in cluster.nodes))
        cluster.run(*UPGRADE, "--keep", "none")
        cluster.wait_settled(NEW)
        for node in cluster.nodes:
            assert node.scalar("SHOW max_active_replication_origins") == "15"
            assert node.scalar("SELECT count(*) FROM pg_replication_origin_status WHERE remote_lsn = '1/0'") == 12


def run(*command: Argument) -> str:
    result = subprocess.run(unprivileged(command), check=False, capture_output=True, text=True, cwd="/", timeout=180)
    assert result.returncode == 0, f"{command}: {result.stdout}{result.stderr}"
    return result.stdout


@contextlib.contextmanager
def server(home: Path, *options: str):
    """Runs the new version on `home`/data, without an agent. Yields its connection options."""
    port = free_port()
    command = [installed(NEW) / "postgres", "-D", home / "data", "-p", str(port), "-k", home, "-c", "listen_addresses=", *options]
    process = spawn(unprivileged(command), home / "postgres.log")
    try:
        wait_until("the server accepts connections", lambda: run(installed(NEW) / "pg_isready", "-h", home, "-p", str(port)))
        yield {"host": str(home), "port": port}
    finally:
        process.send_signal(signal.SIGQUIT)
        process.wait(30)


class ArchivingCluster(UpgradeCluster):
    def pgbackrest(self, node: UpgradeNode) -> list[str]:
        return [os.environ["PGHERD_TEST_PGBACKREST"], f"--config={node.home}/pgbackrest.conf", "--stanza=test"]

    def node_config(self, node: UpgradeNode) -> Config:
        (node.home / "pgbackrest.conf").write_text(
            f"[global]\nrepo1-path={make_directory(self.home / 'repository')}\nrepo1-retention-full=9\nstart-fast=y\ncompress-type=lz4\n"
            f"log-path={node.home}\nlock-path={node.home}\nspool-path={node.home}\n"
            f"[test]\npg1-path={node.data_dir}\npg1-port={node.port}\npg1-socket-path={node.home}\n"
        )
        pgbackrest, script = " ".join(self.pgbackrest(node)), node.home / "after-upgrade"
        script.write_text(f'#!/bin/sh\necho "$@" >>{node.home}/after-upgrade.log\n[ "$1" != primary ] || exec {pgbackrest} stanza-upgrade\n')
        script.chmod(0o755)
        config = super().node_config(node)
        config["postgresql"] |= {"after_upgrade": str(script), "recovery_conf": {"restore_command": f'{pgbackrest} archive-get %f "%p"'}}
        config["postgresql"]["parameters"] |= {"archive_mode": "on", "archive_command": f"{pgbackrest} archive-push %p"}
        return config


def test_a_restore_from_the_new_pgbackrest_archive(scratch_dir: Path, pgherd: Product) -> None:
    with ArchivingCluster(scratch_dir, pgherd) as cluster:
        primary = cluster.bootstrap()
        run(*cluster.pgbackrest(primary), "stanza-create")
        # The old archive gets a history file, which must not mislead the new version's standbys.
        primary = cluster.switch_over()
        run(*cluster.pgbackrest(primary), "backup")
        upgrade_under_writes(cluster)
        for node in cluster.nodes:
            assert (node.home / "after-upgrade.log").read_text() == f"{'primary' if node is primary else 'replica'} 15 18\n"
            assert "archive-push" in node.scalar("SHOW archive_command")
            assert node is primary or "archive-get" in node.scalar("SHOW restore_command")

        run(*cluster.pgbackrest(primary), "--type=full", "backup")
        primary.query("UPDATE accounts SET balance = 1")
        wait_until_archived(primary)
        home = make_directory(scratch_dir / "restored")
        run(*cluster.pgbackrest(primary), f"--pg1-path={home}/data", f"--tablespace-map-all={home}/tablespaces", "--archive-mode=off", "restore")
        with server(home, "-c", f"hba_file={home}/data/pg_hba.conf", "-c", f"ident_file={home}/data/pg_ident.conf") as restored:
            wait_until("recovery has ended", lambda: primary.scalar("SELECT NOT pg_is_in_recovery()", **restored))
            for rows in ("SELECT * FROM ledger ORDER BY id", "SELECT * FROM accounts ORDER BY id"):
                assert primary.query(rows, **restored) == primary.query(rows)
