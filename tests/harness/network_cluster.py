"""A cluster whose nodes and etcd members each have a network namespace. Requires root."""

import contextlib
import signal
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness.clients import Target
from harness.cluster import Cluster
from harness.config import Config
from harness.host import Host
from harness.network import SUBNET, Network
from harness.node import Node
from harness.processes import freeze_all, kill_all, signal_all
from harness.products import Product


class NetworkNode(Node):
    """A node whose host in the network has the node's name."""

    cluster: "NetworkCluster"
    # A query must not wait forever for a partitioned server.
    connect_options: Config = {"tcp_user_timeout": 2000}

    def pids(self) -> list[int]:
        """Every process on the host, including tools such as pg_rewind."""
        return sorted(self.cluster.network.pids(self.name))

    def kill(self) -> None:
        kill_all(self.pids)
        self.agent.wait()

    def freeze(self) -> None:
        freeze_all(self.pids)

    def thaw(self) -> None:
        signal_all(self.pids(), signal.SIGCONT)

    @contextlib.contextmanager
    def vanished(self) -> Iterator[None]:
        """A power loss: no connection is closed. The machine boots at the end of the block."""
        with self.cluster.network.isolated(self.name):
            self.kill()
            yield
        self.start()

    def local_target(self, **options: object) -> Target:
        """For a client on the node's own host, which no partition separates from the server."""
        return Target(self.name, self.conninfo(**options), self.cluster.network.namespace(self.name))


class NetworkCluster(Cluster):
    """Nodes are at SUBNET.1 and up, etcd members at SUBNET.101 and up.

    with Network() as network, NetworkCluster(home, [pgherd] * 3, dynamic, network) as cluster:
    """

    node_type: type[NetworkNode] = NetworkNode

    def __init__(self, home: Path, products: Sequence[Product], dynamic: Config, network: Network, etcd_members: int = 1) -> None:
        self.network = network
        hosts = [self.add_host(f"n{number}", number) for number in range(1, len(products) + 1)]
        etcd_hosts = [self.add_host(f"etcd{number}", 100 + number) for number in range(1, etcd_members + 1)]
        super().__init__(home, products, dynamic, hosts=hosts, etcd_hosts=etcd_hosts)

    def add_host(self, name: str, number: int) -> Host:
        return Host(self.network.add_host(name, number), self.network.command(name, ()))

    @property
    def etcd_names(self) -> list[str]:
        return [member.name for member in self.etcd.members]

    @property
    def dcs_hosts(self) -> list[str]:
        """The hosts to which the agents send their DCS requests."""
        return self.etcd_names

    def local_targets(self, **options: object) -> list[Target]:
        return [node.local_target(**options) for node in self.nodes if isinstance(node, NetworkNode)]


class VirtualIpNode(NetworkNode):
    capabilities = ("net_admin", "net_raw")


class VirtualIpCluster(NetworkCluster):
    """The agents manage virtual IP addresses for the primary and for a replica."""

    node_type = VirtualIpNode
    primary_addresses = (f"{SUBNET}.200", "fd77::200")
    replica_address = f"{SUBNET}.201"

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["postgresql"]["listen"] = f"*:{node.port}"
        roles = dict.fromkeys(self.primary_addresses, "primary") | {self.replica_address: "replica"}
        config["virtual_ip"] = [
            {"address": f"{address}/{64 if ':' in address else 24}", "interface": "eth0", "role": role} for address, role in roles.items()
        ]
        return config
