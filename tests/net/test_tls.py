"""The certificates of postgresql.tls, as members, psql, JDBC and PgBouncer verify them."""

import re
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

from harness.config import PASSWORD, Config
from harness.network import Network
from harness.network_cluster import VirtualIpCluster
from harness.node import Node
from harness.poolers import PGBOUNCER_CONSOLE, PGBOUNCER_PORT, start_pgbouncer
from harness.processes import clock_set_back
from harness.products import Product, postgres_bin_dir
from harness.wait import wait_until

from .support import DYNAMIC, patch_config, switch_over, wait_for_new_leader
from .test_clients import JdbcClient, all_hosts, connected, jdbc_url, wait_for_promotion

USES_TLS = "SELECT ssl FROM pg_stat_ssl WHERE pid = pg_backend_pid()"
RENEWAL_PERIOD_S = 30 * 24 * 3600


def new_key(pgherd: Product) -> str:
    return subprocess.check_output([*pgherd.cli, "tls", "new-key"], text=True).strip()


class TlsCluster(VirtualIpCluster):
    tls: Config

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["postgresql"] |= {"tls": self.tls, "basebackup": [{"checkpoint": "fast"}]}
        config["pgbouncer"] = {"poolers": [PGBOUNCER_CONSOLE], "databases": {"postgres": "postgres"}, "databases_file": str(node.home / "databases.ini")}
        return config

    def reload(self, node: Node, **tls: list[str]) -> None:
        self.tls |= tls
        node.write_config()
        node.rest.post("/reload", {}).expect(202)
        ca = self.cli("tls", "ca", node=node).stdout
        options = {"sslmode": "verify-full", "sslrootcert": str(self.home / "issuer.crt")}
        (self.home / "issuer.crt").write_text(re.split(r"(?<=-\n)(?=-)", ca)[0])
        wait_until(f"{node} uses the new CAs", lambda: state_file(node, "postgresql-ca.crt").read_text() == ca and node.scalar(USES_TLS, **options))

    def save_ca(self) -> tuple[Path, str]:
        """Returns the file and the printed connection string."""
        printed, file = self.cli("tls", "ca"), self.home / "pgherd-ca.crt"
        assert printed.returncode == 0, printed.stderr
        file.write_text(printed.stdout)
        return file, printed.stderr.splitlines()[-1]

    def psql(self, conninfo: str) -> str:
        conninfo = f"user=postgres password={PASSWORD} connect_timeout=10 channel_binding=require {conninfo}"
        result = subprocess.run([postgres_bin_dir() / "psql", "-XAt", conninfo, "-c", USES_TLS], cwd=self.home, capture_output=True, text=True, check=False)
        return (result.stdout + result.stderr).strip()


def state_file(node: Node, name: str) -> Path:
    return node.store_dir.with_name(name)


def served_certificate(node: Node) -> str:
    command = ["openssl", "s_client", "-starttls", "postgres", "-connect", f"{node.address}:{node.port}"]
    output = subprocess.run(command, input="", capture_output=True, text=True, timeout=10, check=False).stdout
    return output.partition("-----BEGIN CERTIFICATE-----")[2].partition("-----END")[0]


def disconnect_standby(primary: Node) -> None:
    assert primary.query("SELECT pg_terminate_backend(pid, 30000) FROM pg_stat_replication") == [(True,)]


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[TlsCluster]:
    with Network() as network:
        cluster = TlsCluster(scratch_dir, [pgherd] * 2, DYNAMIC, network)
        cluster.tls = {"ca_keys": [new_key(pgherd)]}
        with cluster:
            cluster.start()
            yield cluster


def test_clients_verify_each_primary(cluster: TlsCluster, primary: Node) -> None:
    ca, conninfo = cluster.save_ca()
    assert f"host={cluster.primary_addresses[0]} " in conninfo
    routes = [cluster.primary_addresses[0], all_hosts(cluster)]

    def check_clients(leader: Node) -> None:
        wait_until("the virtual IP has moved", lambda: leader.scalar("SELECT NOT pg_is_in_recovery()", host=routes[0]))
        assert [cluster.psql(f"{conninfo} host={hosts}") for hosts in routes] == ["t", "t"]
        assert leader.scalar(USES_TLS, sslmode="disable") is False
        assert primary.scalar(f"{USES_TLS} AND NOT pg_is_in_recovery()", port=PGBOUNCER_PORT, sslmode="verify-full", sslrootcert=str(ca))
        assert primary.scalar(f"{USES_TLS} AND inet_server_addr() = '{routes[0]}'", port=PGBOUNCER_PORT, dbname="virtual_ip")
        with connected([JdbcClient(hosts, f"{jdbc_url(hosts)}&sslmode=verify-full&sslrootcert={ca}") for hosts in routes], "primary"):
            pass

    wait_until("the databases file is written", (primary.home / "databases.ini").exists)
    with start_pgbouncer(primary, {"postgres": PASSWORD}, tls=True) as pgbouncer:
        try:
            console = f"{PGBOUNCER_CONSOLE} host={primary.address} dbname=pgbouncer"
            with wait_until("PgBouncer listens", lambda: psycopg.connect(console, autocommit=True)) as session:
                with (primary.home / "pgbouncer.ini").open("a") as file:
                    # A connection to the former primary must not outlive its address.
                    file.write(f"server_lifetime = 0\n[databases]\nvirtual_ip = host={routes[0]} dbname=postgres\n")
                session.execute("RELOAD")
            check_clients(primary)
            switch_over(cluster, primary)
            check_clients(cluster.wait_healthy())

            by_name = f"{conninfo} host=db.example hostaddr={primary.address} target_session_attrs=any"
            assert "does not match host name" in cluster.psql(by_name)
            cluster.reload(primary, extra_hosts=["db.example"])
            wait_until("the certificate has the new name", lambda: cluster.psql(by_name) == "t")
            wait_until("PgBouncer has the new certificate", lambda: cluster.psql(f"{by_name} port={PGBOUNCER_PORT} channel_binding=disable") == "t")
        finally:
            pgbouncer.kill()


def test_rotation_and_a_member_with_another_ca(cluster: TlsCluster, primary: Node, pgherd: Product) -> None:
    (standby,), (old,), new = cluster.others(primary), cluster.tls["ca_keys"], new_key(pgherd)
    _, conninfo = cluster.save_ca()
    for keys in ([old, new], [new, old], [new]):
        for node in (primary, standby):
            cluster.reload(node, ca_keys=keys)
            disconnect_standby(primary)
            wait_until("the standby reconnects", primary.streaming_standbys)
    assert "certificate verify failed" in cluster.psql(conninfo)

    cluster.reload(standby, ca_keys=[old])
    disconnect_standby(primary)
    wait_until("the standby reports the cause", lambda: "same postgresql.tls.ca_keys" in standby.log_file.read_text())
    assert not primary.streaming_standbys()
    standby.rest.post("/reinitialize", {"force": True}).expect(200)
    wait_until("the clone is refused", lambda: "certificate verify failed" in state_file(standby, "basebackup.log").read_text())


def test_a_running_server_gets_a_new_certificate_in_each_period(cluster: TlsCluster, primary: Node) -> None:
    (standby,), (_, conninfo) = cluster.others(primary), cluster.save_ca()
    standby.terminate()
    # The agent starts 40 seconds before the end of the previous period.
    standby.environment = clock_set_back(int(time.time()) % RENEWAL_PERIOD_S + 40)
    standby.start()
    cluster.wait_healthy()
    postmaster, first = standby.postmaster_pid(), wait_until("the standby uses TLS", lambda: served_certificate(standby))
    wait_until("the certificate is renewed", lambda: served_certificate(standby) not in ("", first), timeout=90)
    assert standby.postmaster_pid() == postmaster
    assert cluster.psql(f"{conninfo} host={standby.address} target_session_attrs=standby") == "t"


def test_rewind_and_overriding_parameters(cluster: TlsCluster, primary: Node) -> None:
    with cluster.network.isolated(primary.name):
        primary.query("CREATE TABLE diverged ()", host=str(primary.home))
        new = wait_for_new_leader(cluster, primary)
        wait_for_promotion(cluster, primary)
    assert cluster.wait_healthy() is new
    assert "Done!" in state_file(primary, "rewind.log").read_text()
    assert "sslmode=verify-full" in primary.scalar("SHOW primary_conninfo")
    assert primary.scalar("SHOW ssl_key_file") == str(state_file(primary, "postgresql-server.pem"))

    patch_config(new, {"postgresql": {"parameters": {"ssl": "off"}}})
    wait_until("TLS is disabled", lambda: not new.scalar(USES_TLS))
    wait_until("the standby streams", lambda: primary.scalar("SELECT conninfo ~ 'sslmode=prefer' FROM pg_stat_wal_receiver WHERE status = 'streaming'"))
