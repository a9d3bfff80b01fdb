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
