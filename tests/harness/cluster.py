"""A cluster of pgherd or Patroni members with its own etcd."""

import json
import os
import subprocess
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Self

from harness.config import PASSWORD, Config, base_config
from harness.etcd import Etcd
from harness.host import LOOPBACK, Host
from harness.node import Node
from harness.processes import Argument, unprivileged
from harness.products import Product
from harness.rest import RestClient, unverified_tls
from harness.wait import wait_until


class Cluster:
    """One node per entry of `products`, named n1, n2 and so on.

    Entering the context starts the DCS and writes the configuration files; `start` starts the agents.
    A suite customizes a cluster by overriding `node_config` or `node_type`:

        with Cluster(scratch_dir, [pgherd] * 3, {"ttl": 20}) as cluster:
            cluster.start()
            primary = cluster.wait_healthy()
    """

    node_type: type[Node] = Node
    scope = "test"

    def __init__(
        self,
        home: Path,
        products: Sequence[Product],
        dynamic: Config,
        *,
        hosts: Sequence[Host] | None = None,
        etcd_hosts: Sequence[Host] = (LOOPBACK,),
        credentials: tuple[str, str] | None = None,
    ) -> None:
        """`dynamic` is the initial dynamic configuration. `credentials` protect the REST API."""
        self.home, self.dynamic, self.credentials = home, dynamic, credentials
        self.etcd = Etcd(home, etcd_hosts)
        placement = zip(products, hosts or [LOOPBACK] * len(products), strict=True)
        self.nodes = [self.node_type(self, f"n{number}", product, host) for number, (product, host) in enumerate(placement, 1)]

    def __enter__(self) -> Self:
        try:
            self.start_dcs()
            for node in self.machines:
                node.write_config()
        except BaseException:
            self.stop()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    @property
    def machines(self) -> list[Node]:
        """The nodes, and any witnesses."""
        return self.nodes

    def start_dcs(self) -> None:
        self.etcd.start()

    def stop_dcs(self) -> None:
        self.etcd.stop()

    def dcs_config(self, node: Node) -> Config:
        """The section of the configuration file that selects the DCS."""
        return {"etcd3": {"hosts": self.etcd.endpoints}}

    def node_config(self, node: Node) -> Config:
        return base_config(node, self.scope, self.dcs_config(node), self.dynamic)

    def start(self) -> None:
        """Starts every agent that is not running."""
        for node in self.machines:
            if not node.running:
                node.start()

    def stop(self) -> None:
        try:
            for node in self.machines:
                if node.running:
                    node.agent.terminate()
            for node in self.machines:
                node.stop()
        finally:
            self.stop_dcs()

    def key_path(self, name: str) -> str:
        return f"/service/{self.scope}/{name}"

    def key(self, name: str) -> str | None:
        return self.etcd.get(self.key_path(name))

    def json_key(self, name: str) -> Any:
        """Returns the decoded value of a key, or an empty dictionary if the key does not exist."""
        return json.loads(self.key(name) or "{}")

    def leader(self) -> Node | None:
        """The holder of the leader lock in etcd."""
        name = self.key("leader")
        return next((node for node in self.nodes if node.name == name), None)

    def others(self, *nodes: Node) -> list[Node]:
        return [node for node in self.nodes if node not in nodes]

    def rest_with_credentials(self, node: Node) -> RestClient:
        section = self.node_config(node)["restapi"]
        authentication = section.get("authentication")
        tls = unverified_tls() if section.get("managed_tls") else node.rest.tls
        return replace(node.rest, credentials=authentication and (authentication["username"], authentication["password"]), tls=tls)

    def synchronous_standbys(self) -> list[Node]:
        """The standbys that the `sync` key names for the current leader."""
        sync = self.json_key("sync")
        names = (sync.get("sync_standby") or "").split(",") if sync.get("leader") == self.key("leader") else []
        return [node for node in self.nodes if node.name in names]

    def assert_healthy(self) -> Node:
        """Returns the primary if etcd, agents and PostgreSQL agree that all replicas follow it."""
        leader = self.leader()
        assert leader, "the cluster has no leader"
        assert leader.rest.healthy("/primary"), f"{leader} holds the leader lock but fails /primary"
        assert leader.rest.healthy("/liveness"), f"the agent of {leader} is not running"
        streaming = leader.streaming_standbys()
        for node in self.others(leader):
            assert node.name in streaming, f"{node} does not stream from {leader}"
            assert node.rest.healthy("/replica?replication_state=streaming"), f"{node} fails /replica"
        return leader

    def wait_healthy(self, timeout: float = 120) -> Node:
        return wait_until("a healthy cluster", self.assert_healthy, timeout)

    def wait_until_eligible(self, candidate: Node) -> None:
        """Waits until the leader considers a pgherd member a valid target for a switchover."""

        def eligible() -> bool:
            leader = self.leader()
            assert leader, "the cluster has no leader"
            members = leader.rest.get("/explain?if=leader-lost", timeout=5).expect(200).json()["members"]
            return any(member["name"] == candidate.name and member["could_lead"] for member in members)

        wait_until(f"{candidate} is eligible for promotion", eligible)

    def cli_command(self, node: Node) -> Sequence[Argument]:
        return node.product.cli

    def cli(
        self, *arguments: Argument, command: Sequence[Argument] = (), stdin: str = "", timeout: float = 150, node: Node | None = None
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command-line client once with the configuration file of `node` or the first node.

        The default `command` is the client of that node's product.
        """
        node = node or self.nodes[0]
        full_command = unprivileged([*(command or self.cli_command(node)), "-c", node.config_file, *arguments])
        environment = {**os.environ, "PGPASSWORD": PASSWORD}
        result = subprocess.run(full_command, check=False, capture_output=True, text=True, input=stdin, timeout=timeout, env=environment, cwd=self.home)
        if result.returncode != 0:
            # The exception of `check_returncode` omits the output.
            print(*arguments, f"exited with {result.returncode}:\n{result.stdout}{result.stderr}")
        return result
