"""The routine jobs of the manual need no edited file, lose no commit, and leave the status OK."""

import dataclasses
import re
from pathlib import Path

import psycopg
import pytest
from psycopg.conninfo import make_conninfo

from harness.clients import create_ledger, missing_rows, query_value
from harness.wait import wait_until
from manual import pages
from manual.fixtures import NewServer
from manual.reader import STATE_TIMEOUT, Reader

from .cluster import INIT, PGHERD, application, create_cluster, install, wait_ok, writing
from .packages import CONFIG

MEMBERS, SECURITY, SITES = (f"docs/operate/{name}.md" for name in ("members", "security", "standby-clusters"))
ROTATION = "## Rotating secrets"
ADOPTION, WAY_BACK = "docs/start/adopting-a-server.md", "## Returning to a standalone server"


def test_replacing_all_servers(reader: Reader, new_server: NewServer, scratch_dir: Path) -> None:
    dsn = create_cluster(reader, scratch_dir, "--virtual-ip 10.0.0.10")
    steps = pages.blocks(MEMBERS)[len(pages.blocks(MEMBERS, "## Replacing a server")) :]
    assert pages.count_commands(steps).total() == 4
    with writing(dsn) as writer:
        reader.follow(MEMBERS, before="## Replacing a server")
        for offset in range(3):
            new = install(reader, new_server(4 + offset))

            def renumber(text: str) -> str:
                return re.sub(r"(pg|10\.0\.0\.)(\d)", lambda it: f"{it[1]}{int(it[2]) + offset}", text)

            for step in steps:
                if step is steps[-1]:
                    wait_ok(new, 3, voters=4)
                reader.follow_block(dataclasses.replace(step, location=renumber(step.location), commands=renumber(step.commands)))
            wait_ok(new)
            reader.servers[f"pg{1 + offset}"].check("systemctl stop pgherd")
        for name in ("pg1", "pg4"):
            reader.servers[name].reboot()
        wait_ok(reader.servers["pg4"])
        assert reader.servers["pg1"].run("curl -fs localhost:8008/primary").status != 0
    assert not missing_rows(dsn, writer.acks)


def test_rotating_the_secrets_and_changing_the_networks(reader: Reader, new_server: NewServer, scratch_dir: Path) -> None:
    dsn, pg1 = create_cluster(reader, scratch_dir), reader.servers["pg1"]
    token, before = reader.clipboard, pg1.check(f"cat {CONFIG}")
    reader.run("pg1", INIT)
    assert (reader.clipboard, pg1.check(f"cat {CONFIG}")) == (token, before)
    pg4 = install(reader, new_server(4))
    reader.run("pg1", f"{PGHERD} join-token pg4=10.0.0.4 --tag nofailover=true")
    reader.run("pg4", "pgherd init --join && systemctl start pgherd")
    wait_ok(pg1, 3)
    assert "nofailover: true" in pg1.check(f"{PGHERD} list")
    pg4.check("systemctl stop pgherd")
    wait_until("pg4 has left the list", lambda: "pg4" not in pg1.check(f"{PGHERD} list -f tsv"), STATE_TIMEOUT, 1)
    with writing(dsn) as writer:
        reader.follow(SECURITY, after=ROTATION)
        assert not writer.failures
        dsn = application(pg1, scratch_dir)
        # Automation may repeat the first token, which must not bring the old secrets back.
        assert reader.servers["pg2"].run("pgherd init --join && systemctl restart pgherd", token).status == 0
        reader.run("pg1", f"{PGHERD} join-token pg4")
        reader.run("pg4", "pgherd init --join --update-secrets && systemctl restart pgherd")
        wait_ok(pg1, 3)

        reader.follow(SECURITY, before=ROTATION)
        wait_until("the network is locked out", lambda: "pg_hba.conf rejects" in connection_error(dsn))
        wait_ok(pg1, 3)
        pg1.check(f"{PGHERD} edit-config --allow 10.0.0.128/25 --force")
        wait_until("the network is admitted", lambda: not connection_error(dsn))
    assert not missing_rows(dsn, writer.acks)


def test_a_power_cycle_a_new_witness_and_a_bug_report(reader: Reader, new_server: NewServer, scratch_dir: Path) -> None:
    dsn, servers = create_cluster(reader, scratch_dir), list(reader.servers.values())
    pg1 = servers[0]
    # No wait of this test outlasts the lease.
    pg1.check(f"{PGHERD} edit-config --force -s ttl=900")
    with writing(dsn) as writer:
        for server in servers:
            server.check("systemctl stop pgherd")
        for server in servers:
            server.reboot()
        wait_ok(pg1)
        witness = install(reader, new_server(4))
        reader.run("pg1", f"{PGHERD} join-token pg4=10.0.0.4 --witness")
        reader.run("pg4", "pgherd init --join && systemctl start pgherd-witness")
        wait_until("the witness votes", lambda: witness.check("curl -fs localhost:8008/store").count('"voter"') == 4, STATE_TIMEOUT, 1)
        wait_ok(pg1)
        pg1.check(f"{PGHERD} member remove pg3 --force")
        wait_ok(pg1, 1)
    assert not missing_rows(dsn, writer.acks)
    pg1.run("sudo pgherd doctor --bundle")
    assert "shutdown complete" in pg1.check("tar -xOf pgherd-report.tar pgherd-report/journal.log")


def connection_error(dsn: str) -> str:
    try:
        psycopg.connect(dsn).close()
    except psycopg.OperationalError as error:
        return str(error)
    return ""


@pytest.mark.smoke
def test_adopting_a_debian_server_and_the_way_back(reader: Reader) -> None:
    assert set(pages.count_commands(pages.blocks(ADOPTION, WAY_BACK)).values()) == {2}
    pg1, pg2, _ = (install(reader, it, "etcd" if it.name == "pg1" else "postgresql etcd") for it in list(reader.servers.values()))
    pg1.path("/etc/postgresql/15/main/conf.d/own.conf").write_text("listen_addresses = '*'\nwork_mem = 17MB\nshared_preload_libraries = pg_stat_statements\n")
    pg1.check("echo 'host shop shop 10.0.0.128/25 scram-sha-256' >>/etc/postgresql/15/main/pg_hba.conf && systemctl restart postgresql@15-main")
    pg1.sql("CREATE ROLE shop LOGIN PASSWORD 'shop'")
    pg1.sql("CREATE DATABASE shop OWNER shop")
    dsn = "host=10.0.0.1,10.0.0.2,10.0.0.3 user=shop password=shop target_session_attrs=read-write connect_timeout=2"
    create_ledger(dsn)
    with writing(dsn) as writer:
        reader.follow(ADOPTION, before=WAY_BACK)
        wait_ok(pg1)
        reader.follow(ADOPTION, before=WAY_BACK)
        assert "a database of its own" in pg2.run("pgherd init --join /tmp/other.yml --port 1 --data-dir /var/lib/postgresql/15/main", reader.clipboard).output
        started = pg1.sql("SELECT pg_postmaster_start_time() WHERE current_setting('wal_log_hints')::bool")
        pg1.check("apt-get install -y --reinstall postgresql-15")
        assert pg1.sql("SELECT pg_postmaster_start_time()") == started
        pg1.check(f"{PGHERD} switchover --candidate pg2 --force")
        wait_ok(pg1)
        assert query_value(dsn, "SHOW work_mem") == "17MB"
        assert pg2.sql("SHOW shared_preload_libraries") == "pg_stat_statements"
        reader.follow(ADOPTION, after=WAY_BACK)
    assert not missing_rows(dsn, writer.acks)
    assert pg1.sql("SELECT slot_name FROM pg_replication_slots") == ""


@pytest.mark.smoke
def test_a_second_site_takes_over(reader: Reader, new_server: NewServer, scratch_dir: Path) -> None:
    dsn, first_site = create_cluster(reader, scratch_dir), list(reader.servers.values())
    pg1, pg4 = first_site[0], install(reader, new_server(4))
    dsn = make_conninfo(dsn, host=",".join(it.address for it in reader.servers.values()), port=5432)
    failover, returning = "## Failover after the loss of a site", "## Bringing the failed site back"
    with writing(dsn) as writer:
        reader.follow(SITES, before=failover)
        wait_until("the second site streams", lambda: pg4.sql("SELECT status FROM pg_stat_wal_receiver") == "streaming", STATE_TIMEOUT, 1)
        wait_ok(pg1)
        # The primary stops last, and sends all its WAL.
        for server in reversed(first_site):
            server.check("systemctl stop pgherd")
        reader.follow(SITES, after=failover, before=returning)
        for server in first_site:
            server.reboot()
        wait_until("the first site holds back", lambda: "the other site has taken over" in pg1.run(f"{PGHERD} status").output, STATE_TIMEOUT, 1)
        reader.follow(SITES, after=returning)
        wait_ok(pg1)
    for server in reader.servers.values():
        direct = make_conninfo(dsn, host=server.address, target_session_attrs="any")
        wait_until(f"{server.name} has every commit", lambda: not missing_rows(direct, writer.acks))
