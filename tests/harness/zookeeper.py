"""A standalone ZooKeeper server or an ensemble, and a cluster that uses it. Needs the `patroni` extra."""

import contextlib
import logging
import os
import re
import signal
import socket
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any, Self

from kazoo.client import KazooClient
from kazoo.exceptions import ConnectionLoss, NoNodeError, SessionExpiredError
from kazoo.handlers.threading import KazooTimeoutError

from harness.cluster import Cluster
from harness.config import Config
from harness.host import LOOPBACK, Host
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.processes import Process, spawn
from harness.products import Product
from harness.wait import wait_until

# The timing of ZooKeeper's sample configuration, in seconds.
TICK = 2
MAX_SESSION_TIMEOUT = 20 * TICK
SETTINGS: Config = {
    "tickTime": TICK * 1000,
    "initLimit": 10,
    "syncLimit": 5,
    # The default is a web server on port 8080 of all addresses.
    "admin.enableServer": "false",
    "4lw.commands.whitelist": "srvr,cons",
    # In KiB. The default is 64 MiB for each transaction log.
    "preAllocSize": 1024,
}
JAVA = ("java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData")
LOGGING = ("-Dorg.slf4j.simpleLogger.showDateTime=true", "-Dorg.slf4j.simpleLogger.dateTimeFormat=HH:mm:ss.SSS")
# The manifest of Debian's zookeeper.jar omits a logger, and two libraries that TLS needs.
EXTRA_JARS = ("slf4j-simple.jar", "netty-codec.jar", "netty-resolver.jar")
REQUEST_TIMEOUT = 5

# kazoo logs a warning for every broken connection.
logging.getLogger("kazoo").setLevel(logging.CRITICAL)


class ZooKeeperServer:
    process: Process

    def __init__(self, home: Path, number: int, host: Host, client_options: Config) -> None:
        self.number, self.name, self.host, self.client_options = number, f"zookeeper{number}", host, client_options
        self.data_dir, self.file = home / self.name, home / f"{self.name}.cfg"
        self.port = host.port(2181)
        self.endpoint = f"{host.address}:{self.port}"
        self.peer_address = f"{host.address}:{host.port(2888)}:{host.port(3888)}"
        self._client: Any = None

    def configure(self, settings: Config) -> None:
        self.data_dir.mkdir(parents=True)
        (self.data_dir / "myid").write_text(str(self.number))
        own = {"dataDir": self.data_dir, "clientPortAddress": self.host.address, "clientPort": self.port}
        self.file.write_text("".join(f"{name}={value}\n" for name, value in (SETTINGS | own | settings).items()))

    def start(self) -> None:
        jar = Path(os.environ["PGHERD_TEST_ZOOKEEPER"])
        class_path = ":".join(str(jar.with_name(name)) for name in (jar.name, *EXTRA_JARS))
        # Without `server.N` settings, this class runs a standalone server.
        command = [*JAVA, *LOGGING, "-cp", class_path, "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(self.file)]
        self.process = spawn(self.host.command(command), self.file.with_suffix(".log"), new_session=bool(self.host.prefix))

    @property
    def running(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    def freeze(self) -> None:
        # The harness's session could expire, which would fail its first request after the thaw.
        self._disconnect()
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        # A server with a restored data directory would refuse a client that has seen later transactions.
        self._disconnect()

    def _disconnect(self) -> None:
        if self._client:
            close(self._client)
            self._client = None

    def command(self, word: str) -> str:
        """Runs a four-letter command."""
        with socket.create_connection((self.host.address, self.port), REQUEST_TIMEOUT) as connection, connection.makefile() as response:
            connection.sendall(word.encode())
            return response.read()

    def mode(self) -> str | None:
        """`standalone`, `leader` or `follower`, or None if the server does not serve clients."""
        with contextlib.suppress(OSError):
            if self.running and (match := re.search(r"^Mode: (\w+)", self.command("srvr"), re.MULTILINE)):
                return match[1]
        return None

    def sessions(self) -> dict[int, float]:
        """The granted timeout in seconds of each session that is connected to this server."""
        return {int(session, 16): int(timeout) / 1000 for session, timeout in re.findall(r"sid=(0x\w+),.*?,to=(\d+)", self.command("cons"))}

    def connect(self, **options: Any) -> Any:
        """Returns a new kazoo client, which the caller must `close`."""
        client = KazooClient(**{"hosts": self.endpoint, "connection_retry": {"max_tries": -1, "max_delay": 0.5}} | options)
        client.start(REQUEST_TIMEOUT)
        return client

    def request(self, send: Callable[[Any], Any]) -> Any:
        """Waits for an asynchronous kazoo request. Raises `OSError` if the server is unavailable."""
        try:
            self._client = self._client or self.connect(**self.client_options)
            return send(self._client).get(timeout=REQUEST_TIMEOUT)
        except (ConnectionLoss, SessionExpiredError, KazooTimeoutError) as error:
            raise ConnectionError(f"{self.name} is unavailable: {error!r}") from error


def close(client: Any) -> None:
    client.stop()
    client.close()


class ZooKeeper:
    """One server per host, named zookeeper1, zookeeper2 and so on."""

    def __init__(self, home: Path, hosts: Sequence[Host] = (LOOPBACK,), settings: Config | None = None, client_options: Config | None = None) -> None:
        """`settings` extend the servers' configuration. `client_options` are kazoo's, for the requests of the harness."""
        self.servers = [ZooKeeperServer(home, number, host, client_options or {}) for number, host in enumerate(hosts, 1)]
        peers = {f"server.{server.number}": server.peer_address for server in self.servers} if len(hosts) > 1 else {}
        for server in self.servers:
            server.configure(peers | (settings or {}))

    def __enter__(self) -> Self:
        try:
            self.start()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def endpoints(self) -> list[str]:
        return [server.endpoint for server in self.servers]

    def start(self) -> None:
        """Starts every server that is not running, and waits until all serve clients."""
        for server in self.servers:
            if not server.running:
                server.start()
        wait_until("all ZooKeeper servers serve clients", lambda: all(server.mode() for server in self.servers))

    def stop(self) -> None:
        for server in self.servers:
            if server.running:
                server.kill()

    def freeze(self) -> None:
        for server in self.servers:
            server.freeze()

    def thaw(self) -> None:
        for server in self.servers:
            server.thaw()

    def leader(self) -> ZooKeeperServer:
        """The leader of the ensemble, or the standalone server."""
        if len(self.servers) == 1:
            return self.servers[0]
        if leader := next((server for server in self.servers if server.mode() == "leader"), None):
            return leader
        raise ConnectionError("the ZooKeeper ensemble has no leader")

    def request(self, send: Callable[[Any], Any]) -> Any:
        """Uses the leader, because a follower can return stale data."""
        return self.leader().request(send)

    def get(self, path: str) -> tuple[str, Any] | None:
        """The value and the `ZnodeStat` of a node, or None if the node does not exist."""
        try:
            value, stat = self.request(lambda client: client.get_async(path))
        except NoNodeError:
            return None
        return (value or b"").decode(), stat

    def paths(self, root: str) -> list[str]:
        """A node and all nodes below it."""
        children = self.request(lambda client: client.get_children_async(root))
        return [root, *(path for child in children for path in self.paths(f"{root}/{child}"))]


class ZooKeeperKeys(Cluster):
    """Reads the cluster state from ZooKeeper."""

    server: ZooKeeper

    def dcs_config(self, node: Node) -> Config:
        return {"zookeeper": {"hosts": self.server.endpoints}}

    def key(self, name: str) -> str | None:
        entry = self.server.get(self.key_path(name))
        return entry[0] if entry else None

    def stat(self, name: str) -> Any:
        entry = self.server.get(self.key_path(name))
        assert entry, f"the node {name} does not exist"
        return entry[1]

    def session(self, name: str) -> int:
        """The session that owns an ephemeral node."""
        return self.stat(name).ephemeralOwner

    def renewal(self) -> int:
        # Any request renews a session. The leader writes `status` once per cycle.
        return self.stat("status").mzxid


class ZooKeeperNetworkCluster(ZooKeeperKeys, NetworkCluster):
    """Each server has its own host, at SUBNET.101 and up."""

    def __init__(self, home: Path, products: Sequence[Product], dynamic: Config, network: Network, servers: int = 1) -> None:
        super().__init__(home, products, dynamic, network, etcd_members=0)
        self.server = ZooKeeper(home, [self.add_host(f"zookeeper{number}", 100 + number) for number in range(1, servers + 1)])

    @property
    def dcs_hosts(self) -> list[str]:
        return [server.name for server in self.server.servers]

    def start_dcs(self) -> None:
        self.server.start()

    def stop_dcs(self) -> None:
        self.server.stop()
