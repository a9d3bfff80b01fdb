"""Links and hosts that fail only in part, for pgherd and for Patroni. Requires root and nftables.

Large packets vanish on the primary's link. The result is a `harness.impact.Impact`, with
`write_gap_s` and `lost_commits`. The cluster is any that `harness.impact.measure` accepts:

    with Network() as network, running(InitCluster(home, pgherd, 3, network), {}) as cluster:
        impact = measure(cluster, LARGE_PACKET_LOSS)

The first host of a standby cluster's source hangs. The result is a `ReplicationGap`:

    with standby_sites(home, product) as sites:
        gap = hang_first_source_host(sites)
"""

import contextlib
import subprocess
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psycopg

from harness.clients import Target, Writer, create_ledger, missing_rows, query, query_value
from harness.cluster import Cluster
from harness.config import Config
from harness.disturbances import DEFAULT_TTL, Disturbance, Machines
from harness.network import Network, entered
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.processes import frozen
from harness.products import Product
from harness.wait import WaitTimeout, wait_until

PACKET_BYTES_MAX = 1400
# A scenario gives up after this long, and reports the time until then.
GIVE_UP_S = 150

_LARGE_COMMIT = f"SELECT pg_logical_emit_message(true, '', repeat('x', {4 * PACKET_BYTES_MAX}))"
_SOURCE_DYNAMIC: Config = {"ttl": 30, "loop_wait": 10, "retry_timeout": 10, "postgresql": {"use_pg_rewind": True}}


@contextlib.contextmanager
def large_packets_dropped(network: Network, host: str) -> Iterator[None]:
    """An MTU black hole between a host and the other hosts. The test process is not affected."""

    def nft(name: str, script: str) -> None:
        subprocess.run(network.command(name, ["nft", script]), check=True)

    others = ", ".join(address for name, address in network.addresses.items() if name != host)
    with contextlib.ExitStack() as repairs:
        # The receiver drops them, because a sender would notice.
        for receiver in network.addresses:
            senders = others if receiver == host else network.addresses[host]
            rule = f"iifname eth0 ip saddr {{ {senders} }} meta length > {PACKET_BYTES_MAX} drop"
            nft(receiver, f"table inet mtu {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}")
            repairs.callback(nft, receiver, "delete table inet mtu")
        yield


def _commits_large_record(target: Target) -> bool:
    with entered(target.namespace):
        return bool(query(target.conninfo, _LARGE_COMMIT, timeout=1))


def _drop_large_packets(machines: Machines) -> None:
    """The fault outlasts the first commit by `ttl`, which exposes a cluster that blocks again."""
    targets = machines.cluster.local_targets()

    def any_member_commits() -> bool:
        for target in targets:
            with contextlib.suppress(psycopg.Error):
                return _commits_large_record(target)
        return False

    with large_packets_dropped(machines.network, machines.primary), contextlib.suppress(WaitTimeout):
        wait_until("a commit of a large WAL record", any_member_commits, GIVE_UP_S, interval=2)
        time.sleep(DEFAULT_TTL)


LARGE_PACKET_LOSS = Disturbance("large_packet_loss", f"packets above {PACKET_BYTES_MAX:,} bytes vanish on the primary's link", _drop_large_packets)


class StandbySite(Cluster):
    """A standby cluster of one member, with its own etcd."""

    def __init__(self, home: Path, product: Product, source: NetworkCluster, hosts: list[Node]) -> None:
        dynamic = _SOURCE_DYNAMIC | {"standby_cluster": {"host": ",".join(node.address for node in hosts), "port": 5432}}
        super().__init__(home, [product], dynamic, hosts=[source.add_host("far1", 11)], etcd_hosts=[source.add_host("far-etcd", 111)])
        self.nodes[0].name = "far1"


@dataclass(frozen=True)
class StandbySites:
    source: NetworkCluster
    primary: Node
    # The first entry of `standby_cluster.host`. It is a replica, so its failure causes no failover.
    first_host: Node
    standby_leader: Node

    def wait_for_replication(self) -> float:
        """Returns the seconds until the standby leader has replayed the primary's current WAL."""
        start = time.monotonic()
        position = query_value(self.primary.conninfo(), f"{_LARGE_COMMIT}::text")
        with contextlib.suppress(WaitTimeout):
            replayed = "SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn"
            wait_until("replication", lambda: query_value(self.standby_leader.conninfo(), replayed, position), GIVE_UP_S, interval=0.25)
        return round(time.monotonic() - start, 1)

    def streams_from(self) -> str | None:
        host: str | None = query_value(self.standby_leader.conninfo(), "SELECT sender_host FROM pg_stat_wal_receiver WHERE status = 'streaming'")
        return host


@dataclass(frozen=True)
class ReplicationGap:
    # How long the standby cluster received no WAL; at least `GIVE_UP_S` if it never resumed.
    seconds: float
    # Commits that the source acknowledged, and that the standby cluster lacks at the end.
    missing_rows: int


@contextlib.contextmanager
def standby_sites(home: Path, product: Product) -> Iterator[StandbySites]:
    """An asynchronous cluster of three members, and a standby cluster that streams from its first host."""
    with Network() as network, NetworkCluster(home, [product] * 3, _SOURCE_DYNAMIC, network) as source:
        source.start()
        primary = source.wait_healthy()
        create_ledger(primary.conninfo())
        first, last = source.others(primary)
        with StandbySite(home / "far", product, source, [first, primary, last]) as site:
            site.start()
            sites = StandbySites(source, primary, first, site.nodes[0])
            wait_until("a standby leader", lambda: sites.standby_leader.rest.healthy("/standby-leader"), 180)
            wait_until(f"the standby leader streams from {first}", lambda: sites.streams_from() == first.address)
            yield sites


def hang_first_source_host(sites: StandbySites) -> ReplicationGap:
    """Freezes every process of the first host during writes. Its kernel still accepts connections."""
    with Writer(Target(sites.primary.name, sites.primary.conninfo())) as writer:
        sites.wait_for_replication()
        with frozen(sites.first_host.pids):
            seconds = sites.wait_for_replication()
            writer.stop()
            if seconds < GIVE_UP_S:
                sites.wait_for_replication()
            return ReplicationGap(seconds, len(missing_rows(sites.standby_leader.conninfo(), writer.acks)))
