"""Restarts agents and DCS servers that exit, as systemd does."""

import collections
import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Self

from harness.cluster import Cluster
from harness.etcd import EtcdMember
from harness.kubernetes import ApiServer, PodCluster
from harness.managed_store import ManagedMember
from harness.node import Node

RESTART_DELAY = 1

DcsServer = EtcdMember | ApiServer
Service = Node | DcsServer


def dcs_servers(cluster: Cluster) -> list[DcsServer]:
    return [*cluster.etcd.members, *([cluster.server] if isinstance(cluster, PodCluster) else [])]


class Supervisor:
    def __init__(self, cluster: Cluster, log: Callable[[str], None]) -> None:
        self._services: list[Service] = [*cluster.machines, *(member for member in dcs_servers(cluster) if not isinstance(member, ManagedMember))]
        self._log = log
        self._holds: collections.Counter[Service] = collections.Counter()
        self._lock = threading.Lock()
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        self._thread.join()

    @contextlib.contextmanager
    def suspended(self, service: Service) -> Iterator[None]:
        """Does not restart a service before the end of the block."""
        with self._lock:
            self._holds[service] += 1
        yield
        with self._lock:
            self._holds[service] -= 1
            if self._needs_restart(service):
                service.start()

    def _needs_restart(self, service: Service) -> bool:
        return not self._holds[service] and not service.running

    def _run(self) -> None:
        while not self._stopping.wait(RESTART_DELAY):
            with self._lock:
                for service in filter(self._needs_restart, self._services):
                    process = service.agent if isinstance(service, Node) else service.process
                    self._log(f"{service.name} exited with code {process.returncode}; restarting it")
                    service.start()
