"""The package pgherd-patroni replaces Debian's package patroni, and the other way round."""

import json
import os
import shutil
import subprocess
import time
from pathlib import Path

import pytest

from harness.clients import create_ledger, missing_rows
from harness.paths import REPOSITORY
from harness.products import postgres_bin_dir
from harness.wait import wait_until
from manual import pages
from manual.fixtures import NewServer
from manual.reader import EXTERNAL_ETCD, STATE_TIMEOUT, Reader
from manual.server import Server

from .cluster import PGHERD, writing
from .packages import repack
from .volumes import Volume, unit_property

GUIDE = "docs/start/migrating-from-patroni.md"
SWAP, SWITCH_OVER = pages.commands(GUIDE, "## Debian and Ubuntu")
(ROLL_BACK,) = pages.commands(GUIDE, "## Rolling back to Patroni")
VERSION = postgres_bin_dir().parent.name
INSTANCE = f"patroni@{VERSION}-main"
CONFIG = f"/etc/patroni/{VERSION}-main.yml"
CREATE_CONFIG = f"pg_createconfig_patroni {VERSION} main"
# Debian's pg_createconfig_patroni takes the address from a route. The test network has no gateway.
DEFAULT_ROUTE = "ip route add default dev eth0"
FILES = "sha256sum /etc/patroni/*; stat -c '%n %U:%G %a' /etc/patroni/*"
# Autobase and Pigsty write such a unit.
OWN_UNIT = """[Service]
Type=simple
User=postgres
ExecStart=/usr/bin/patroni /etc/patroni/patroni.yml
ExecReload=/bin/kill -s HUP $MAINPID
KillMode=process
TimeoutSec=60
Restart=no
LimitNOFILE=4000
[Install]
WantedBy=multi-user.target
"""
PLAIN_CONFIG = f"""scope: demo
name: pg1
bootstrap: {{dcs: {{ttl: 30}}}}
etcd3: {{hosts: "127.0.0.1:2379"}}
restapi: {{listen: "10.0.0.1:8008", connect_address: "10.0.0.1:8008"}}
postgresql:
  listen: 10.0.0.1:5432
  connect_address: 10.0.0.1:5432
  use_unix_socket: true
  data_dir: /var/lib/postgresql/demo
  bin_dir: {postgres_bin_dir()}
  parameters: {{unix_socket_directories: /run/postgresql}}
  authentication: {{superuser: {{username: postgres}}, replication: {{username: replicator, password: secret}}}}
"""


def copy_packages(checkout: Path, server: Server) -> Server:
    for package in checkout.glob("target/packages/*.deb"):
        shutil.copy(package, server.path("/root"))
    return server


def set_dcs(server: Server, hosts: str) -> None:
    server.path("/etc/patroni/dcs.yml").write_text(f"etcd3:\n  hosts: {hosts}\n")


def agent(server: Server, unit: str) -> str:
    """`pgherd` or `python3`."""
    return Path(server.check(f"readlink /proc/{unit_property(server, unit, 'MainPID')}/exe")).stem


def wait_for_role(server: Server, role: str) -> None:
    wait_until(f"{server.name} is a {role}", lambda: server.check(f"curl -fsS {server.address}:8008/{role}"), STATE_TIMEOUT, 0.5)


def processes(server: Server, unit: str) -> tuple[str, str]:
    return unit_property(server, unit, "MainPID"), server.sql("SELECT pg_postmaster_start_time()")


def settle(servers: list[Server]) -> Server:
    """Waits until all members stream from one primary, and returns it."""

    def primary() -> Server:
        (found,) = (server for server in servers if server.sql("SELECT pg_is_in_recovery()") == "f")
        assert found.sql("SELECT count(*) FROM pg_stat_replication WHERE state = 'streaming'") == str(len(servers) - 1)
        members = json.loads(found.check(f"curl -fsS {found.address}:8008/cluster"))["members"]
        assert len(members) == len(servers)
        assert "sync_standby" in (member["role"] for member in members)
        assert {member["state"] for member in members} <= {"running", "streaming"}
        return found

    return wait_until("every replica is streaming", primary, STATE_TIMEOUT, 1)


def start_debian_cluster(reader: Reader) -> str:
    """Follows the README of Debian's package. Returns the application's connection string."""
    reader.follow(EXTERNAL_ETCD, before="## Setting up pgherd")
    servers = list(reader.servers.values())
    for server in servers:
        copy_packages(reader.checkout, server).check(f"apt-get install -y patroni python3-etcd; pg_dropcluster --stop {VERSION} main")
        set_dcs(server, ",".join(f"{member.address}:2379" for member in servers))
        server.check(r"sed -i '/^  dcs:/a\    synchronous_mode: true' /etc/patroni/config.yml.in")
        server.check(r"sed -i '/^#.*host.*all.*@NETWORK@/s/^#//; s/^\( *password:\) *$/\1 secret/' /etc/patroni/config.yml.in")
        server.check(f"{DEFAULT_ROUTE}; {CREATE_CONFIG}; systemctl enable --now {INSTANCE}")
        wait_for_role(server, "primary" if server is servers[0] else "replica")
    settle(servers)
    dsn = "host=10.0.0.1,10.0.0.2,10.0.0.3,10.0.0.4 user=postgres password=secret target_session_attrs=read-write"
    create_ledger(dsn)
    return dsn


def add_member(checkout: Path, server: Server, member: Server) -> None:
    """The server has never had Patroni."""
    copy_packages(checkout, server).check(f"apt-get update; apt-get install -y postgresql; pg_dropcluster --stop {VERSION} main; {SWAP}")
    for name in ("config.yml.in", "dcs.yml"):
        shutil.copy(member.path(f"/etc/patroni/{name}"), server.path("/etc/patroni"))
    # etcd advertises host names.
    server.check("printf '10.0.0.%s pg%s\\n' 1 1 2 2 3 3 >>/etc/hosts")
    server.check(f"{CREATE_CONFIG}; systemctl enable --now {INSTANCE}")
    wait_for_role(server, "replica")
    assert_registered(server)


def assert_registered(server: Server) -> None:
    (cluster,) = json.loads(server.check("pg_lsclusters --json"))
    assert (cluster["pgdata"], cluster["start"], cluster["running"]) == (f"/var/lib/postgresql/{VERSION}/main", "manual", 1)


def assess(server: Server) -> None:
    """The package pgherd has an unused sample configuration, which the commands must ignore."""
    before = processes(server, INSTANCE)
    server.check("apt-get install -y --no-install-recommends ./pgherd_*.deb")
    summary = json.loads(server.check(f"{PGHERD} status --format json"))
    assert [summary[question]["answer"] for question in ("health", "failover", "data_loss")] == ["yes", "yes", "no"]
    assert [advice["id"] for advice in summary["advice"]] == ["runs_patroni"]
    report = json.loads(server.run(f"{PGHERD} doctor --format json").output)
    assert (report["file"], report["skipped"]) == (CONFIG, [])
    # Debian's template has a public password, and does not protect the REST API.
    assert {problem["check"] for problem in report["problems"]} <= {"security"}, report["problems"]
    assert report["failover_seconds"]["pgherd"] < 5 < report["failover_seconds"]["patroni"]
    assert processes(server, INSTANCE) == before


def findings(server: Server) -> set[str]:
    """The checks of `doctor` that report a problem or give advice."""
    report = json.loads(server.run(f"{PGHERD} doctor --format json").output)
    return {finding["check"] for finding in report["problems"] + report["advice"]}


def test_migration_reboot_clone_and_rollback_under_writes(reader: Reader, new_server: NewServer) -> None:
    dsn = start_debian_cluster(reader)
    pg1, pg2, pg3 = servers = list(reader.servers.values())
    files = [server.check(FILES) for server in servers]
    with writing(dsn) as writer:

        def step(name: str) -> Server:
            print(f"\n  {name}", end="")
            primary, since = settle(servers), time.monotonic()
            wait_until(f"a commit after {name}", lambda: writer.acks_since(since))
            return primary

        assess(pg2)
        # The primary is swapped without a switchover, which the guide advises against.
        for server in (pg3, pg2, pg1):
            server.check(SWAP)
            assert agent(server, INSTANCE) == "pgherd"
            step(f"the swap on {server.name}")
        pg2.check("apt-get purge -y patroni")
        assert [server.check(FILES) for server in servers] == files
        generated = pg1.path(CONFIG).read_text()
        pg1.check(f"pg_createconfig_patroni --force {VERSION} main")
        assert pg1.path(CONFIG).read_text() == generated

        for server in servers:
            server.reboot()
            step(f"the reboot of {server.name}")
            assert agent(server, INSTANCE) == "pgherd"

        servers.append(new_server(4))
        add_member(reader.checkout, servers[-1], pg1)
        primary = step("the clone")
        replica = pg2 if primary is pg1 else pg1
        replica.check(f"sudo -u postgres patronictl -c {CONFIG} reinit {VERSION}-main {replica.name} --force --wait")
        primary = step("the reinitialization")
        assert "created using pg_clonecluster" in replica.check(f"journalctl --boot --unit={INSTANCE}")
        assert_registered(replica)
        standby = primary.sql("SELECT application_name FROM pg_stat_replication WHERE sync_state = 'sync'")
        primary.check(SWITCH_OVER.replace("15-main", f"{VERSION}-main").replace("pg3", standby))
        primary = step("the switchover")

        for server in sorted(servers, key=lambda server: server is primary):
            server.check(f"apt-get install -y python3-etcd; {ROLL_BACK}")
            wait_until(f"Patroni runs on {server.name}", lambda: agent(server, INSTANCE) == "python3")
            wait_for_role(server, "health")
            step(f"the rollback of {server.name}")

    for server in servers:
        wait_until(f"{server.name} has every commit", lambda: not missing_rows(f"host={server.address} user=postgres password=secret", writer.acks))


@pytest.fixture
def server(checkout: Path, new_server: NewServer) -> Server:
    server = copy_packages(checkout, new_server(1))
    server.check(f"apt-get update; apt-get install -y postgresql etcd-server; pg_dropcluster --stop {VERSION} main")
    return server


def install_patroni(server: Server) -> None:
    server.check(f"apt-get install -y patroni python3-etcd; {DEFAULT_ROUTE}")
    set_dcs(server, "127.0.0.1:2379")
    server.check(CREATE_CONFIG)


def test_bootstrap_upgrade_and_removal(server: Server, checkout: Path) -> None:
    server.check(SWAP)
    set_dcs(server, "127.0.0.1:2379")
    server.check(f"{CREATE_CONFIG}; systemctl enable --now {INSTANCE}")
    wait_for_role(server, "primary")
    assert_registered(server)
    assert server.check(f"stat -c '%U %a' {CONFIG}") == "postgres 660"
    refusal = server.run(CREATE_CONFIG)
    assert refusal.status == 1 and "--force" in refusal.output

    before = processes(server, INSTANCE), server.check(FILES)
    for name in ("pgherd", "pgherd-patroni"):
        repack(checkout, "999", server.path("/root/new.deb"), name=name)
        server.check("apt-get install -y ./new.deb")
        assert (processes(server, INSTANCE), server.check(FILES)) == before, name

    server.check("apt-get purge -y pgherd")
    assert server.run("pgrep -x 'postgres|patroni|pgherd'").status == 1
    assert server.check("ls /etc/patroni; dpkg-divert --list '/etc/patroni/*'").split() == [f"{VERSION}-main.yml", "dcs.yml"]


def test_a_unit_that_a_deployment_tool_has_written(server: Server) -> None:
    volume = Volume(server, "data", f"/var/lib/postgresql/{VERSION}")
    volume.create()
    install_patroni(server)
    server.path("/etc/systemd/system/patroni.service").write_text(OWN_UNIT)
    server.check(f"chown postgres: {volume.mount_point}; mv {CONFIG} /etc/patroni/patroni.yml; systemctl reenable patroni; systemctl start patroni")
    wait_for_role(server, "primary")
    server.check(f"{SWAP}; apt-get purge -y patroni")
    wait_for_role(server, "primary")
    assert agent(server, "patroni") == "pgherd"
    expected = {"TimeoutStopUSec": "infinity", "OOMPolicy": "continue", "LimitNOFILE": "4000", "UnitFileState": "enabled"}
    assert {name: unit_property(server, "patroni", name) for name in expected} == expected
    assert not findings(server) & {"agent", "configuration", "duplicate_agent", "unit"}

    crashed, started_at = processes(server, "patroni")
    server.check(f"kill -KILL {crashed}")
    wait_until("systemd has restarted the agent", lambda: unit_property(server, "patroni", "MainPID") not in ("0", crashed))
    wait_for_role(server, "primary")
    before = processes(server, "patroni")
    assert before[1] == started_at

    server.check("sed 's/:8008/:8018/' /etc/patroni/patroni.yml >/etc/pgherd/pgherd.yml; systemctl start --no-block pgherd")
    wait_until("the second agent is refused", lambda: "another agent works on this data directory" in server.check("journalctl --unit=pgherd"))
    server.check("systemctl stop pgherd; systemctl enable pgherd")
    assert "duplicate_agent" in findings(server)
    server.check("systemctl disable pgherd; apt-get install -y needrestart; cp /usr/bin/pgherd /usr/bin/new; mv /usr/bin/new /usr/bin/pgherd")
    assert "patroni.service" in server.check("needrestart -l -r a").partition("deferred")[2]
    assert processes(server, "patroni") == before

    volume.set_state("broken")
    server.reboot()
    wait_until("the unit names the mount", lambda: f"{volume.mount_point} is not mounted" in server.check("journalctl --boot --unit=patroni"))
    volume.assert_nothing_started("patroni")
    volume.set_state("ready")
    wait_for_role(server, "primary")


@pytest.mark.smoke
def test_the_swap_keeps_the_state_of_debians_unit(server: Server) -> None:
    install_patroni(server)
    server.check(f"mv {CONFIG} /etc/patroni/config.yml; systemctl disable patroni; systemctl start patroni")
    wait_for_role(server, "primary")
    for command, expected in ((SWAP, "pgherd"), (ROLL_BACK, "python3")):
        server.check(command)
        wait_for_role(server, "primary")
        assert (agent(server, "patroni"), unit_property(server, "patroni", "UnitFileState")) == (expected, "disabled")

    server.check("systemctl stop patroni; systemctl enable patroni")
    # dpkg logs whole seconds.
    stopped_at = int(time.time())
    wait_until("the next second", lambda: int(time.time()) > stopped_at)
    server.check(SWAP)
    assert [unit_property(server, "patroni", name) for name in ("ActiveState", "UnitFileState")] == ["inactive", "enabled"]


def test_the_scriptlets_of_the_rpm(server: Server, checkout: Path, scratch_dir: Path) -> None:
    environment = os.environ | {"CARGO_TARGET_DIR": str(scratch_dir / "mnt")}
    subprocess.run(["sh", REPOSITORY / "scripts/package", "rpm", checkout / "target/release/pgherd"], env=environment, check=True)
    subprocess.run(["sh", REPOSITORY / "tests/packages/stand-in-rpms", scratch_dir / "mnt"], check=True)
    server.check("apt-get install -y dnf; mkdir /etc/patroni")
    server.path("/etc/patroni/patroni.yml").write_text(PLAIN_CONFIG)
    swap = "dnf install -y --releasever=9 --allowerasing"
    server.check(f"{swap} /mnt/*.rpm /mnt/packages/*.rpm; systemctl enable --now patroni")

    server.check(f"{swap} /mnt/packages/noarch/*.rpm")
    wait_for_role(server, "primary")
    assert (agent(server, "patroni"), unit_property(server, "patroni", "UnitFileState")) == ("pgherd", "enabled")
    before = processes(server, "patroni")
    server.check("dnf reinstall -y --releasever=9 /mnt/packages/noarch/*.rpm")
    assert processes(server, "patroni") == before

    server.check(f"{swap} /mnt/patroni*.rpm")
    wait_until("the stand-in runs", lambda: agent(server, "patroni") == "sleep")
    assert server.run("pgrep -x postgres").status == 1

    server.check(f"{swap} /mnt/packages/noarch/*.rpm")
    wait_for_role(server, "primary")
    server.check("dnf remove -y --releasever=9 pgherd-patroni")
    assert server.run("pgrep -x 'postgres|patroni|pgherd'").status == 1
    assert server.check("find /etc/systemd -name 'patroni*'") == ""
