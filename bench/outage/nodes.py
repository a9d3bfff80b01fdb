"""Three nodes of one product and three members of etcd, each a namespace, as in tests/net. Every node has its own disk. Beside them is the
machine of the clients, with HAProxy and PgBouncer."""

import base64
import contextlib
import json
import os
import shutil
import signal
import time
import urllib.request

import world
from disk import Disk, thaw_all, unmount_all
from network import Network, enter
from poolers import ADDRESS, CONSOLE, PLACE, Poolers
from processes import freeze_all, kill_all, processes_in, signal_all

# the defaults of both products, but for `synchronous_mode` and `use_pg_rewind`
DYNAMIC = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "synchronous_mode": True, "postgresql": {"use_pg_rewind": True}}
MEMBERS_OF_ETCD = 3
DISK_BYTES = 2 << 30
# how long a cluster may take to be whole
WHOLE_S = 180
SHUTDOWN_S = 10


class Node(world.Node):
    def __init__(self, cluster, number):
        super().__init__(cluster, number)
        self.disk = Disk(f"{self.home}.disk", f"{self.home}/disk", DISK_BYTES)

    @property
    def data(self):
        return f"{self.home}/disk/data"

    def command(self):
        return [*self.cluster.command, self.config]

    def processes(self):
        return processes_in(self.cluster.network.name(self.place))

    def kill(self):
        kill_all(self.processes)
        self.started_agent.wait()

    def freeze(self):
        freeze_all(self.processes)

    def thaw(self):
        signal_all(self.processes(), signal.SIGCONT)


class Cluster(world.Cluster):
    node_type, dynamic = Node, DYNAMIC

    def __init__(self, product, command, home, network):
        self.product, self.command = product, command
        network.join(PLACE, ADDRESS)
        super().__init__(home, None, network, MEMBERS_OF_ETCD)
        self.poolers = Poolers(self)

    def node_settings(self, node):
        """Those of tests/net, without virtual IP addresses. pgherd is told of PgBouncer, which Patroni knows nothing of."""
        settings = super().node_settings(node)
        del settings["virtual_ip"], settings["postgresql"]["parameters"]["shared_buffers"]
        if self.product == "pgherd":
            settings["pgbouncer"] = {"poolers": [CONSOLE], "databases": {"postgres": "postgres"}}
        return settings

    def start(self):
        primary = self.settled()
        with primary.connect() as connection:
            connection.execute("CREATE TABLE ledger (id bigint PRIMARY KEY)")

    def synchronous_standby(self):
        """Its name, if the present leader has chosen one."""
        key = json.loads(self.key("sync") or "{}")
        return key.get("sync_standby") if key.get("leader") == self.key("leader") else None

    def settled(self):
        """The leader, once all others stream from it, one of them is its synchronous standby, and etcd has all its members."""

        def whole():
            self.start_agents()
            return all(self.serves(place) for place in self.members) and self.synchronous_standby() and self.complete()

        return world.eventually(f"whole cluster of {self.product}", whole, WHOLE_S)

    def start_agents(self):
        """Those that have ended, as systemd does it."""
        for node in self.nodes:
            if not node.agent or node.agent.poll() is not None:
                node.start()

    def lease_left(self):
        """Whole seconds until the leader's lease ends, if it is not renewed."""
        key = base64.b64encode(f"/service/{world.SCOPE}/leader".encode()).decode()
        lease = self.call_etcd("kv/range", {"key": key})["kvs"][0]["lease"]
        return int(self.call_etcd("lease/timetolive", {"ID": lease})["TTL"])

    def call_etcd(self, path, body):
        address = next(iter(self.members.values()))
        with urllib.request.urlopen(f"http://{address}:2379/v3/{path}", json.dumps(body).encode(), timeout=2) as answer:
            return json.load(answer)

    def settings(self):
        """The dynamic configuration that is in force."""
        return json.loads(self.key("config"))


def keep_logs(home, place):
    shutil.rmtree(place, ignore_errors=True)
    os.makedirs(place)
    for directory, _, names in os.walk(home):
        for name in names:
            if name.endswith(".log"):
                path = f"{directory}/{name}"
                shutil.copy(path, f"{place}/{os.path.relpath(path, home).replace('/', '-')}")


@contextlib.contextmanager
def running(product, command, home, logs):
    """A new cluster of this product. It is removed however that ends, and however far its start came."""
    os.mkdir(home, 0o755)
    network, cluster = Network(f"{os.getpid()}-{os.path.basename(home)}", world.NETWORK), None
    try:
        network.make_hub()
        enter(network.name("hub"))
        cluster = Cluster(product, command, home, network)
        cluster.start()
        yield cluster
    finally:
        keep_logs(home, logs)
        remove(home, network)


def remove(home, network):
    """Ends everything that runs in these namespaces, and removes them and the disks. A second Ctrl-C does not interrupt it."""
    former = signal.signal(signal.SIGINT, signal.SIG_IGN)
    thaw_all(home)
    # the driver, and the programs that it runs, are in the hub
    places = [network.name(place) for place in network.made if place != "hub"]
    everybody = lambda: set().union(*(processes_in(place) for place in places))  # noqa: E731
    # what could start PostgreSQL again goes first; then it ends by itself, so that it removes its shared memory
    kill_all(lambda: {pid for pid in everybody() if program(pid) not in (None, "postgres")})
    servers = everybody()
    signal_all(servers, signal.SIGQUIT)
    signal_all(servers, signal.SIGCONT)
    deadline = time.monotonic() + SHUTDOWN_S
    while everybody() and time.monotonic() < deadline:
        time.sleep(0.05)
    kill_all(everybody)
    unmount_all(home)
    network.remove()
    shutil.rmtree(home)
    signal.signal(signal.SIGINT, former)


def program(pid):
    """Its name, or None if the process has ended."""
    with contextlib.suppress(OSError):
        return os.path.basename(os.readlink(f"/proc/{pid}/exe"))
