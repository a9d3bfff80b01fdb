"""A cluster with the configuration that `pgherd init` generates, and its equivalent for Patroni. Requires root."""

import pwd
import subprocess
from collections.abc import Sequence
from pathlib import Path

import yaml

from harness.config import PASSWORD, Config
from harness.etcd import Etcd
from harness.host import Host
from harness.managed_store import ManagedNetworkCluster
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.products import Product, postgres_bin_dir, witness_of

# The members share one machine. This gives each the default `shared_buffers`.
MEMORY = "512MB"
PATRONI_DEFAULTS: Config = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "postgresql": {"use_pg_rewind": True}}
PATRONI_MIN_TTL = 20


def managed_products(pgherd: Product, databases: int) -> list[Product]:
    """Two databases need a witness for the quorum of the managed store."""
    return [pgherd] * databases + ([witness_of(pgherd)] if databases == 2 else [])


def layout_options(databases: Sequence[Node], witness: Host | None, options: Sequence[str]) -> list[str]:
    """Two databases continue without a standby, unless `options` has another choice."""
    members = ",".join(f"{node.name}={node.address}" for node in databases)
    needs_choice = len(databases) == 2 and not {"--async", "--without-standby"} & set(options)
    return [
        "--members", members,
        *(["--witness", f"n{len(databases) + 1}={witness.address}"] if witness else []),
        *(["--without-standby", "continue"] if needs_choice else []),
        *options,
    ]


def run_init(pgherd: Product, node: Node, options: Sequence[str], token: str = "") -> tuple[Config, str]:
    """Returns the configuration, with its paths moved to the node's directory, and the join token."""
    file = node.home / "generated.yml"
    command = node.host.command([*pgherd.cli, "init", file, "--name", node.name, "--bin-dir", postgres_bin_dir(), *options])
    result = subprocess.run(command, check=False, capture_output=True, text=True, input=token, timeout=60)
    assert result.returncode == 0, f"pgherd init failed on {node.name}: {result.stderr}"
    config = yaml.safe_load(file.read_text().replace(pwd.getpwnam("postgres").pw_dir, str(node.home)))
    # Version 1.0 has the rules in every file.
    for section in (config, config.get("bootstrap", {}).get("dcs", {})):
        section.get("postgresql", {}).get("pg_hba", []).insert(0, "local all all trust")
    return config, result.stdout


class InitCluster(ManagedNetworkCluster):
    """Only paths, the harness's access to PostgreSQL and the watchdog differ from the generated files."""

    def __init__(self, home: Path, pgherd: Product, databases: int, network: Network, options: Sequence[str] = (), sites: Sequence[str] = ()) -> None:
        """`sites` has the site of each machine, or is empty."""
        super().__init__(home, managed_products(pgherd, databases), {}, network)
        first, *others = self.machines
        layout = layout_options(self.nodes, self.witnesses[0].host if self.witnesses else None, options)
        site = {node: ["--site", sites[index]] if sites else [] for index, node in enumerate(self.machines)}
        config, token = run_init(pgherd, first, ["--scope", self.scope, "--memory", MEMORY, *layout, *site[first]])
        self.dynamic = config["bootstrap"]["dcs"]
        self._generated = {first: config} | {node: run_init(pgherd, node, ["--join", *site[node]], token)[0] for node in others}

    def node_config(self, node: Node) -> Config:
        config = self._generated[node]
        if node in self.witnesses:
            return config | {"store": config["store"] | {"data_dir": node.store_dir}}
        section = config["postgresql"]
        authentication = section["authentication"]
        overrides = {
            "data_dir": node.data_dir,
            "parameters": section.get("parameters", {}) | {"unix_socket_directories": node.home},
            "authentication": authentication | {"superuser": authentication["superuser"] | {"password": PASSWORD}},
        }
        # A frozen agent must not reset the machine that runs the tests.
        return config | {"postgresql": section | overrides, "watchdog": {"mode": "off"}}


class PatroniInitCluster(NetworkCluster):
    """Patroni's equivalent of a generated cluster: etcd on the same machines, and the same modes."""

    def __init__(
        self, home: Path, patroni: Product, pgherd: Product, databases: int, network: Network, options: Sequence[str] = (), dynamic: Config = PATRONI_DEFAULTS
    ) -> None:
        """The output of `pgherd init` takes precedence over `dynamic`, except for the section `postgresql`."""
        super().__init__(home, [patroni] * databases, dynamic, network, etcd_members=0)
        witness = self.add_host("n3", 3) if databases == 2 else None
        self.etcd = Etcd(home, [node.host for node in self.nodes] + ([witness] if witness else []))
        generated, _ = run_init(pgherd, self.nodes[0], layout_options(self.nodes, witness, options))
        self.dynamic = dynamic | generated["bootstrap"]["dcs"] | {"postgresql": dynamic["postgresql"]}
        self.dynamic["ttl"] = max(self.dynamic["ttl"], PATRONI_MIN_TTL)
