"""A cluster on a Consul server that the tests of a class share."""

from pathlib import Path
from typing import Any

import dns.message
import dns.query

from harness.config import Config
from harness.consul import Consul, ConsulKeys
from harness.node import Node
from harness.products import Product

from .cluster import StoreCluster


class ConsulCluster(ConsulKeys, StoreCluster):
    # If set, the members publish this address instead of that of their REST API.
    unreachable_api: str | None = None

    def __init__(self, home: Path, server: Consul, pgherd: Product, patroni: Product, client_agents: bool = False, **options: Any) -> None:
        """Without `client_agents`, all members connect to the server."""
        super().__init__(home, server, pgherd, patroni, **options)
        self.scope = home.name
        self.tokens = dict.fromkeys(self.nodes, server.create_token(self.scope))
        self.agents = {node: server.start_client(f"consul-{node.name}") if client_agents else server for node in self.nodes}

    def dcs_config(self, node: Node) -> Config:
        return {"consul": {"url": self.agents[node].rest.url, "token": self.tokens[node], "register_service": True}}

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        if self.unreachable_api:
            config["restapi"]["connect_address"] = self.unreachable_api
        return config

    def resolve(self, tag: str) -> set[Node]:
        """All members have the same address, so the ports in the SRV records identify them."""
        request = dns.message.make_query(f"{tag}.{self.scope}.service.consul", "SRV")
        response = dns.query.udp(request, "127.0.0.1", port=self.server.ports["dns"], timeout=5)
        ports = {record.port for records in response.answer for record in records}
        return {node for node in self.nodes if node.port in ports}

    def assert_published(self, leader: Node) -> None:
        assert self.resolve("primary") == {leader}, f"DNS has the primaries {self.resolve('primary')}"
        assert self.resolve("replica") == set(self.others(leader)), f"DNS has the replicas {self.resolve('replica')}"
