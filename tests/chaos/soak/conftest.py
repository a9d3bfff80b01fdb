"""The cluster of the soak test."""

import contextlib
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from chaos.checker import Checker
from chaos.clusters import LocalCliCluster
from chaos.history import History, wall_clock
from chaos.managed_faults import ManagedStoreFaults
from chaos.plan import Layout
from chaos.runner import Run
from chaos.supervisor import Supervisor
from harness.clients import create_ledger
from harness.network import Network
from harness.processes import chown_to_postgres
from harness.products import Product
from harness.wait import wait_until
from harness.workload import Workload, configure_for_workload

from .criteria import HISTORY_ROWS

START_TIMEOUT = 300
LAYOUT = Layout("managed")
BACKUP_SCHEDULE = {"full": "*/10 * * * *", "incremental": "*/3 * * * *"}
# About ten commits per second.
CLIENT_SLOWDOWN = 10


class SoakCluster(LocalCliCluster):
    def __init__(self, home: Path, pgherd: Product, network: Network) -> None:
        repository = home / "repository"
        repository.mkdir()
        chown_to_postgres(repository)
        super().__init__(home, pgherd, LAYOUT.database_count, network, ["--backup", str(repository)])
        self.dynamic |= {"backup": BACKUP_SCHEDULE, "max_timelines_history": HISTORY_ROWS}
        configure_for_workload(self)
        for node in self.nodes:
            node.rest = self.rest_with_credentials(node)
            # The systemd unit sets these variables.
            node.environment |= {"MALLOC_ARENA_MAX": "1", "PG_MALLOC_ARENA_MAX": "0"}


@pytest.fixture
def run(scratch_dir: Path, pgherd: Product) -> Iterator[Run]:
    with contextlib.ExitStack() as stack:
        timeline = stack.enter_context((scratch_dir / "timeline.log").open("w", buffering=1))
        history = History(stack.enter_context((scratch_dir / "acknowledged.log").open("w")))

        def log(text: str) -> None:
            timeline.write(f"{wall_clock(time.monotonic())} {text}\n")

        cluster = stack.enter_context(SoakCluster(scratch_dir, pgherd, stack.enter_context(Network())))
        cluster.start()
        create_ledger(cluster.wait_healthy(START_TIMEOUT).conninfo())
        workload = stack.enter_context(Workload(cluster))
        targets = cluster.local_targets(tcp_user_timeout=0)
        checker = stack.enter_context(Checker(targets, history, synchronous=True, slowdown=CLIENT_SLOWDOWN))
        wait_until("the first writes are replicated", lambda: checker.assert_recovered(0) or True, START_TIMEOUT, 0.5)
        wait_until("the status is OK", lambda: cluster.cli("status").returncode == 0, START_TIMEOUT, 1)
        # The supervisor is not started, because restarting an agent would hide its leaks.
        faults = ManagedStoreFaults(cluster, Supervisor(cluster, log), disks={}, watchdog_timeout=None, log=log)
        yield Run(cluster, LAYOUT, faults, checker, workload, log)
