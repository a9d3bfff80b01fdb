"""A cluster on the managed store whose machines can each have a different configuration."""

import contextlib
import dataclasses
import json
import signal
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

from harness.config import Config
from harness.etcd import Etcd
from harness.managed_store import CLIENT_PORT, ManagedMember, ManagedNetworkCluster
from harness.network import Network, ip
from harness.network_cluster import NetworkNode
from harness.processes import Argument, unprivileged
from harness.products import Product
from harness.wait import wait_until

TTL = 8
DYNAMIC = {
    "ttl": TTL,
    "loop_wait": 2,
    "retry_timeout": 2,
    "synchronous_mode": "on",
    "postgresql": {"use_pg_rewind": True, "parameters": {"wal_keep_size": "128MB"}},
}


class Machine(NetworkNode):
    """`name` identifies the host, and stays the same when `member_name` changes."""

    cluster: "StoreCluster"

    def __init__(self, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.member_name, self.scope = self.name, self.cluster.scope
        # These keys take precedence in the sections of the same names.
        self.store: Config = {"port": CLIENT_PORT}
        self.postgresql: Config = {}

    def start(self) -> None:
        self.write_config()
        super().start()

    def reload(self) -> None:
        self.write_config()
        self.agent.send_signal(signal.SIGHUP)

    def cli(self, *arguments: Argument) -> subprocess.CompletedProcess[str]:
        """Runs pgherd on this host with its configuration file. `stdout` includes standard error."""
        command = self.host.command(unprivileged([*self.product.cli, "-c", self.config_file, *arguments]))
        return subprocess.run(
            command, check=False, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, timeout=150, cwd=self.home
        )

    def run(self, *arguments: Argument) -> str:
        """Like `cli`, for a command that must succeed."""
        result = self.cli(*arguments)
        assert result.returncode == 0, result.stdout
        return result.stdout

    def change_address(self) -> None:
        network = self.cluster.network
        address = f"{network.subnet}.{int(self.address.rpartition('.')[2]) + 50}"
        for action, value in (("del", self.address), ("add", address)):
            ip("-n", network.namespace(self.name), "addr", action, f"{value}/24", "dev", "eth0")
        self.address = self.rest.address = network.addresses[self.name] = address
        self.host = dataclasses.replace(self.host, address=address)

    @property
    def etcd(self) -> ManagedMember:
        member = ManagedMember(self)
        member.rest.port = self.store["port"]
        return member

    @property
    def etcd_dir(self) -> Path:
        return self.store_dir / "pgherd-etcd"

    def etcd_members(self) -> dict[str, Config]:
        """The member list of this machine's etcd, by name."""
        return {member.get("name", member["ID"]): member for member in self.etcd.call("cluster/member/list", {})["members"]}

    def copy_from_snapshot(self, source: Path, destination: Path) -> None:
        """Copies a directory in a crash-consistent state."""
        self.freeze()
        try:
            subprocess.run(["cp", "-a", source, destination], check=True)
        finally:
            self.thaw()

    def copied_key(self, name: str) -> Any:
        """The decoded value of a key in the copy that the agent keeps for a recovery."""
        return json.loads(json.loads((self.store_dir / "keys.json").read_text())["values"].get(name, "{}"))

    def status(self) -> Config:
        return self.rest.get("/store").expect(200).json()

    def voters(self) -> dict[str, str]:
        """The member IDs of the healthy voters, by name."""
        return {member["name"]: member["id"] for member in self.status()["members"] if member["state"] == "voter" and member["healthy"]}

    def problem(self, problem_id: str, *fragments: str) -> str | None:
        """The text of a current problem that contains all fragments."""
        texts = (problem["text"] for problem in self.status()["problems"] if problem["id"] == problem_id)
        return next((text for text in texts if all(fragment in text for fragment in fragments)), None)

    def wait_for_problem(self, problem_id: str, *fragments: str, timeout: float = 30) -> str:
        def reported() -> str:
            text = self.problem(problem_id, *fragments)
            assert text, self.status()["problems"]
            return text

        return wait_until(f"{self} reports {problem_id} with {fragments}", reported, timeout)


class StoreCluster(ManagedNetworkCluster):
    """The first three machines are listed initially. Any others are spares."""

    node_type = Machine
    # If set, the databases use this DCS instead of the managed store.
    external: Etcd | None = None

    def __init__(self, home: Path, products: Sequence[Product], network: Network) -> None:
        super().__init__(home, products, DYNAMIC, network)
        self.set_members(self.machines[:3])

    def set_members(self, machines: Sequence[Machine]) -> None:
        """Changes `store.members`. A machine gets the new list at its next start or reload."""
        self.listed = list(machines)
        self.store["members"] = member_list(machines)

    def node_config(self, node: Machine) -> Config:
        config = super().node_config(node) | {"name": node.member_name, "scope": node.scope}
        config["store"] |= node.store
        config["postgresql"] |= node.postgresql
        if self.external:
            del config["store"]
            config["etcd3"] = {"hosts": self.external.endpoints}
        return config

    def start(self) -> None:
        for machine in self.listed:
            if not machine.running:
                machine.start()

    def stop(self) -> None:
        for machine in self.machines:
            if machine.started:
                machine.kill()

    def assert_store_healthy(self) -> Config:
        """Returns the document of `GET /store` if exactly the listed machines are healthy voters."""
        for machine in self.listed:
            status = machine.status()
            assert status["quorum"] and not status["problems"], f"{machine} reports {status['problems']}"
            assert set(machine.voters()) == {it.member_name for it in self.listed}
            assert machine.etcd.serves(), f"etcd on {machine} does not serve reads"
        return status

    def wait_for_synchronous_standby(self) -> tuple[Machine, Machine]:
        """Returns the primary and the standby once all agents have copied the `sync` key."""
        primary = self.wait_healthy()
        (standby,) = wait_until("a synchronous standby", self.synchronous_standbys)
        self.wait_until_eligible(standby)
        for machine in self.listed:
            wait_until(f"{machine} copies the sync key", lambda: machine.copied_key("sync").get("sync_standby") == standby.name)
        return primary, standby


def member_list(machines: Sequence[Machine]) -> list[str]:
    return [f"{machine.member_name}={machine.address}:{machine.rest.port}" for machine in machines]


@contextlib.contextmanager
def running_cluster(home: Path, products: Sequence[Product]) -> Iterator[StoreCluster]:
    with Network() as network, StoreCluster(home, products, network) as cluster:
        cluster.start()
        cluster.wait_store_healthy()
        yield cluster
