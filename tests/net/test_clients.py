"""The client settings of docs/operate/clients.md, tested with libpq and JDBC.

Each client is waiting for a response when its server fails. It must notice the failure and
reconnect to a server with the right role.
"""

import contextlib
import re
import subprocess
import threading
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import pytest

from harness.clients import Client, Pacing, Session, Target
from harness.cluster import Cluster
from harness.config import PASSWORD
from harness.host import LOOPBACK, Host
from harness.network import entered
from harness.network_cluster import VirtualIpCluster
from harness.node import Node
from harness.paths import REPOSITORY
from harness.wait import wait_until

from .support import patch_config, switch_over, wait_for_new_leader

pytestmark = [pytest.mark.scenario, pytest.mark.usefixtures("writers")]

PAGE = (REPOSITORY / "docs/operate/clients.md").read_text()
PAGE_HOSTS = "pg1,pg2,pg3"
JDBC_DRIVER = "/usr/share/java/postgresql.jar"
CLIENT_HOST = "client"
# The sleep keeps a query in flight nearly all the time.
QUERY = "SELECT CASE WHEN pg_is_in_recovery() THEN 'replica' ELSE 'primary' END FROM pg_sleep(0.2)"
ADMIN_SHUTDOWN = "57P01"


class Response(NamedTuple):
    at: float
    role: str


class LibpqClient(Client):
    def __init__(self, name: str, conninfo: str) -> None:
        super().__init__(Target(name, f"{conninfo} password={PASSWORD} dbname=postgres"), pacing=Pacing(after_failure=0.5))
        self.responses: list[Response] = []

    def step(self, session: Session, target: Target) -> float:
        # Only the settings under test may detect a dead server, so there is no deadline.
        role = session.query(QUERY, timeout=float("inf"))[0][0]
        self.responses.append(Response(time.monotonic(), role))
        return 0


class JdbcClient:
    def __init__(self, name: str, url: str, host: Host = LOOPBACK) -> None:
        self.name = name
        self.responses: list[Response] = []
        self._command = host.command(["java", "-cp", JDBC_DRIVER, Path(__file__).with_name("Client.java"), url, "postgres", PASSWORD, QUERY])
        self._reader = threading.Thread(target=self._read)

    def __enter__(self) -> None:
        self._process = subprocess.Popen(self._command, stdout=subprocess.PIPE, text=True)
        self._reader.start()

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._reader.join()

    def _read(self) -> None:
        with self._process:
            for line in self._process.stdout:
                self.responses.append(Response(time.monotonic(), line.strip()))


AnyClient = LibpqClient | JdbcClient


def from_page(pattern: str) -> str:
    found = re.search(pattern, PAGE)
    assert found, f"docs/operate/clients.md does not match {pattern}"
    return found[1]


def all_hosts(cluster: Cluster) -> str:
    return ",".join(node.address for node in cluster.nodes)


def libpq_conninfo(hosts: str) -> str:
    return from_page(r'psql "([^"]*target_session_attrs[^"]*)"').replace(PAGE_HOSTS, hosts)


def jdbc_url(hosts: str) -> str:
    return from_page(r"\n(jdbc:postgresql://\S+)\n").replace(PAGE_HOSTS, hosts)


def primary_clients(cluster: VirtualIpCluster) -> list[AnyClient]:
    routes = {"several hosts": all_hosts(cluster), "the virtual IP address": cluster.primary_addresses[0]}
    return [
        *(LibpqClient(f"libpq with {route}", libpq_conninfo(hosts)) for route, hosts in routes.items()),
        *(JdbcClient(f"JDBC with {route}", jdbc_url(hosts)) for route, hosts in routes.items()),
    ]


@contextlib.contextmanager
def connected(clients: Sequence[AnyClient], role: str) -> Iterator[None]:
    with contextlib.ExitStack() as running:
        for client in clients:
            running.enter_context(client)
        for client in clients:
            wait_until(f"{client.name} gets responses", lambda: len(client.responses) >= 5)
            assert client.responses[-1].role == role, client.name
        yield


def wait_for_responses(clients: Sequence[AnyClient], role: str, since: float) -> None:
    """Waits for two responses per client, because the first may have been in flight at `since`."""
    for client in clients:

        def later_responses() -> list[Response]:
            return [response for response in client.responses if response.at > since and response.role == role]

        wait_until(f"{client.name} reaches a {role} again", lambda: len(later_responses()) >= 2)
        times = [response.at for response in client.responses]
        gap = max(later - earlier for earlier, later in zip(times, times[1:], strict=False) if later > since)
        print(f"{client.name}: no response for {gap:.1f} s")


def wait_for_promotion(cluster: Cluster, old: Node) -> float:
    new = wait_for_new_leader(cluster, old)
    wait_until(f"{new} is promoted", lambda: new.scalar("SELECT NOT pg_is_in_recovery()"))
    return time.monotonic()


@pytest.fixture(scope="module")
def client_host(cluster: VirtualIpCluster) -> Host:
    return cluster.add_host(CLIENT_HOST, 50)


def test_clients_find_the_new_primary_after_a_failover(cluster: VirtualIpCluster, primary: Node, client_host: Host) -> None:
    # The JDBC driver cannot set keepalive intervals, so the page sets them for the whole host.
    keepalives = re.findall(r"\n(net\.ipv4\.tcp_\w+) = (\d+)", PAGE)
    assert keepalives
    for name, value in keepalives:
        subprocess.run(client_host.command(["sysctl", "-qw", f"{name}={value}"]), check=True)
    clients = [*primary_clients(cluster), JdbcClient("JDBC with host keepalives", jdbc_url(all_hosts(cluster)), client_host)]
    with connected(clients, "primary"), cluster.network.isolated(primary.name):
        promoted_at = wait_for_promotion(cluster, primary)
        wait_for_responses(clients, "primary", promoted_at)
    # Only the JDBC clients without the host's settings may depend on socketTimeout.
    for client in [*(client for client in clients if isinstance(client, LibpqClient)), clients[-1]]:
        assert next(response.at for response in client.responses if response.at > promoted_at) - promoted_at < 30, client.name


def test_clients_follow_a_switchover(cluster: VirtualIpCluster, primary: Node) -> None:
    clients = primary_clients(cluster)
    with connected(clients, "primary"):
        switch_over(cluster, primary)
        wait_for_responses(clients, "primary", wait_for_promotion(cluster, primary))
    for client in clients:
        if isinstance(client, LibpqClient):
            assert [failure.sqlstate for failure in client.failures[:1]] == [ADMIN_SHUTDOWN], client.failures


def test_jdbc_reader_connects_to_a_replica(cluster: VirtualIpCluster) -> None:
    server_type = from_page(r"for reads `(\w+)`")
    client = JdbcClient("JDBC reader", re.sub(r"(targetServerType=)\w+", rf"\g<1>{server_type}", jdbc_url(all_hosts(cluster))))
    with connected([client], "replica"):
        assert {response.role for response in client.responses} == {"replica"}


def test_readers_move_to_another_replica(cluster: VirtualIpCluster, primary: Node) -> None:
    """Each replica is isolated in turn, so that every reader has to move."""
    attributes = from_page(r"For reads use `(target_session_attrs=[\w-]+)`")
    balancing = from_page(r"`(load_balance_hosts=\w+)`")
    conninfo = re.sub(r"target_session_attrs=\S+", f"{attributes} {balancing}", libpq_conninfo(all_hosts(cluster)))
    readers = [LibpqClient(f"reader {number}", conninfo) for number in range(1, 5)]
    with connected(readers, "replica"):
        for replica in cluster.others(primary):
            cluster.wait_healthy()
            with cluster.network.isolated(replica.name):
                wait_for_responses(readers, "replica", time.monotonic())


def unacknowledged_bytes(node: Node, client_port: int) -> int:
    command = ["ss", "-Htn", "state", "established", f"dport = :{client_port}"]
    return int(subprocess.check_output(node.host.command(command), text=True).split()[1])


@pytest.mark.usefixtures("client_host")
def test_primary_closes_the_session_of_an_unreachable_client(cluster: VirtualIpCluster, primary: Node) -> None:
    parameters = dict(re.findall(r"-p (tcp_\w+)=(\d+)", from_page(r"\n(sudo -u postgres pgherd edit-config .*)\n")))
    patch_config(primary, {"postgresql": {"parameters": parameters}})
    for name, value in parameters.items():
        wait_until(f"{name} is applied", lambda: primary.scalar(f"SHOW {name}") == value)

    def lock_is_free() -> bool:
        return primary.scalar("SELECT pg_try_advisory_lock(7)")

    with entered(cluster.network.namespace(CLIENT_HOST)):
        session = Session(primary.conninfo())
    with session:
        session.query("SELECT pg_advisory_lock(7)")
        assert not lock_is_free()
        # TCP sends no keepalives while data is unacknowledged, and the client delays its acknowledgement.
        [(port,)] = primary.query("SELECT client_port FROM pg_stat_activity JOIN pg_locks USING (pid) WHERE locktype = 'advisory'")
        wait_until("the connection is idle", lambda: unacknowledged_bytes(primary, port) == 0)
        with cluster.network.isolated(CLIENT_HOST):
            start = time.monotonic()
            wait_until("the client's lock is released", lock_is_free)
    print(f"\nthe lock was released after {time.monotonic() - start:.0f} s")
