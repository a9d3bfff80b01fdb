"""The faults and commands that a schedule names. A fault lasts for the duration of its block."""

import contextlib
import signal
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager
from dataclasses import dataclass

from harness.disks import Disk, MemoryDisk
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.processes import freeze_all, signal_all

from .supervisor import DcsServer, Supervisor


@dataclass
class Faults:
    cluster: NetworkCluster
    supervisor: Supervisor
    disks: Mapping[Node, Disk | MemoryDisk]
    # A primary that is frozen for longer is reset. None: the nodes have no watchdog.
    watchdog_timeout: float | None
    log: Callable[[str], None]

    @contextlib.contextmanager
    def agent_killed(self, node: Node) -> Iterator[None]:
        with self.supervisor.suspended(node):
            node.kill_agent()
            yield

    @contextlib.contextmanager
    def agent_frozen(self, node: Node) -> Iterator[None]:
        agent = node.agent
        agent.send_signal(signal.SIGSTOP)
        yield
        agent.send_signal(signal.SIGCONT)

    @contextlib.contextmanager
    def postgres_killed(self, node: Node) -> Iterator[None]:
        """Kills the postmaster, if there is one. Its backends survive it for a moment."""
        with contextlib.suppress(OSError, ValueError, IndexError):
            # The pid file may be stale.
            signal_all({node.postmaster_pid()} & node.postgres_pids(), signal.SIGKILL)
        yield

    @contextlib.contextmanager
    def postgres_frozen(self, node: Node) -> Iterator[None]:
        freeze_all(node.postgres_pids)
        yield
        signal_all(node.postgres_pids(), signal.SIGCONT)

    @contextlib.contextmanager
    def node_killed(self, node: Node) -> Iterator[None]:
        with self.supervisor.suspended(node):
            node.kill()
            yield

    @contextlib.contextmanager
    def node_frozen(self, node: Node) -> Iterator[None]:
        is_primary, start = node in self.cluster.nodes and not (node.data_dir / "standby.signal").exists(), time.monotonic()
        node.freeze()
        yield
        if is_primary and self.watchdog_timeout and time.monotonic() - start > self.watchdog_timeout:
            self.log(f"the watchdog has reset {node.name}")
            with self.supervisor.suspended(node):
                node.kill()
        else:
            node.thaw()

    @contextlib.contextmanager
    def disk_full(self, node: Node) -> Iterator[None]:
        self.disks[node].fill()
        yield
        self.disks[node].free()

    def node_isolated(self, node: Node) -> AbstractContextManager[None]:
        return self.cluster.network.isolated(node.name)

    def traffic_to_etcd_dropped(self, node: Node) -> AbstractContextManager[None]:
        return self.cluster.network.blocked([node.name], self.cluster.dcs_hosts)

    def traffic_from_etcd_dropped(self, node: Node) -> AbstractContextManager[None]:
        return self.cluster.network.blocked(self.cluster.dcs_hosts, [node.name])

    def node_partitioned_from_etcd(self, node: Node) -> AbstractContextManager[None]:
        return self.cluster.network.partitioned([node.name], self.cluster.dcs_hosts)

    def traffic_between_nodes_dropped(self, sender: Node, receiver: Node) -> AbstractContextManager[None]:
        return self.cluster.network.blocked([sender.name], [receiver.name])

    def nodes_partitioned(self, one: Node, other: Node) -> AbstractContextManager[None]:
        return self.cluster.network.partitioned([one.name], [other.name])

    @contextlib.contextmanager
    def etcd_killed(self, member: DcsServer) -> Iterator[None]:
        with self.supervisor.suspended(member):
            member.kill()
            yield

    @contextlib.contextmanager
    def etcd_frozen(self, member: DcsServer) -> Iterator[None]:
        member.freeze()
        yield
        member.thaw()

    def etcd_isolated(self, member: DcsServer) -> AbstractContextManager[None]:
        return self.cluster.network.isolated(member.name)

    # The remaining methods return the arguments of a pgherd command.

    def switchover(self) -> list[str]:
        return ["switchover", "--force"]

    def switchover_to(self, node: Node) -> list[str]:
        return ["switchover", "--candidate", node.name, "--force"]

    def restart(self, node: Node) -> list[str]:
        return ["restart", self.cluster.scope, node.name, "--force"]

    def restart_all(self) -> list[str]:
        return ["restart", self.cluster.scope, "--force"]
