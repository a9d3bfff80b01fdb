"""The migration guide for hosts without packages: from Patroni to pgherd and back."""

import shutil

from harness.paths import REPOSITORY
from harness.products import Product, postgres_bin_dir
from harness.wait import wait_until

from . import pages
from .reader import EXTERNAL_ETCD, STATE_TIMEOUT, Reader
from .server import Server

GUIDE = "docs/start/migrating-from-patroni.md"
WITHOUT_PACKAGES = "## Hosts without packages"
PGHERD = "sudo -u postgres PATRONICTL_CONFIG_FILE=/etc/patroni.yml pgherd"
# Up to this heading, the page only sets up the servers and etcd.
PGHERD_HEADING = "## Setting up pgherd"
PATRONI_UNIT = """[Service]
User=postgres
EnvironmentFile=-/etc/default/patroni
ExecStart=/usr/local/bin/patroni /etc/patroni.yml
ExecReload=/bin/kill -HUP $MAINPID
KillMode=process
[Install]
WantedBy=multi-user.target
"""

VERSION = postgres_bin_dir().parent.name
DATA_DIR = f"/var/lib/postgresql/{VERSION}/main"
CONFIG_DIR = f"/etc/postgresql/{VERSION}/main"
CALLBACK = "/home/dba/callback"
DEBIAN_SETTINGS = f"""
postgresql:
  config_dir: {CONFIG_DIR}
  parameters:
    archive_mode: 'on'
    archive_command: pgbackrest archive-push %p
  recovery_conf:
    restore_command: pgbackrest archive-get %f "%p"
  callbacks:
    on_reload: {CALLBACK}
"""
# pgBackRest has no configuration file.
ENVIRONMENT = f"""PGBACKREST_STANZA=demo
PGBACKREST_REPO1_PATH=/mnt/backup/pgbackrest
PGBACKREST_PG1_PATH={DATA_DIR}
PGBACKREST_LOCK_PATH=/run/postgresql/pgbackrest
PGBACKREST_LOG_LEVEL_FILE=off
"""
# Replication must ignore this password, and scripts must not see the agent's variable.
PGHERD_ONLY_ENVIRONMENT = "[Service]\nEnvironment=PGPASSWORD=of-another-role PATRONI_LOG_LEVEL=INFO\n"
DROP_INS = "/etc/systemd/system/patroni.service.d"


def pgbackrest(server: Server, command: str) -> None:
    server.check(f"sudo -u postgres env $(cat /etc/default/patroni) pgbackrest {command}")


def prepare_servers(reader: Reader) -> None:
    reader.follow(EXTERNAL_ETCD, before=PGHERD_HEADING)
    for server in reader.servers.values():
        shutil.copy(reader.checkout / "target/release/pgherd", server.path("/root"))
        server.check("apt-get install -y pgbackrest python3")


def members(server: Server) -> str:
    return server.run("./pgherd list -c /etc/patroni.yml -f tsv").output


def wait_for_replicas(server: Server, replicas: int) -> None:
    def is_complete() -> bool:
        table = members(server)
        assert table.count("\trunning\t") == 1 and table.count("\tstreaming\t") == replicas, table
        return True

    wait_until(f"a primary and {replicas} streaming replicas", is_complete, STATE_TIMEOUT, 0.5)


def sample_config(server: Server) -> str:
    sample = (REPOSITORY / "config/pgherd.yml").read_text().replace("change-me", "wax-seal")
    return sample.replace("name: pg1 ", f"name: {server.name} ").replace("connect_address: pg1", f"connect_address: {server.name}")


def start_patroni(server: Server, patroni: Product, config: str, replicas: int) -> None:
    server.path("/etc/patroni.yml").write_text(config)
    server.path("/etc/systemd/system/patroni.service").write_text(PATRONI_UNIT)
    for name, command in (("patroni", patroni.agent), ("patronictl", patroni.cli)):
        server.path(f"/usr/local/bin/{name}").write_text(f'#!/bin/sh\nexec {" ".join(map(str, command))} "$@"\n')
        server.path(f"/usr/local/bin/{name}").chmod(0o755)
    server.check("sudo systemctl enable --now patroni")
    wait_for_replicas(server, replicas)


def create_debian_cluster(server: Server) -> str:
    """Returns Patroni's configuration. pg1 gets the data, and the others are left to be cloned."""
    server.path("/etc/pgbackrest.conf").unlink(missing_ok=True)
    server.path("/etc/default/patroni").write_text(ENVIRONMENT)
    server.check(f"pg_dropcluster --stop {VERSION} main; pg_createcluster {VERSION} main -- --data-checksums")
    server.check("install -d -o postgres /home/dba")
    server.path(CALLBACK).write_text('#!/bin/sh\n{ env; grep NoNewPrivs /proc/self/status; } >"$0.new" && mv "$0.new" "$0.out"\n')
    server.path(CALLBACK).chmod(0o755)
    if server.name == "pg1":
        server.check(f"pg_ctlcluster {VERSION} main start")
        server.sql("ALTER ROLE postgres PASSWORD 'wax-seal-1'; CREATE ROLE replicator LOGIN REPLICATION PASSWORD 'wax-seal-2'")
        server.sql("CREATE TABLE steps (name text)")
        pgbackrest(server, "stanza-create")
        server.check(f"pg_ctlcluster {VERSION} main stop")
    else:
        shutil.rmtree(server.path(DATA_DIR))
    config = sample_config(server).replace("/var/lib/postgresql/pgherd ", f"{DATA_DIR} ").replace("/usr/lib/postgresql/15/bin", str(postgres_bin_dir()))
    return config.replace("\npostgresql:\n", DEBIAN_SETTINGS)


def write_and_archive(primary: Server, step: str) -> None:
    primary.sql(f"INSERT INTO steps VALUES ('{step}')")
    # Switches to a new WAL segment, and fails unless PostgreSQL archives the previous one.
    pgbackrest(primary, "check")


def config_modes(server: Server) -> str:
    return server.check(f"stat -c '%n %a %U:%G' {CONFIG_DIR}/{{postgresql,postgresql.base,pg_hba,pg_ident}}.conf")


def assert_callback_is_unrestricted(server: Server) -> None:
    output = server.path(f"{CALLBACK}.out")
    output.unlink(missing_ok=True)
    server.check("sudo systemctl reload patroni")
    seen = wait_until("the callback under /home has run", output.read_text)
    assert "PGBACKREST_STANZA=demo" in seen and "PATRONI_" not in seen, seen
    assert "NoNewPrivs:\t0" in seen, "sudo would fail"


def restart_agent_with(server: Server, hardening: str) -> None:
    server.path(f"{DROP_INS}/hardening.conf").write_text(hardening)
    server.check(f"sudo systemctl daemon-reload; {PGHERD} pause --wait; sudo systemctl restart patroni")
    wait_until("the agent runs", lambda: server.check("curl -fsS localhost:8008/primary"))
    server.check(f"{PGHERD} resume --wait")


def assert_sandbox_cannot_cause_an_outage(primary: Server) -> None:
    hardening = (REPOSITORY / "config/hardening.conf").read_text()
    restart = f"{PGHERD} restart demo {primary.name} --force"
    started_at = primary.sql("SELECT pg_postmaster_start_time()")

    restart_agent_with(primary, hardening.replace("-/etc/postgresql", ""))
    for command in (f"{PGHERD} check /etc/patroni.yml", f"{PGHERD} doctor", restart):
        status, output = primary.run(command)
        assert status != 0 and CONFIG_DIR in output and "ReadWritePaths" in output, f"{command}: {output}"
    assert primary.sql("SELECT pg_postmaster_start_time()") == started_at

    restart_agent_with(primary, hardening)
    primary.check(restart)
    assert primary.sql("SELECT pg_postmaster_start_time()") != started_at
    write_and_archive(primary, "sandbox")


def migrate(reader: Reader) -> None:
    """The guide shows the first replica. Afterwards, pg3 is the primary."""
    pg1, pg2, pg3 = reader.servers.values()
    reader.follow(GUIDE, after=WITHOUT_PACKAGES)
    (switch,) = (block.commands for block in pages.blocks(GUIDE) if "ln -s" in block.commands)
    for server in (pg2, pg1):
        if server is pg1:
            pg3.check(f"{PGHERD} switchover --candidate pg3 --force")
            wait_for_replicas(pg3, 2)
        server.check(switch)
        wait_until(f"pgherd runs on {server.name}", lambda: server.check("curl -fsS localhost:8008/replica"))
        wait_for_replicas(pg3, 2)
    for server in reader.servers.values():
        assert server.check("readlink /proc/$(systemctl show --value --property=MainPID patroni)/exe") == "/usr/local/bin/pgherd"
        assert "pgherd-mounts.conf" in server.check("systemctl cat patroni")


def test_migration_from_patroni(reader: Reader, patroni: Product) -> None:
    prepare_servers(reader)
    for replicas, server in enumerate(reader.servers.values()):
        start_patroni(server, patroni, sample_config(server), replicas)
    migrate(reader)


def test_migration_and_rollback_on_debian_with_pgbackrest(reader: Reader, patroni: Product) -> None:
    prepare_servers(reader)
    pg1, _, pg3 = servers = list(reader.servers.values())
    for replicas, server in enumerate(servers):
        start_patroni(server, patroni, create_debian_cluster(server), replicas)
        server.path(DROP_INS).mkdir()
        # It applies from the next start of the unit.
        server.path(f"{DROP_INS}/scripts.conf").write_text(PGHERD_ONLY_ENVIRONMENT)
    write_and_archive(pg1, "patroni")
    modes = [config_modes(server) for server in servers]

    migrate(reader)
    pg3.check(f"{PGHERD} restart demo pg3 --force")
    write_and_archive(pg3, "pgherd")
    assert [config_modes(server) for server in servers] == modes
    for server in servers:
        assert " online" in server.check("sudo -u daemon pg_lsclusters --no-header")
    assert_callback_is_unrestricted(pg3)
    assert_sandbox_cannot_cause_an_outage(pg3)

    (roll_back,) = pages.scripts(GUIDE, "### Rolling back without packages")
    # pg3 is the primary, so the replicas come first.
    for server in servers:
        wait_for_replicas(server, 2)
        server.check(f"sudo systemctl stop patroni; rm -f {DROP_INS}/{{scripts,hardening}}.conf")
        server.check(f"(cd / && sudo -u postgres {postgres_bin_dir()}/pg_resetwal --dry-run {DATA_DIR})")
        server.check(roll_back)
        wait_until(f"Patroni runs on {server.name}", lambda: "overwritten by Patroni" in server.path(f"{CONFIG_DIR}/postgresql.conf").read_text())
        wait_until(f"PostgreSQL runs on {server.name}", lambda: server.sql("SELECT 1"))
    wait_for_replicas(pg1, 2)
    (primary,) = (server for server in servers if server.sql("SELECT pg_is_in_recovery()") == "f")
    write_and_archive(primary, "rollback")
    for server in servers:
        wait_until(f"{server.name} has every row", lambda: server.sql("SELECT name FROM steps").split() == ["patroni", "pgherd", "sandbox", "rollback"])
