"""A cluster of an earlier release is upgraded by its package under writes, and then uses the current commands."""

import hashlib
import json
import re
import subprocess
from pathlib import Path

import pytest

from harness.clients import missing_rows
from harness.paths import REPOSITORY
from harness.wait import wait_until
from manual.fixtures import NewServer
from manual.reader import STATE_TIMEOUT, Reader
from manual.server import Server

from .cluster import INIT, PGHERD, application, copy_package, create_cluster, install, wait_ok, writing

OPTIONS = "--virtual-ip 10.0.0.10 --backup /mnt/backup/demo"


def script_output(name: str, *arguments: str) -> str:
    return subprocess.check_output(["sh", REPOSITORY / "scripts" / name, *arguments], text=True).strip()


@pytest.mark.parametrize("release", ["1.0.0", "previous"])
def test_upgrade(reader: Reader, new_server: NewServer, scratch_dir: Path, release: str) -> None:
    dsn = create_cluster(reader, scratch_dir, OPTIONS, Path(script_output("old-package", release)))
    pg1 = reader.servers["pg1"]
    wait_until("the first backup exists", lambda: " full " in pg1.check(f"{PGHERD} backup list"), STATE_TIMEOUT, 1)
    with writing(dsn) as writer:
        upgrade(reader)
        assert not writer.failures
        pg1.check(f"{PGHERD} backup verify && {PGHERD} backup && {INIT} {OPTIONS}")
        change_configuration(reader)
        adopt_new_defaults(reader)
        use_fleet_commands(reader)
        replace_member(reader, new_server)
        pg1.check(f"{PGHERD} rotate --force && {PGHERD} dsn --application --next && {PGHERD} rotate --confirm --force")
        wait_ok(pg1)
    assert not missing_rows(application(pg1, scratch_dir), writer.acks)
    assert "jdbc:postgresql://10.0.0.10" in pg1.check(f"{PGHERD} dsn --application --format jdbc")
    pg1.run("sudo pgherd doctor --bundle")
    pg1.check(f"tar -tf pgherd-report.tar && {PGHERD} backup && {PGHERD} backup verify")
    add_second_site(reader, new_server)
    add_second_cluster(pg1)


def upgrade(reader: Reader) -> None:
    pg1 = reader.servers["pg1"]
    # Until the next release has its number, the versions are equal, and only the binaries differ.
    new_binary = hashlib.sha256((reader.checkout / "target/release/pgherd").read_bytes()).hexdigest()

    def is_upgraded(server: Server) -> bool:
        version = json.loads(server.check("curl -s localhost:8008/patroni"))["pgherd"]["version"]
        binary = server.check("sha256sum /proc/$(systemctl show --value --property=MainPID pgherd)/exe").split()[0]
        return (version, binary) == (script_output("version"), new_binary)

    pg1.check(f"{PGHERD} pause --wait")
    for server in reader.servers.values():
        assert not is_upgraded(server)
        copy_package(reader, server)
        server.check("apt-get install -y --reinstall ./pgherd_*.deb && systemctl restart pgherd")
        wait_until("the new agent responds", lambda: is_upgraded(server))
        for other in reader.servers.values():
            wait_until("all members are listed", lambda: len(re.findall(r"Leader\trunning|Standby\tstreaming", other.check(f"{PGHERD} list -f tsv"))) == 3)
    pg1.check(f"{PGHERD} resume --wait")
    wait_ok(pg1)


def change_configuration(reader: Reader) -> None:
    pg1 = reader.servers["pg1"]

    def wait_for_rule(count: str) -> None:
        query = "SELECT count(DISTINCT address) FROM pg_hba_file_rules WHERE address IN ('10.8.0.0', '10.9.0.0')"
        for server in reader.servers.values():
            wait_until("pg_hba.conf changes", lambda: server.sql(query) == count)

    pg1.check(f"{PGHERD} edit-config --force -s failover_consumer_slots=true -s analyze_after_promotion=true -s max_timelines_history=1000")
    version = re.findall(r"(?m)^version (\d+)", pg1.check(f"{PGHERD} config-history"))[-1]
    pg1.check(f"{PGHERD} edit-config --force --allow 10.8.0.0/16 --deny 10.9.0.0/16")
    wait_for_rule("2")
    pg1.check(f"{PGHERD} edit-config --force --revert {version}")
    wait_for_rule("0")
    wait_ok(pg1)


def adopt_new_defaults(reader: Reader) -> None:
    pg1, pg3 = reader.servers["pg1"], reader.servers["pg3"]
    steps = (REPOSITORY / "docs/operate/upgrades.md").read_text().split("### Upgrading from 1.1")[1]
    pg1.check(f"{steps.split('```sh')[1].split('```')[0].strip()} --force")
    wait_until("the standbys are prewarmed", lambda: "working set" in pg1.check(f"{PGHERD} status"), STATE_TIMEOUT, 1)
    wait_until("the standbys send feedback", lambda: pg3.sql("SHOW hot_standby_feedback") == "on")
    pg1.check(f"{PGHERD} reinit demo pg3 --force --wait")
    assert "using repository" in pg3.check("journalctl -u pgherd")
    wait_ok(pg1)


def use_fleet_commands(reader: Reader) -> None:
    pg1, pg2 = reader.servers["pg1"], reader.servers["pg2"]
    for command in ("pause --wait", "resume --wait", "switchover --candidate pg2 --force"):
        pg1.check(f"{PGHERD} {command} && {PGHERD} {command} --if-needed")
    wait_ok(pg1)
    assert "root@pg1" in pg1.check(f"{PGHERD} events demo pg1 --type request")
    assert "fence_evidence" in pg2.check(f"{PGHERD} explain")
    assert "with 2 replicas" in pg1.check("cd / && sudo -u daemon pgherd status --url http://localhost:8008")
    assert len(json.loads(pg1.check("curl -s localhost:8008/targets"))) == 3
    pg1.check(f"PGPASSWORD=$({PGHERD} password superuser) psql -h 10.0.0.2 -U postgres -c 'SELECT 1'")
    pg1.check(f"{PGHERD} switchover --candidate pg1 --force")
    wait_ok(pg1)


def replace_member(reader: Reader, new_server: NewServer) -> None:
    pg1 = reader.servers["pg1"]
    pg1.check(f"{PGHERD} member drain pg1 && {PGHERD} member undrain pg1")
    wait_ok(pg1)
    install(reader, new_server(4))
    reader.run("pg1", f"{PGHERD} join-token pg4=10.0.0.4 --voter")
    reader.run("pg4", "pgherd init --join && systemctl start pgherd")
    wait_ok(pg1, 3, voters=4)
    pg1.check(f"{PGHERD} member remove pg3 --force")
    wait_ok(pg1)


def add_second_site(reader: Reader, new_server: NewServer) -> None:
    pg5 = install(reader, new_server(5))
    reader.run("pg1", f"{PGHERD} join-token --standby-cluster pg5=10.0.0.5")
    reader.run("pg5", "pgherd init --join && systemctl start pgherd")
    wait_until("the second site streams", lambda: pg5.sql("SELECT status FROM pg_stat_wal_receiver") == "streaming", STATE_TIMEOUT, 1)


def add_second_cluster(server: Server) -> None:
    server.check("pgherd init --scope orders --members pg1=10.0.0.1 --memory 256MB && systemctl start pgherd@orders")
    wait_until("the second cluster has a primary", lambda: "port=5433" in server.check(f"{PGHERD} dsn orders"), STATE_TIMEOUT, 1)
    assert re.findall(r"(?m)^.*?\b(demo|orders)\b", server.run(f"{PGHERD} status --all").output) == ["demo", "orders"]
