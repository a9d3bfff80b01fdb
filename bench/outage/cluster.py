"""Nodes, their DCS and a client host in network namespaces."""

import contextlib
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path

from bench.outage.setups import DYNAMIC, PRODUCTION, Setup
from harness.clients import create_ledger
from harness.config import PASSWORD, Config
from harness.disks import Disk
from harness.host import Host
from harness.network import SUBNET, Network
from harness.network_cluster import NetworkCluster, VirtualIpNode
from harness.node import Node
from harness.paths import make_scratch_dir, save_logs
from harness.poolers import HAPROXY_PORT, PGBOUNCER_CONSOLE, running_haproxy, start_pgbouncer
from harness.processes import Process, chown_to_postgres
from harness.products import PGHERD, Product
from harness.sites import SiteNetwork
from harness.wait import wait_until
from harness.workload import Workload, configure_for_workload

CLIENT_HOST, CLIENT_NUMBER = "client", 50
VIRTUAL_IP = f"{SUBNET}.200"
# Not a superuser, so that it is treated like any application.
APPLICATION_USER = "app"
DISK_BYTES = 2 << 30
RECOVERY_TIMEOUT_S = 180


class OutageCluster(NetworkCluster):
    """HAProxy runs on the client host."""

    # Set by running_cluster().
    client_host: Host
    disks: dict[Node, Disk]

    @property
    def product(self) -> str:
        return self.nodes[0].product.name

    def wait_for_lease_age(self, age: float) -> None:
        """Failover time depends on the age of the lease, given here as a fraction of `loop_wait`."""
        config = DYNAMIC | self.json_key("config")
        # etcd rounds down, so it never reports the whole ttl.
        remaining = config["ttl"] - max(1, round(age * config["loop_wait"]))
        wait_until(f"{remaining} s remain of the lease", lambda: self.etcd.lease_remaining(self.key_path("leader")) == remaining, 60)

    def wait_recovered(self) -> Node:
        """Waits for a healthy cluster, with a synchronous standby if one is configured.

        Like systemd, it restarts agents and poolers that have exited.
        """

        def recovered() -> Node:
            self.start()
            assert self.etcd.serves(), "an etcd member is unavailable"
            assert self.synchronous_standbys() or not self.dynamic.get("synchronous_mode"), "there is no synchronous standby"
            if self.dynamic.get("synchronous_mode") == "quorum":
                assert len(self.synchronous_standbys()) == len(self.nodes) - 1, "a standby is not in the quorum"
            return self.assert_healthy()

        return wait_until(f"recovery of the {self.product} cluster", recovered, RECOVERY_TIMEOUT_S)

    def stop(self) -> None:
        # A second Ctrl-C must not leave servers running.
        handler = signal.signal(signal.SIGINT, signal.SIG_IGN)
        try:
            for disk in self.disks.values():
                disk.thaw()
            super().stop()
        finally:
            signal.signal(signal.SIGINT, handler)


class PooledCluster(OutageCluster):
    """Three nodes with PgBouncer and a virtual IP address, and three etcd hosts."""

    node_type = VirtualIpNode

    def __init__(self, home: Path, product: Product, setup: Setup, network: Network) -> None:
        super().__init__(home, [product] * 3, setup.dynamic, network, etcd_members=3)
        self._pgbouncers: dict[Node, Process] = {}
        # Patroni cannot redirect PgBouncer.
        through_haproxy = f"[databases]\npostgres = host={SUBNET}.{CLIENT_NUMBER} port={HAPROXY_PORT}\n"
        for node in self.nodes:
            (node.home / "databases.ini").write_text("" if self.product == PGHERD else through_haproxy)
            chown_to_postgres(node.home / "databases.ini")

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        # The setup or PostgreSQL's default applies.
        del config["postgresql"]["parameters"]["shared_buffers"]
        if self.product == PGHERD:
            config["pgbouncer"] = {"poolers": [PGBOUNCER_CONSOLE], "databases": {"postgres": "postgres"}, "databases_file": node.home / "databases.ini"}
            config["virtual_ip"] = {"address": f"{VIRTUAL_IP}/24", "interface": "eth0"}
            config["postgresql"]["listen"] = f"*:{node.port}"
        return config

    def start(self) -> None:
        for node in self.nodes:
            if node not in self._pgbouncers or self._pgbouncers[node].poll() is not None:
                self._pgbouncers[node] = start_pgbouncer(node, {APPLICATION_USER: PASSWORD})
        super().start()


@contextlib.contextmanager
def running_cluster(create: Callable[[Path, Network], OutageCluster], setup: Setup, logs: Path) -> Iterator[OutageCluster]:
    """Yields a new cluster. Afterwards, only its logs remain."""
    home = make_scratch_dir("outage")
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, home)
        placement = {f"n{number}": site for number, site in enumerate(setup.sites, 1)} | {CLIENT_HOST: "clients"}
        cluster = create(home, stack.enter_context(SiteNetwork(placement) if setup.sites else Network()))
        if setup.has_workload:
            configure_for_workload(cluster)
        cluster.client_host, cluster.disks = cluster.add_host(CLIENT_HOST, CLIENT_NUMBER), {}
        # No disk fails at production size, and a loop device would cache every page twice.
        for node in [] if setup is PRODUCTION else cluster.machines:
            disk = cluster.disks[node] = stack.enter_context(Disk(node.home / "disk", DISK_BYTES))
            node.data_dir = disk.path / "data"
        # PostgreSQL's logs are on those disks.
        stack.callback(save_logs, home, logs)
        stack.enter_context(cluster)
        stack.enter_context(running_haproxy(home, cluster.client_host, cluster.nodes))
        primary = cluster.wait_recovered()
        create_ledger(primary.conninfo())
        primary.query(f"CREATE USER {APPLICATION_USER} PASSWORD '{PASSWORD}' IN ROLE pg_read_all_stats; GRANT INSERT ON ledger TO {APPLICATION_USER}")
        if setup.has_workload:
            stack.enter_context(Workload(cluster))
        yield cluster
