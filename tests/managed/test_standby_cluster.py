"""A lost site returns as a standby cluster, as docs/operate/standby-clusters.md describes."""

import json
import os
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.cluster import Cluster
from harness.config import Config
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.node import Node
from harness.processes import unprivileged
from harness.products import Product, witness_of
from harness.wait import wait_until

# PostgreSQL logs this line before it accepts the first write, after a start or a promotion.
WRITABLE = "database system is ready to accept connections"
PROMOTED = "selected new timeline ID"


class MainSite(InitCluster):
    """Two databases and a witness. The first database has its own `store.data_dir`."""

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        if node is self.nodes[0]:
            config["store"] = config["store"] | {"data_dir": node.home / "store-disk"}
        return config


class RecoverySite(Cluster):
    """A standby cluster of one member, with its own etcd."""

    def __init__(self, home: Path, pgherd: Product, source: MainSite) -> None:
        self.source = source
        dynamic = {"standby_cluster": {"host": ",".join(node.address for node in source.nodes), "port": 5432}}
        super().__init__(home, [pgherd], dynamic, hosts=[source.add_host("far1", 11)], etcd_hosts=[source.add_host("etcd1", 101)])
        self.nodes[0].name = "far1"

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        # As with `pgherd init`, both sites have the same roles and the same CA.
        source = self.source.node_config(self.source.nodes[0])["postgresql"]
        config["postgresql"] |= {key: source[key] for key in ("authentication", "tls")}
        return config


def run(node: Node, *arguments: str) -> str:
    command = node.host.command(unprivileged([*node.product.cli, "-c", node.config_file, *arguments]))
    result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=150, cwd=node.home)
    assert result.returncode == 0, result.stdout + result.stderr
    return result.stdout


def start_as_witness(node: Node) -> None:
    config = json.loads(node.config_file.read_text())
    config["store"]["data_dir"] = str(node.store_dir)
    node.config_file.write_text(json.dumps(config))
    node.product = witness_of(node.product)
    node.start()


def server_log(node: Node) -> str:
    return (node.store_dir.parent / "postgres.log").read_text()


def rows(node: Node) -> list[str]:
    return [value for (value,) in node.query("TABLE written ORDER BY 1")]


@pytest.fixture
def sites(scratch_dir: Path, pgherd: Product) -> Iterator[tuple[MainSite, Node]]:
    with Network() as network, MainSite(scratch_dir, pgherd, 2, network) as main:
        main.start()
        main.wait_healthy()
        with RecoverySite(scratch_dir / "far", pgherd, main) as recovery:
            recovery.start()
            yield main, recovery.nodes[0]


def test_a_lost_site_returns_without_becoming_writable(sites: tuple[MainSite, Node], pgherd: Product) -> None:
    main, far = sites
    primary, (witness,) = main.wait_healthy(), main.witnesses
    store_id = main.wait_store_healthy()["id"]
    primary.query("CREATE TABLE written AS SELECT 'before' AS value")
    wait_until("the recovery site replicates", lambda: rows(far) == ["before"] and far.rest.healthy("/standby-leader"))

    with main.network.isolated("far1"):
        primary.query("INSERT INTO written VALUES ('lost')")
        for node in main.nodes:
            wait_until(f"{node} has the unreplicated commit", lambda: "lost" in rows(node))
        for machine in main.machines:
            machine.freeze()
        for machine in main.machines:
            machine.kill()
        # The kernels of the lost machines would otherwise deliver that commit later.
        for (receiver,) in far.query("SELECT pid FROM pg_stat_wal_receiver", host=str(far.home)):
            os.kill(receiver, signal.SIGTERM)
            wait_until("the WAL receiver exits", lambda: not Path(f"/proc/{receiver}").exists())
    run(far, "promote-cluster", "--primary-is-down", "--force")
    far.query("INSERT INTO written VALUES ('promoted')")
    logs = {node: server_log(node) for node in main.nodes}
    assert WRITABLE in logs[primary] and PROMOTED in server_log(far)

    witness.start()
    for node in main.nodes:
        start_as_witness(node)
    assert main.wait_store_healthy()["id"] == store_id
    run(primary, "store", "status")
    run(primary, "edit-config", "-s", f"standby_cluster.host={far.address}", "-s", "standby_cluster.port=5432", "--force")
    assert "standby_cluster" in run(primary, "show-config")
    assert {node: server_log(node) for node in main.nodes} == logs

    # The former primary is first, because the store may still have its leader lock.
    for node in (primary, *main.others(primary)):
        assert node.terminate() == 0
        node.product = pgherd
        node.write_config()
        node.start()

    far.query("INSERT INTO written VALUES ('returned')")
    for node in main.nodes:
        wait_until(f"{node} follows the recovery site", lambda: rows(node) == ["before", "promoted", "returned"], 180)
    wait_until("a standby leader", lambda: any(node.rest.healthy("/standby-leader") for node in main.nodes))
    assert main.wait_store_healthy()["id"] == store_id
    assert (main.nodes[0].home / "store-disk/pgherd-etcd").is_dir()
    # A standby leader records the timeline of its source. No higher one may be reserved.
    timeline = int(far.scalar("SELECT pg_walfile_name(pg_current_wal_lsn())")[:8], 16)
    wait_until("the recovery site's timeline is recorded", lambda: main.key("timeline") == str(timeline))
    for node in main.nodes:
        log = server_log(node)
        assert log.startswith(logs[node])
        assert [line for line in log.removeprefix(logs[node]).splitlines() if WRITABLE in line or PROMOTED in line] == []
