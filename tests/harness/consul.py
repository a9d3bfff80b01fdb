"""A Consul server with ACLs, its client agents, and a cluster that uses them."""

import base64
import dataclasses
import json
import os
import signal
import uuid
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Self

from harness.cluster import Cluster
from harness.config import Config
from harness.host import LOOPBACK, Host
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.processes import Process, spawn
from harness.products import Product
from harness.rest import RestClient
from harness.wait import wait_until

ANONYMOUS_TOKEN = "00000000-0000-0000-0000-000000000002"
PORTS = {"http": 8500, "dns": 8600, "server": 8300, "serf_lan": 8301}


class ConsulAgent:
    process: Process

    def __init__(self, home: Path, name: str, root_token: str, settings: Config, host: Host = LOOPBACK) -> None:
        self.name, self.host, self.file = name, host, home / f"{name}.json"
        self.ports = {service: host.port(port) for service, port in PORTS.items()}
        self.rest = RestClient(host.address, self.ports["http"], headers={"X-Consul-Token": root_token})
        config = {
            "node_name": name, "node_id": str(uuid.uuid4()), "data_dir": str(home / name),
            "bind_addr": host.address, "client_addr": host.address, "ports": self.ports | {"serf_wan": -1, "grpc": -1},
            "disable_update_check": True,
            "acl": {"enabled": True, "default_policy": "deny", "tokens": {"master": root_token, "agent": root_token}},
        }
        self.file.write_text(json.dumps(config | settings))

    def start(self) -> None:
        command = self.host.command([os.environ["PGHERD_TEST_CONSUL"], "agent", "-config-file", self.file])
        self.process = spawn(command, self.file.with_suffix(".log"), new_session=bool(self.host.prefix))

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

    def __init__(self, home: Path, host: Host = LOOPBACK) -> None:
        self.home, self.root_token = home, str(uuid.uuid4())
        self.clients: list[ConsulAgent] = []
        super().__init__(home, "consul", self.root_token, {"server": True, "bootstrap": True, "performance": {"raft_multiplier": 1}}, host)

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

    def _policy(self, rules: str) -> Config:
        return {"Policies": [{"ID": self.put("acl/policy", {"Name": str(uuid.uuid4()), "Rules": rules})["ID"]}]}


class ConsulKeys(Cluster):
    """Reads the cluster state from Consul."""

    server: Consul

    def entry(self, name: str) -> Config:
        return (self.server.get(f"kv{self.key_path(name)}?consistent") or [{}])[0]

    def key(self, name: str) -> str | None:
        entry = self.entry(name)
        return base64.b64decode(entry["Value"] or "").decode() if entry else None

    def renewal(self) -> int:
        # The renewal of a session is not visible, but Patroni writes `status` in the same cycle.
        return (self.entry("leader_heartbeat") or self.entry("status"))["ModifyIndex"]


class ConsulNetworkCluster(ConsulKeys, NetworkCluster):
    """All members connect to the server, which has its own host."""

    def __init__(self, home: Path, products: Sequence[Product], dynamic: Config, network: Network) -> None:
        super().__init__(home, products, dynamic, network, etcd_members=0)
        self.server = Consul(home, self.add_host("consul", 100))

    @property
    def dcs_hosts(self) -> list[str]:
        return [self.server.name]

    def start_dcs(self) -> None:
        self.server.__enter__()
        self.token = self.server.create_token(self.scope)

    def stop_dcs(self) -> None:
        self.server.__exit__()

    def dcs_config(self, node: Node) -> Config:
        return {"consul": {"url": self.server.rest.url, "token": self.token}}
