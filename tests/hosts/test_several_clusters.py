"""Two clusters on the same two database servers and the same witness."""

import shutil
from pathlib import Path

import pytest

from harness.wait import wait_until
from manual.fixtures import NewServer
from manual.reader import STATE_TIMEOUT
from manual.server import Server

from .cluster import PGHERD
from .volumes import Volume, unit_property

LAYOUT = "--members pg1=10.0.0.1,pg2=10.0.0.2 --witness pg3=10.0.0.3 --without-standby continue --memory 512MB"


def wait_ok(server: Server, cluster: str) -> None:
    wait_until(f"{cluster} is OK", lambda: "3 of 3 voters" in server.check(f"{PGHERD} status {cluster}"), STATE_TIMEOUT, 1)


@pytest.mark.smoke
def test_a_second_cluster_needs_no_further_options(checkout: Path, new_server: NewServer) -> None:
    first, second, witness = servers = [new_server(number) for number in (1, 2, 3)]
    volume = Volume(second, "orders", "/orders")
    volume.create()
    for server in servers:
        shutil.copy(next(checkout.glob("target/packages/pgherd_*.deb")), server.path("/root"))
        server.check("apt-get update && apt-get install -y postgresql etcd-server ./pgherd_*.deb && systemctl disable --now postgresql etcd")
        wait_until("Debian's instance has stopped", lambda: server.run("pgrep -x postgres").status == 1)

    for cluster, suffix in (("shop", ""), ("orders", "@orders")):
        token = first.check(f"pgherd init --scope {cluster} {LAYOUT} 2>/dev/null")
        options = "--data-dir /orders/data" if suffix else ""
        hints = second.check(f"echo {token} | pgherd init --join {options} 2>&1") + witness.check(f"echo {token} | pgherd init --join 2>&1")
        for server, unit in ((first, "pgherd"), (second, "pgherd"), (witness, "pgherd-witness")):
            assert f"systemctl enable --now {unit}{suffix}\n" in hints + "\n"
            server.check(f"systemctl enable --now {unit}{suffix}")
    wait_ok(first, "shop")
    wait_ok(first, "orders")
    assert "port=5433" in first.check(f"{PGHERD} dsn orders")
    assert "orders.mount" in unit_property(second, "pgherd@orders", "After")

    first.check(f"{PGHERD} switchover orders --force")
    assert "10.0.0.2" in first.check(f"{PGHERD} dsn orders")
    assert "10.0.0.1" in first.check(f"{PGHERD} dsn shop")
    assert "other clusters (orders)" in first.check(f"{PGHERD} member drain pg2 --allow-degraded 2>&1")
    assert "in cluster shop" in first.check(f"{PGHERD} member undrain pg2")
    witness.reboot()
    for cluster in ("shop", "orders"):
        wait_ok(witness, cluster)
    assert len(witness.check(f"{PGHERD} status --all").splitlines()) >= 2

    first.check("dpkg --purge pgherd")
    assert first.run("pgrep -x 'postgres|pgherd'").status == 1
    assert first.check("find /etc -name '*pgherd*' -o -name orders.yml").split() == ["/etc/pgherd", "/etc/pgherd/orders.yml"]


@pytest.mark.smoke
def test_the_plain_service_name_reaches_the_only_cluster(checkout: Path, new_server: NewServer) -> None:
    server = new_server(1)
    shutil.copy(next(checkout.glob("target/packages/pgherd_*.deb")), server.path("/root"))
    server.check("systemctl mask postgresql etcd; apt-get update && apt-get install -y postgresql etcd-server ./pgherd_*.deb")

    def create(scope: str, file: str, unit: str) -> None:
        server.check(f"pgherd init /etc/pgherd/{file}.yml --scope {scope} --members pg1=10.0.0.1 --memory 256MB && systemctl enable --now {unit}")

    def agent(unit: str = "pgherd@shop") -> str:
        return unit_property(server, unit, "MainPID")

    def wait_for_primary(cluster: str = "") -> None:
        wait_until("the primary runs", lambda: "Leader\trunning" in server.check(f"{PGHERD} list {cluster} -f tsv"), STATE_TIMEOUT, 0.5)

    create("shop", "shop", "pgherd@shop")
    wait_for_primary()
    first = agent()
    server.check("timeout 60 systemctl restart pgherd; systemctl is-active pgherd@shop")
    assert agent() not in ("0", first) and agent("pgherd") == "0"
    assert "pgherd@shop" in server.check("systemctl status --lines=0 pgherd")
    wait_until("the journal names the unit", lambda: "journalctl -u pgherd@shop" in server.check("journalctl -u pgherd"))
    server.check("systemctl reload pgherd")
    wait_until("the agent was reloaded", lambda: "Reloaded pgherd@shop" in server.check("journalctl -u pgherd@shop"))
    assert server.run("systemctl restart pgherd-witness").status != 0

    wait_for_primary()
    crashed, started_at = agent(), server.sql("SELECT pg_postmaster_start_time()")
    server.check(f"kill -KILL {crashed}")
    wait_until("systemd has restarted the agent", lambda: agent() not in ("0", crashed) and server.check("systemctl is-active pgherd"))
    assert server.sql("SELECT pg_postmaster_start_time()") == started_at

    server.check("systemctl stop pgherd")
    assert server.run("pgrep -x 'pgherd|postgres'").status == 1
    server.check("systemctl start pgherd; systemctl is-active pgherd@shop")
    server.check("systemctl stop pgherd@shop")
    wait_until("the status follows", lambda: unit_property(server, "pgherd", "ActiveState") == "inactive")
    server.check("systemctl start pgherd@shop")
    wait_until("the status follows", lambda: unit_property(server, "pgherd", "ActiveState") == "active")

    shop = agent()
    create("main", "pgherd", "pgherd")
    assert agent("pgherd") != "0"
    wait_for_primary("main")
    server.check("systemctl disable --now pgherd; rm -r /etc/pgherd/pgherd.yml ~postgres/pgherd ~postgres/pgherd.pgherd")

    create("orders", "orders", "pgherd@orders")
    agents = [shop, agent("pgherd@orders")]
    for verb in ("restart", "reload", "stop", "start", "status"):
        assert server.run(f"systemctl {verb} pgherd").status != 0, verb
    for command in ("systemctl status --lines=0 pgherd", "journalctl -u pgherd -n 10"):
        wait_until(f"{command} names the units", lambda: "pgherd@orders, pgherd@shop" in server.run(command).output)
    assert [agent(), agent("pgherd@orders")] == agents


def test_both_plain_service_names_reach_the_only_witness(checkout: Path, new_server: NewServer) -> None:
    server = new_server(1)
    shutil.copy(next(checkout.glob("target/packages/pgherd_*.deb")), server.path("/root"))
    server.check("systemctl mask etcd; apt-get update && apt-get install -y etcd-server ./pgherd_*.deb")
    server.check("pgherd init /etc/pgherd/shop.yml --members a=10.0.0.2,b=10.0.0.3 --witness pg1=10.0.0.1 --without-standby wait")
    # An earlier release has started the witness.
    server.check("rm /usr/lib/systemd/system-generators/pgherd-generator; systemctl enable --now pgherd-witness@shop; dpkg -i pgherd_*.deb")
    for unit in ("pgherd", "pgherd-witness"):
        wait_until("the status follows", lambda: unit_property(server, unit, "ActiveState") == "active")
        before = unit_property(server, "pgherd-witness@shop", "MainPID")
        server.check(f"timeout 60 systemctl restart {unit}")
        assert unit_property(server, "pgherd-witness@shop", "MainPID") not in ("0", before)
    server.reboot()
    wait_until("the witness runs", lambda: unit_property(server, "pgherd", "ActiveState") == "active")
    assert "refuse" not in server.check("dpkg --purge pgherd 2>&1")
    assert server.run("pgrep -x pgherd").status == 1
