"""The node configuration that all clusters start from. pgherd and Patroni read the same file."""

from typing import TYPE_CHECKING, Any

from harness.products import postgres_bin_dir

if TYPE_CHECKING:
    from harness.node import Node

Config = dict[str, Any]

PASSWORD = "harness"


def base_config(node: "Node", scope: str, dcs: Config, dynamic: Config) -> Config:
    rest, postgres = f"{node.address}:{node.rest.port}", f"{node.address}:{node.port}"
    networks = ["127.0.0.1/32"]
    if node.host.prefix:
        networks.append(f"{node.address.rpartition('.')[0]}.0/24")
    config: Config = {
        "scope": scope,
        "name": node.name,
        "restapi": {"listen": rest, "connect_address": rest},
        **dcs,
        "bootstrap": {"dcs": dynamic, "initdb": [{"encoding": "UTF8"}, "data-checksums"]},
        "postgresql": {
            "listen": postgres,
            "connect_address": postgres,
            "data_dir": str(node.data_dir),
            "bin_dir": str(postgres_bin_dir()),
            "pgpass": str(node.home / "pgpass"),
            "authentication": {
                "superuser": {"username": "postgres", "password": PASSWORD},
                "replication": {"username": "replicator", "password": PASSWORD},
            },
            "parameters": {"unix_socket_directories": str(node.home), "shared_buffers": "16MB"},
            "pg_hba": [
                "local all all trust",
                *(f"host {access} {network} scram-sha-256" for network in networks for access in ("all all", "replication replicator")),
            ],
        },
        # A frozen agent must not reset the machine that runs the tests.
        "watchdog": {"mode": "off"},
    }
    if node.rest.credentials:
        config["restapi"]["authentication"] = dict(zip(("username", "password"), node.rest.credentials, strict=True))
    elif node.host.prefix:
        # The tests send changes from outside the members' network namespaces.
        config["restapi"]["allowlist"] = networks
    if node.tags:
        config["tags"] = node.tags
    return config
