"""Servers that reject new connections, cannot resume a session, or are restarted one at a time."""

import contextlib
import select
import socket
import socketserver
import threading
import time

import pytest

from compat import patronictl
from compat.cluster import DYNAMIC, start_time
from harness.host import LOOPBACK
from harness.wait import wait_until
from harness.zookeeper import ZooKeeper

from .cluster import conditions, wait_for_commit

REJECTED = "zookeeper_connections_rejected"
CONNECTION_LIMIT = 12


class Proxy(socketserver.ThreadingTCPServer):
    """Forwards connections to a standalone server."""

    daemon_threads = True

    def __init__(self, server):
        super().__init__((LOOPBACK.address, 0), socketserver.BaseRequestHandler)
        self.target = (LOOPBACK.address, server.leader().port)
        self.section = {"hosts": [f"{LOOPBACK.address}:{self.server_address[1]}"]}
        self.forgets_sessions = self.rejects = False
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, client, _address):
        if self.rejects:
            return
        with contextlib.suppress(OSError), socket.create_connection(self.target) as upstream:
            # The first message has the session ID at offset 20.
            start = client.recv(28, socket.MSG_WAITALL)
            upstream.sendall(start[:20] + bytes(8) if self.forgets_sessions else start)
            peers = {client: upstream, upstream: client}
            while (ready := select.select(list(peers), [], [], 60)[0]) and (data := ready[0].recv(1 << 16)):
                peers[ready[0]].sendall(data)


@contextlib.contextmanager
def connections_used_up(server):
    """Opens sessions until the server rejects one. They last for 40 s."""
    request = bytes(12) + (40_000).to_bytes(4) + bytes(8) + (16).to_bytes(4) + bytes(17)
    with contextlib.ExitStack() as connections:
        for _ in range(2 * CONNECTION_LIMIT):
            with contextlib.suppress(ConnectionError):
                connection = connections.enter_context(socket.create_connection((LOOPBACK.address, server.leader().port), 10))
                connection.sendall(len(request).to_bytes(4) + request)
                connection.recv(100)
        yield


class TestStandalone:
    store = "zookeeper"

    @pytest.fixture(scope="class")
    @staticmethod
    def server(class_dir):
        with ZooKeeper(class_dir, settings={"maxClientCnxns": CONNECTION_LIMIT}) as server:
            yield server

    @pytest.mark.smoke
    def test_the_connection_limit_is_reported_while_the_primary_reuses_its_own_connection(self, new_cluster, server, pgherd):
        with new_cluster("limit", products=[pgherd]) as cluster:
            cluster.bootstrap()
            (node,) = cluster.nodes
            started = start_time(node)
            with connections_used_up(server):
                node.wait_for_lease_renewals(3)
                assert "maxClientCnxns" in node.log_file.read_text()
                assert "maxClientCnxns" in wait_until("the condition", lambda: conditions(node).get(REJECTED), 20)["cause"]
            wait_until("the condition is cleared", lambda: REJECTED not in conditions(node))
            assert start_time(node) == started

    @pytest.mark.parametrize("failsafe", [False, True], ids=["default", "failsafe"])
    def test_without_any_connection_only_failsafe_mode_keeps_the_primary(self, new_cluster, server, pgherd, failsafe):
        """The proxy stands for a process on the primary's host that takes every connection that becomes free."""
        options = {"products": [pgherd] * 2, "dynamic": DYNAMIC | {"failsafe_mode": failsafe}}
        with Proxy(server) as proxy, new_cluster(f"leak{failsafe:d}", section=lambda node: proxy.section if node.name == "n1" else {}, **options) as cluster:
            cluster.bootstrap()
            first, second = cluster.nodes
            wait_until("the failsafe key is complete", lambda: not failsafe or len(cluster.json_key("failsafe") or {}) == 2)
            with cluster.undisturbed() if failsafe else cluster.writing_everywhere() as writers:
                proxy.rejects = True
                wait_until("the session expires", lambda: cluster.leader() is not first)
                if failsafe:
                    wait_for_commit(writers, first, after=time.monotonic() + 2 * DYNAMIC["loop_wait"])
                else:
                    wait_for_commit(writers, second)
                assert REJECTED in conditions(first)
                proxy.rejects = False
            wait_until("the condition is cleared", lambda: REJECTED not in conditions(first))

    def test_a_server_without_resumption_is_refused_before_patroni_is_replaced(self, new_cluster, server, pgherd, patroni):
        """ClickHouse Keeper ignores the session ID in a connection request, as the proxy does here."""
        with Proxy(server) as proxy, new_cluster("keeper", products=[patroni], section=lambda node: proxy.section) as cluster:
            proxy.forgets_sessions = True
            cluster.bootstrap()
            (node,) = cluster.nodes
            doctor = cluster.cli("doctor", command=pgherd.cli)
            cluster.run("patronictl", "pause", "--wait", prints=patronictl.PAUSED)
            started, session = start_time(node), cluster.session("leader")
            node.terminate()
            node.product = pgherd
            node.start()
            assert node.agent.wait(20) != 0
            assert "ClickHouse Keeper" in node.log_file.read_text()
            assert doctor.returncode == 1 and "ClickHouse Keeper" in doctor.stdout, doctor
            lock = server.get(cluster.key_path("leader"))
            assert not lock or lock[1].ephemeralOwner == session

            node.product = patroni
            node.start()
            wait_until("Patroni manages the primary again", lambda: node.rest.healthy("/primary"))
            assert start_time(node) == started

    def test_a_new_session_does_not_count_as_a_renewal(self, new_cluster, server, pgherd):
        with Proxy(server) as proxy, new_cluster("replaced", products=[pgherd], section=lambda node: proxy.section) as cluster:
            cluster.bootstrap()
            (node,) = cluster.nodes
            proxy.forgets_sessions = True
            wait_until("the primary is fenced", lambda: not node.rest.healthy("/primary"))
            assert cluster.leader() is node, "the session expired before the primary was fenced"
            assert "ClickHouse Keeper" in conditions(node)["lease_renewal_failing"]["remedy"]
            proxy.forgets_sessions = False
            cluster.wait_settled(node)
            wait_until("the condition is cleared", lambda: "lease_renewal_failing" not in conditions(node))

    def test_the_session_file_is_written_once_that_is_possible(self, new_cluster, pgherd):
        with new_cluster("file", products=[pgherd]) as cluster:
            cluster.bootstrap()
            (node,) = cluster.nodes
            (file,) = cluster.home.rglob("zookeeper_sessions")
            file.unlink()
            file.mkdir()
            # The new session is also shorter than this ttl.
            cluster.edit_config("pgherd", "-s", "ttl=60")
            wait_until("both conditions", lambda: {"zookeeper_session_not_saved", "dcs_unreliable"} <= conditions(node).keys(), 120)
            file.rmdir()
            wait_until("the file is written", lambda: file.exists() and "zookeeper_session_not_saved" not in conditions(node))
            cluster.edit_config("pgherd", "-s", "ttl=30")
            wait_until("the ttl is accepted", lambda: "dcs_unreliable" not in conditions(node))


class TestRollingRestart:
    store = "zookeeper"

    @pytest.fixture(scope="class")
    @staticmethod
    def server(class_dir):
        with ZooKeeper(class_dir, [LOOPBACK] * 3) as server:
            yield server

    def test_the_primary_stays(self, new_cluster, server, pgherd):
        """Each round begins with the ensemble's leader, which causes the most elections."""
        with new_cluster("rolling", products=[pgherd] * 3, dynamic=DYNAMIC | {"synchronous_mode": True}) as cluster:
            cluster.bootstrap()
            cluster.wait_for_synchronous_standby()
            primary, session = cluster.leader(), cluster.session("leader")
            with cluster.undisturbed():
                for renewals_while_down in (0, 1):
                    for member in sorted(server.servers, key=lambda it: it.mode() != "leader"):
                        member.kill()
                        primary.wait_for_lease_renewals(renewals_while_down)
                        server.start()
            assert cluster.session("leader") == session
