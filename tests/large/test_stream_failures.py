"""A standby that cannot stream from a healthy upstream recovers without an operator."""

import shutil
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import query, query_value
from harness.config import Config
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.products import Product, postgres_bin_dir
from harness.wait import wait_until

MAX_DETOUR_S = 60
MAX_RECONNECT_S = 30
# The agent checks for replaced binaries every 15 s.
MAX_REPLACED_S = 45

# The server exports this symbol to libpqwalreceiver.so. Both names have the same GNU hash, so the ELF files stay valid.
OLD_SYMBOL, NEW_SYMBOL = b"\0WalReceiverFunctions\0", b"\0WalReceiverFunctiooR\0"


class StandbyCluster(NetworkCluster):
    """The first node is the primary, and the last one is the standby under test."""

    standby_section: Config = {}

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        if node is self.nodes[-1]:
            config["postgresql"] |= self.standby_section
        return config

    def bootstrap(self, **standby_section: object) -> list[Node]:
        primary, standby = self.nodes[0], self.nodes[-1]
        self.standby_section = standby_section
        standby.write_config()
        primary.start()
        wait_until(f"{primary} is the primary", lambda: primary.rest.healthy("/primary"))
        self.start()
        wait_until("the standbys stream", lambda: all(node.rest.healthy("/replica?replication_state=streaming") for node in self.others(primary)))
        return self.nodes


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[StandbyCluster]:
    with Network() as network, StandbyCluster(scratch_dir, [pgherd] * 3, {}, network) as cluster:
        yield cluster


def disconnect(primary: Node, standby: Node) -> None:
    terminate = "SELECT pg_terminate_backend(pid, 3000) FROM pg_stat_replication WHERE application_name = $1"
    assert query_value(primary.conninfo(), terminate, standby.name)


def assert_streams_within(seconds: float, primary: Node, standby: Node) -> None:
    start = time.monotonic()
    query(primary.conninfo(), "CREATE TABLE marker ()")
    wait_until(f"{standby} streams from {primary}", lambda: standby.name in primary.streaming_standbys() and standby.query("TABLE marker") == [], seconds, 0.5)
    print(f"\n{standby} streams after {time.monotonic() - start:.1f} s")


def start_count(standby: Node) -> int:
    """Includes the restarts after a crash."""
    return standby.postgres_log.read_bytes().count(b"entering standby mode")


def test_cascading_replica_bypasses_an_unreachable_source(cluster: StandbyCluster) -> None:
    cluster.nodes[2].tags = {"replicatefrom": cluster.nodes[1].name}
    primary, source, replica = cluster.bootstrap()
    wait_until("the cascade", lambda: primary.streaming_standbys() == {source.name} and source.streaming_standbys() == {replica.name})
    with cluster.network.partitioned([replica.name], [source.name]):
        assert_streams_within(MAX_DETOUR_S, primary, replica)
        assert primary.streaming_standbys() == {source.name, replica.name}


@pytest.mark.parametrize("event", ["disconnected", "restarted"])
def test_hung_restore_command_does_not_prevent_streaming(cluster: StandbyCluster, event: str) -> None:
    flag, witness = (cluster.nodes[-1].home / name for name in ("hang", "has-hung"))
    primary, _, standby = cluster.bootstrap(recovery_conf={"restore_command": f"test -e {flag} && touch {witness} && sleep 1000; false"})
    expected_starts = start_count(standby) + (event == "restarted")
    flag.touch()
    if event == "restarted":
        assert standby.terminate() == 0
        standby.start()
    else:
        disconnect(primary, standby)
    wait_until("restore_command hangs", witness.exists)
    assert_streams_within(MAX_RECONNECT_S, primary, standby)
    assert start_count(standby) == expected_starts


def test_standby_with_replaced_binaries_is_restarted_once(cluster: StandbyCluster) -> None:
    # PostgreSQL finds its libraries and shared files relative to its executable.
    system = postgres_bin_dir().parent
    private = shutil.copytree(system, cluster.home / system.relative_to("/"), ignore=shutil.ignore_patterns("bitcode"))
    (cluster.home / "usr/share").symlink_to("/usr/share")
    primary, _, standby = cluster.bootstrap(bin_dir=private / "bin")
    starts = start_count(standby)
    # As in a minor upgrade, the new library needs a symbol that only the new server has.
    for file in (private / "bin/postgres", private / "lib/libpqwalreceiver.so"):
        new = shutil.copy(file, file.with_suffix(".new"))
        new.write_bytes(file.read_bytes().replace(OLD_SYMBOL, NEW_SYMBOL))
        new.replace(file)
    disconnect(primary, standby)
    wait_until("the WAL receiver fails", lambda: b"libpqwalreceiver.so: undefined symbol" in standby.postgres_log.read_bytes())
    assert_streams_within(MAX_REPLACED_S, primary, standby)
    wait_until("no restart is due", lambda: all(it["id"] != "restart_postgres" for it in standby.rest.get("/patroni").json()["pgherd"]["conditions"]))
    assert start_count(standby) == starts + 1
