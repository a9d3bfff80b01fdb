"""A Consul server with ACLs, its client agents, and a cluster that uses them."""

import base64
import dataclasses
import json
import os
import signal
import uuid
from pathlib import Path
from typing import Any, Self

import dns.message
import dns.query

from harness.config import Config
from harness.host import free_port
from harness.node import Node
from harness.processes import Process, spawn
from harness.products import Product
from harness.rest import RestClient
from harness.wait import wait_until

from .cluster import StoreCluster

ANONYMOUS_TOKEN = "00000000-0000-0000-0000-000000000002"


class ConsulAgent:
    process: Process

    def __init__(self, home: Path, name: str, root_token: str, settings: Config) -> None:
        self.name, self.file = name, home / f"{name}.json"
        self.ports = {port: free_port() for port in ("http", "dns", "server", "serf_lan")}
        self.rest = RestClient("127.0.0.1", self.ports["http"], headers={"X-Consul-Token": root_token})
        config = {
            "node_name": name, "node_id": str(uuid.uuid4()), "data_dir": str(home / name),
            "bind_addr": "127.0.0.1", "client_addr": "127.0.0.1", "ports": self.ports | {"serf_wan": -1, "grpc": -1},
            "disable_update_check": True,
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": root_token, "agent": root_token}},
        }
        self.file.write_text(json.dumps(config | settings))

    def start(self) -> None:
        self.process = spawn([os.environ["PGHERD_TEST_CONSUL"], "agent", "-config-file", self.file], self.file.with_suffix(".log"))

    def wait_ready(self) -> None:
        wait_until(f"{self.name} is in the catalog", lambda: self.get(f"health/node/{self.name}"))

    def get(self, path: str) -> Any:
        response = self.rest.get(f"/v1/{path}", timeout=10).expect(200, 404)
        return response.json() if response.status == 200 else None

    def put(self, path: str, body: object = None) -> Any:
        return self.rest.request("PUT", f"/v1/{path}", body, timeout=10).expect(200).json()

    def freeze(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def terminate(self) -> None:
        """A client agent leaves the catalog, which invalidates its sessions."""
        self.process.terminate()
        self.process.wait(60)

    def kill(self) -> None:
        if hasattr(self, "process"):
            self.process.kill()
            self.process.wait()


class Consul(ConsulAgent):
    """The only server."""

    def __init__(self, home: Path) -> None:
        self.home, self.root_token = home, str(uuid.uuid4())
        self.clients: list[ConsulAgent] = []
        super().__init__(home, "consul", self.root_token, {"server": True, "bootstrap": True, "performance": {"raft_multiplier": 1}})

    def __enter__(self) -> Self:
        self.start()
        try:
            self.wait_ready()
            wait_until("Consul's ACL system", lambda: self.get(f"acl/token/{ANONYMOUS_TOKEN}"))
            # DNS queries use the anonymous token.
            self.put(f"acl/token/{ANONYMOUS_TOKEN}", self._policy('service_prefix "" { policy = "read" } node_prefix "" { policy = "read" }'))
        except BaseException:
            self.kill()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        for agent in (*self.clients, self):
            agent.kill()

    def start_client(self, name: str) -> ConsulAgent:
        settings = {"retry_join": [f"127.0.0.1:{self.ports['serf_lan']}"], "retry_interval": "1s"}
        client = ConsulAgent(self.home, name, self.root_token, settings)
        self.clients.append(client)
        client.start()
        client.wait_ready()
        return client

    def create_token(self, scope: str, keys: str = "write") -> str:
        """A token with the documented rights, or with another policy for the cluster's keys."""
        rules = f'key_prefix "service/{scope}" {{ policy = "{keys}" }} session_prefix "" {{ policy = "write" }} service_prefix "{scope}" {{ policy = "write" }}'
        return self.put("acl/token", self._policy(rules))["SecretID"]

    def revoke_token(self, secret: str) -> None:
        accessor = dataclasses.replace(self.rest, headers={"X-Consul-Token": secret}).get("/v1/acl/token/self").expect(200).json()["AccessorID"]
        self.rest.request("DELETE", f"/v1/acl/token/{accessor}").expect(200)

    def resolve(self, name: str) -> set[int]:
        """The ports in the SRV records of a name. All members have the same address."""
        response = dns.query.udp(dns.message.make_query(name, "SRV"), "127.0.0.1", port=self.ports["dns"], timeout=5)
        return {record.port for records in response.answer for record in records}

    def _policy(self, rules: str) -> Config:
        return {"Policies": [{"ID": self.put("acl/policy", {"Name": str(uuid.uuid4()), "Rules": rules})["ID"]}]}


class ConsulCluster(StoreCluster):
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

    def entry(self, name: str) -> Config:
        return (self.server.get(f"kv{self.key_path(name)}?consistent") or [{}])[0]

    def key(self, name: str) -> str | None:
        entry = self.entry(name)
        return base64.b64decode(entry["Value"] or "").decode() if entry else None

    def renewal(self) -> int:
        # The renewal of a session is not visible, but Patroni writes `status` in the same cycle.
        return (self.entry("leader_heartbeat") or self.entry("status"))["ModifyIndex"]

    def resolve(self, tag: str) -> set[Node]:
        ports = self.server.resolve(f"{tag}.{self.scope}.service.consul")
        return {node for node in self.nodes if node.port in ports}

    def assert_published(self, leader: Node) -> None:
        assert self.resolve("primary") == {leader}, f"DNS has the primaries {self.resolve('primary')}"
        assert self.resolve("replica") == set(self.others(leader)), f"DNS has the replicas {self.resolve('replica')}"
