"""The package on a single server: its units, the journal, needrestart and dpkg."""

import json
import shutil
from pathlib import Path

import pytest

from harness.wait import wait_until
from manual.fixtures import NewServer
from manual.server import Server

from .packages import CONFIG, config_state, repack
from .volumes import Volume, unit_property

INSTALL = "apt-get install -y postgresql etcd-server ./pgherd_*.deb; systemctl disable --now postgresql etcd"
INIT = "pgherd init --members pg1=10.0.0.1 --memory 1GB"
CALLBACK = '  callbacks: {on_start: sh -c "ip address add 127.0.0.77/32 dev lo"}'
START = "systemctl enable --now pgherd"


@pytest.fixture
def server(checkout: Path, new_server: NewServer) -> Server:
    server = new_server(1)
    for package in checkout.glob("target/packages/*.deb"):
        shutil.copy(package, server.path("/root"))
    server.check("apt-get update")
    return server


def wait_for_primary(server: Server) -> None:
    wait_until("the server is the primary", lambda: server.check("curl -fsS localhost:8008/primary"), 180, 0.5)


def wait_for_refusal(volume: Volume, unit: str) -> None:
    errors = f"journalctl --boot --priority=err --unit={unit}"
    wait_until("the unit names the mount", lambda: f"{volume.mount_point} is not mounted" in volume.server.check(errors), interval=0.5)
    volume.assert_nothing_started(unit)


def warnings(server: Server) -> list[str]:
    return server.check(f"journalctl --boot --quiet --output=cat PRIORITY=4 _PID={unit_property(server, 'pgherd', 'MainPID')}").splitlines()


@pytest.mark.smoke
def test_journal_needrestart_agent_crash_and_a_failed_mount(server: Server) -> None:
    data, backups = Volume(server, "data", "/srv/pg-data 100%"), Volume(server, "backups", "/backups")
    data.create()
    backups.create()
    server.check(f"{INSTALL}; apt-get install -y needrestart pgbackrest; ln -s '{data.mount_point}' /data; chown postgres: /backups")
    server.check(f"{INIT} --data-dir /data/pg --backup /backups/demo")
    server.check(f"echo '{CALLBACK}' >>{CONFIG}; echo 'misspelled: 1' >>{CONFIG}; {START}")
    wait_for_primary(server)
    assert any(line.startswith("WARNING: ") and "misspelled" in line for line in warnings(server))
    assert server.check("awk '/^CapPrm/ {print $2}' /proc/$(pgrep -ox postgres)/status") == "0" * 16
    wait_until("the callback has added its address", lambda: "127.0.0.77" in server.check("ip address"))

    agent, started_at = unit_property(server, "pgherd", "MainPID"), server.sql("SELECT pg_postmaster_start_time()")
    server.check("cp /usr/bin/pgherd /usr/bin/new; mv /usr/bin/new /usr/bin/pgherd")
    assert "pgherd.service" in server.check("needrestart -l -r a").partition("deferred")[2]
    assert unit_property(server, "pgherd", "MainPID") == agent

    server.check(f"echo 'log: {{type: json}}' >>{CONFIG}; kill -KILL {agent}")
    wait_until("systemd has restarted the agent", lambda: unit_property(server, "pgherd", "MainPID") not in ("0", agent))
    assert "asctime" in json.loads(wait_until("the new agent warns", lambda: warnings(server))[0])
    wait_for_primary(server)
    assert server.sql("SELECT pg_postmaster_start_time()") == started_at

    server.sql("CREATE TABLE kept AS SELECT 42")
    data.set_state("broken")
    backups.set_state("late")
    server.reboot()
    wait_for_refusal(data, "pgherd")
    data.set_state("ready")
    wait_for_primary(server)
    assert server.sql("TABLE kept") == "42"


@pytest.mark.smoke
def test_an_upgrade_keeps_a_conffile_and_patronictl_can_be_added(server: Server, checkout: Path) -> None:
    repack(checkout, "0~", server.path("/root/old.deb"), conffile=True)
    server.check(f"dpkg -i old.deb; echo 'scope: edited' >{CONFIG}; chown root {CONFIG}; chmod 640 {CONFIG}")
    before = config_state(server)
    # There is no input, so a prompt would fail.
    for command in ("dpkg -i pgherd_*.deb", "dpkg --remove pgherd", "dpkg -i pgherd_*.deb pgherd-patroni_*.deb"):
        server.check(command)
        assert config_state(server) == before, command
    assert "--validate-config" in server.check("patroni --help")
    assert "switchover" in server.check("patronictl --help")
    server.check("dpkg --purge pgherd-patroni pgherd")
    assert server.check("find /etc /usr -name '*pgherd*' -o -name 'patroni*'") == ""


def test_a_witness_waits_for_a_volume_that_is_mounted_manually(server: Server) -> None:
    volume = Volume(server, "store", "/store")
    volume.create("noauto")
    server.check("apt-get install -y etcd-server ./pgherd_*.deb")
    server.check("pgherd init --members a=10.0.0.2,b=10.0.0.3 --witness pg1=10.0.0.1 --without-standby wait --store-dir /store/etcd")
    server.check("systemctl enable --now pgherd-witness")
    server.reboot()
    wait_for_refusal(volume, "pgherd-witness")
    server.check("mount /store")
    wait_until("the witness runs", lambda: server.check("systemctl is-active pgherd-witness"))


def test_the_unit_starts_in_a_container_without_the_capabilities(server: Server) -> None:
    server.check(f"{INSTALL}; {INIT}")
    server.check("systemctl disable systemd-networkd")
    server.reboot(network_capabilities=False)
    server.check(START)
    wait_for_primary(server)
    assert server.check(f"awk '/^CapPrm/ {{print $2}}' /proc/{unit_property(server, 'pgherd', 'MainPID')}/status") == "0" * 16
