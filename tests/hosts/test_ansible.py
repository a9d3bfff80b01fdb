"""The role in config/ansible, over SSH and with the signed repository."""

import contextlib
import json
import re
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest
import yaml
from psycopg.conninfo import make_conninfo

from harness.clients import create_ledger, missing_rows
from harness.wait import wait_until
from manual.fixtures import NewServer
from manual.reader import STATE_TIMEOUT
from manual.server import Server

from .cluster import PGHERD, writing
from .control_node import ControlNode, Run, control_node
from .packages import repack
from .volumes import Volume, unit_property

SCOPES = ("shop", "billing")
PASSPHRASE = "a pass'phrase $of the backups"


@pytest.fixture
def ansible(new_server: NewServer, checkout: Path, scratch_dir: Path) -> Iterator[ControlNode]:
    """Depends on `new_server` for its network."""
    with control_node(scratch_dir / "ansible") as node:
        node.publish(next(checkout.glob("target/packages/pgherd_*.deb")))
        yield node


def test_two_production_clusters(ansible: ControlNode, new_server: NewServer, checkout: Path, scratch_dir: Path) -> None:
    def fresh_server(number: int) -> Server:
        server = ansible.provision(new_server(number))
        Volume(server, "data", "/data").create()
        return server

    servers = pg1, pg2, pg3 = [fresh_server(number) for number in (1, 2, 3)]
    ansible.variables["pgherd_clusters"]["billing"]["secrets"] = {"PGHERD_BACKUP_PASSPHRASE": PASSPHRASE}
    assert_no_secret(ansible.apply(), servers)
    wait_until_ok(pg2, replicas=2)
    assert PASSPHRASE in secrets(pg3)
    assert [[scope for scope in SCOPES if scope in line] for line in pg3.check(f"{PGHERD} status --all").splitlines()] == [["billing"], ["shop"]]
    dsns = [application(pg1, scope, scratch_dir) for scope in SCOPES]
    for scope, dsn in zip(SCOPES, dsns, strict=True):
        assert "sslmode=verify-full" in dsn
        wait_until("the application connects", lambda: create_ledger(dsn) or True)
        wait_until("the first backup exists", lambda: " full " in pg1.check(f"{client(scope)} backup list"), STATE_TIMEOUT, 1)
    assert_unchanged(ansible.apply())

    with contextlib.ExitStack() as stack:
        writers = [stack.enter_context(writing(dsn)) for dsn in dsns]
        assert [leader(pg2, scope) for scope in SCOPES] == ["pg1", "pg1"]
        pg1.power_off()
        since = time.monotonic()
        wait_until("both clusters commit without pg1", lambda: all(writer.acks_since(since + 1) for writer in writers), STATE_TIMEOUT)
        pg1.power_on()
        wait_until_ok(pg2, replicas=2)

        before = secrets(pg1)
        for scope in SCOPES:
            pg2.check(f"{client(scope)} rotate --force")
        assert before - secrets(pg1)
        assert_unchanged(ansible.apply())

        servers.append(pg4 := fresh_server(4))
        ansible.add_host("databases", pg4)
        run = ansible.apply()
        assert_no_secret(run, servers)
        assert changed_hosts(run) == ["pg4"]
        wait_until_ok(pg4, replicas=3)

    for dsn, writer in zip(dsns, writers, strict=True):
        for server in servers:
            direct = make_conninfo(dsn, host=server.address, target_session_attrs="any")
            wait_until(f"{server.name} has every commit", lambda: not missing_rows(direct, writer.acks))

    repack(checkout, "999", scratch_dir / "pgherd_999.deb")
    ansible.publish(scratch_dir / "pgherd_999.deb")
    assert_upgrade_keeps_and_removal_stops(pg4, "pgherd")


def test_a_witness_a_failed_run_and_a_reinstalled_first_member(ansible: ControlNode, new_server: NewServer, checkout: Path, scratch_dir: Path) -> None:
    servers = pg1, pg2, witness = [ansible.provision(new_server(number)) for number in (1, 2, 3)]
    del ansible.inventory["pgherd"]["children"]["databases"]["hosts"]["pg3"]
    ansible.add_host("witnesses", witness)
    options = {"memory": "512MB", "without_standby": "continue"}
    ansible.variables["pgherd_clusters"] = {scope: {"members": ["pg1", "pg2"], "witness": "pg3", "options": options} for scope in SCOPES}

    pg2.check("mkdir /etc/pgherd && echo 'scope: shop' >/etc/pgherd/pgherd.yml")
    run = ansible.run()
    assert run.status != 0 and "does not manage that file; choose" in run.output and not pg1.path("/etc/pgherd/shop.yml").exists(), run.output[-5000:]
    pg2.check("rm /etc/pgherd/pgherd.yml")

    pg2.check("mkdir ~postgres/pgherd-shop && touch ~postgres/pgherd-shop/obstacle")
    run = ansible.run()
    assert run.status != 0 and "pgherd-shop is not empty" in run.output, run.output[-5000:]
    assert_no_secret(run, [pg1, witness])
    pg2.check("rm -r ~postgres/pgherd-shop")
    assert_no_secret(ansible.apply(), servers)
    wait_until_ok(pg1, replicas=1)
    assert witness.run("ls /usr/lib/postgresql/*/bin/postgres").status != 0
    identifiers = system_identifiers(pg2)

    pg1.power_off()
    pg1.reinstall()
    ansible.provision(pg1)
    for hosts in ("pg1", "pg1,pg3"):
        run = ansible.run("--limit", hosts)
        assert run.status != 0 and "Cluster shop was not created" in run.output, run.output[-5000:]
        assert not pg1.path("/etc/pgherd/shop.yml").exists()
    assert_no_secret(ansible.apply(), servers)
    wait_until_ok(pg1, replicas=1)
    assert system_identifiers(pg1) == identifiers
    assert all("bootstrap" not in configuration(pg1, scope) for scope in SCOPES)

    witness.power_off()
    witness.reinstall()
    ansible.provision(witness)
    assert changed_hosts(ansible.apply()) == ["pg3"]
    wait_until_ok(pg1, replicas=1)
    assert_unchanged(ansible.apply())

    for command in (
        "switchover --candidate pg1 --force",
        "pause --wait",
        "resume --wait",
        "member drain pg2 --allow-degraded",
        "member undrain pg2",
        "member remove pg2 --force --allow-degraded",
    ):
        outputs = [pg1.check(f"{client('shop')} {command} --if-needed") for _ in range(2)]
        assert ["Not changed" in output for output in outputs] == [False, True], outputs

    repack(checkout, "999", scratch_dir / "pgherd_999.deb")
    ansible.publish(scratch_dir / "pgherd_999.deb")
    assert_upgrade_keeps_and_removal_stops(witness, "pgherd-witness")


def test_a_changed_variable_fails_until_it_is_in_effect(ansible: ControlNode, new_server: NewServer) -> None:
    server = ansible.provision(new_server(1))
    ansible.inventory["pgherd"]["children"]["databases"]["hosts"] = {"pg1": {"ansible_host": server.address}}
    options = {"allow": ["10.0.0.0/25", "10.0.0.128/25"], "memory": "512MB", "host_name": "old.example", "backup": "/mnt/backup/shop"}
    cluster = {"members": ["pg1"], "options": options, "secrets": {"PGHERD_BACKUP_PASSPHRASE": PASSPHRASE}}
    ansible.variables["pgherd_clusters"] = {"shop": cluster}
    ansible.apply()
    dsn = f"host={server.address} user=unknown password=wrong"
    with pytest.raises(psycopg.OperationalError, match="password authentication failed"):
        psycopg.connect(dsn)

    applied = {"allow": ["10.0.0.0/25", "10.1.0.0/16"], "memory": "1GB", "host_name": ["new.example"], "without_standby": "wait", "tolerate_stalls": 30}
    reverted = {"port": 5440, "rest_port": 8020, "store_port": 2400, "data_dir": "/data", "store_dir": "/store", "bin_dir": "/opt/bin", "async": True}
    reverted |= {"virtual_ip": "10.0.0.10", "database": "shop", "backup": "/mnt/backup/new", "from_backup": "/mnt/backup/old", "alow": "10.2.0.0/16"}
    cluster |= {"options": applied | reverted, "secrets": {"PGHERD_BACKUP_PASSPHRASE": "more of the backups"}}
    ansible.variables |= {"pgherd_site": "dc1", "pgherd_address": "10.0.0.7"}
    run = ansible.run()
    assert run.status != 0, run.recap
    hints = set(re.findall(r'"shop, (\w+): .*?; hint: (.*)",', run.output))
    assert {name for name, _ in hints} == {*applied, *reverted, "PGHERD_BACKUP_PASSPHRASE", "pgherd_site", "pgherd_address"}, run.output[-5000:]
    assert_no_secret(run, [server])

    for name, hint in hints:
        if name in applied and hint.startswith("run "):
            server.check(hint.removeprefix("run "))
    server.check("sed -i 's/old.example/new.example/; s/shared_buffers: .*/shared_buffers: 256MB/; $a site: dc1' /etc/pgherd/shop.yml")
    server.check("systemctl restart pgherd@shop")
    cluster |= {"options": options | applied | {"port": 5440}, "secrets": {"PGHERD_BACKUP_PASSPHRASE": PASSPHRASE}, "unmanaged": ["port"]}
    del ansible.variables["pgherd_address"]
    assert not changed_hosts(ansible.apply())
    with pytest.raises(psycopg.OperationalError, match="pg_hba.conf rejects"):
        psycopg.connect(dsn)

    cluster["options"] = {"without_standby": "continue"}
    run = ansible.run("--check")
    assert set(re.findall(r'"shop, (\w+): ', run.output)) == {"allow", "host_name", "backup", "tolerate_stalls", "without_standby"}, run.output[-5000:]


def client(scope: str) -> str:
    return f"{PGHERD} -c /etc/pgherd/{scope}.yml"


def configuration(server: Server, scope: str) -> dict:
    return yaml.safe_load(server.path(f"/etc/pgherd/{scope}.yml").read_text())


def application(server: Server, scope: str, scratch_dir: Path) -> str:
    ca = scratch_dir / f"{scope}.crt"
    ca.write_text(server.check(f"{client(scope)} tls ca 2>/dev/null"))
    return make_conninfo(server.check(f"{client(scope)} dsn --application 2>/dev/null"), sslrootcert=str(ca))


def leader(server: Server, scope: str) -> str:
    return next(member["Member"] for member in json.loads(server.check(f"{client(scope)} list -f json")) if member["Role"] == "Leader")


def system_identifiers(server: Server) -> list[str]:
    return [server.check(f"/usr/lib/postgresql/*/bin/pg_controldata ~postgres/pgherd-{scope} | grep 'system identifier'") for scope in SCOPES]


def wait_until_ok(server: Server, replicas: int) -> None:
    def is_ok(scope: str) -> bool:
        status = server.check(f"{PGHERD} status {scope}")
        return f"with {replicas} replica" in status and "3 of 3 voters" in status

    wait_until("both clusters are OK", lambda: all(map(is_ok, SCOPES)), STATE_TIMEOUT, 1)


def changed_hosts(run: Run) -> list[str]:
    return re.findall(r"(\w+) +: ok=\d+ +changed=[1-9]", run.recap)


def assert_unchanged(run: Run) -> None:
    assert run.recap.count("changed=0") == 3, run.recap


def secrets(server: Server) -> set[str]:
    def find(tree: dict) -> Iterator[str]:
        for key, value in tree.items():
            if isinstance(value, dict):
                yield from find(value)
            elif re.search(r"(password|secret|key|pass)$", key):
                yield value

    return {secret for scope in SCOPES if server.path(f"/etc/pgherd/{scope}.yml").exists() for secret in find(configuration(server, scope))}


def assert_no_secret(run: Run, servers: list[Server]) -> None:
    known = set().union(*map(secrets, servers))
    assert len(known) >= 5 and "ansible-playbook" in run.command_lines
    texts = {"the output": run.output, "a command line": run.command_lines}
    texts |= {f"the journal of {server.name}": server.check("journalctl --all --output=cat") for server in servers}
    for place, text in texts.items():
        # Quoting would change the whole passphrase.
        assert not [secret for secret in [*known, "of the backups"] if secret in text], f"a secret is in {place}"
        assert not re.search(r"pgherd\d+-ey", text), f"a join token is in {place}"


def assert_upgrade_keeps_and_removal_stops(server: Server, template: str) -> None:
    def states() -> list[list[str]]:
        return [[unit_property(server, f"{template}@{scope}", name) for name in ("ActiveState", "UnitFileState", "MainPID")] for scope in SCOPES]

    files = "sha256sum /etc/pgherd/*.yml; stat -c '%n %U:%G %a' /etc/pgherd/*.yml"
    before = states(), server.check(files)
    assert [state[:2] for state in before[0]] == [["active", "enabled"]] * 2
    server.check("apt-get update && apt-get install -y pgherd && apt-get install -y needrestart")
    assert server.check("dpkg-query -Wf '${Version}' pgherd") == "999"
    deferred = server.check("needrestart -l -r a").partition("deferred")[2]
    assert all(f"{template}@{scope}.service" in deferred for scope in SCOPES), deferred
    assert (states(), server.check(files)) == before
    server.check("apt-get remove -y pgherd")
    assert [state[0] for state in states()] == ["inactive"] * 2
    assert server.run("pgrep -x 'pgherd|postgres|etcd'").status == 1
