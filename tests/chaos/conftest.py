"""The options of a chaos run, and its cluster."""

import contextlib
import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import create_ledger
from harness.config import Config
from harness.disks import Disk, MemoryDisk
from harness.managed_store import ManagedNetworkCluster
from harness.network import Network
from harness.network_cluster import VirtualIpCluster
from harness.node import Node
from harness.paths import save_logs
from harness.products import Product
from harness.wait import wait_until

from . import plan
from .checker import Checker
from .faults import Faults
from .history import History, wall_clock
from .managed_faults import ManagedStoreFaults
from .runner import Run
from .supervisor import Supervisor

TTL = 8
DISK_BYTES = 1 << 30
START_TIMEOUT = 300
MODES: dict[str, Config] = {
    "asynchronous": {},
    "synchronous": {"synchronous_mode": "on"},
    "strict": {"synchronous_mode": "on", "synchronous_mode_strict": True},
    "quorum": {"synchronous_mode": "quorum"},
}
DYNAMIC = {
    "ttl": TTL,
    "loop_wait": 2,
    "retry_timeout": 2,
    "maximum_lag_on_failover": 1048576,
    "postgresql": {
        "use_pg_rewind": True,
        "use_slots": True,
        # No operator repairs a diverged data directory.
        "remove_data_directory_on_rewind_failure": True,
        "remove_data_directory_on_diverged_timelines": True,
        "parameters": {
            # With small and frequent WAL segments, a full disk has an effect within seconds.
            "archive_timeout": 2,
            "min_wal_size": "2MB",
            "max_wal_size": "64MB",
            "wal_keep_size": "64MB",
            "wal_sender_timeout": "5s",
            # Segments in the data directory do not leak when PostgreSQL is killed.
            "dynamic_shared_memory_type": "mmap",
        },
    },
}


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--minutes", type=float, default=5, help="the duration of the run")
    parser.addoption("--seed", type=int, default=random.randrange(10**6), help="determines the fault schedule")
    parser.addoption("--mode", choices=MODES, default="synchronous", help="the replication mode")
    parser.addoption("--store", choices=("external", "managed"), default="external", help="whether the agents run etcd")
    parser.addoption("--only", choices=plan.KINDS, nargs="+", default=(), help="inject only these faults, one at a time")
    parser.addoption("--first", type=int, default=1, metavar="ROUND", help="skip the rounds before this one")
    # pgherd needs about ten seconds. The rest allows for a busy machine and for TCP backoff.
    parser.addoption("--recovery", type=int, default=180, metavar="SECONDS", help="the time limit for recovery after the last fault of a round")
    parser.addoption("--no-watchdog", action="store_true", help="do not reset a frozen primary in asynchronous mode")
    parser.addoption("--load", type=int, default=0, metavar="CLIENTS", help="instead of injecting faults, run pgbench with this many clients")


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    items[:] = [item for item in items if item.path.stem == ("test_load" if config.getoption("load") else "test_chaos")]


class SmallWalCluster(VirtualIpCluster):
    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["bootstrap"]["initdb"].append({"wal-segsize": "1"})
        return config


class ManagedSmallWalCluster(ManagedNetworkCluster, SmallWalCluster):
    pass


@pytest.fixture
def run(pytestconfig: pytest.Config, scratch_dir: Path, pgherd: Product) -> Iterator[Run]:
    mode = pytestconfig.getoption("mode")
    synchronous = mode != "asynchronous"
    managed = pytestconfig.getoption("store") == "managed"
    if not managed and (kinds := set(pytestconfig.getoption("only")) & set(plan.MANAGED_STORE_FAULTS)):
        pytest.exit(f"--only {' '.join(sorted(kinds))} requires --store managed", pytest.ExitCode.USAGE_ERROR)
    # In asynchronous mode, only a watchdog keeps a thawed primary from acknowledging commits.
    watchdog_timeout = None if synchronous or pytestconfig.getoption("no_watchdog") else TTL / 2
    with contextlib.ExitStack() as stack:
        timeline = stack.enter_context((scratch_dir / "timeline.log").open("w", buffering=1))
        history = History(stack.enter_context((scratch_dir / "acknowledged.log").open("w")))

        def log(text: str) -> None:
            timeline.write(f"{wall_clock(time.monotonic())} {text}\n")

        layout = (scratch_dir, [pgherd] * 3, DYNAMIC | MODES[mode], stack.enter_context(Network()))
        cluster = ManagedSmallWalCluster(*layout) if managed else SmallWalCluster(*layout, etcd_members=3)
        # A tmpfs cannot be frozen.
        disk_type, faults_type = (Disk, ManagedStoreFaults) if managed else (MemoryDisk, Faults)
        disks = {node: stack.enter_context(disk_type(node.home / "disk", DISK_BYTES)) for node in cluster.nodes}
        for node, disk in disks.items():
            node.data_dir = disk.path / "data"
            # PostgreSQL's log is on the disk, and must outlive it.
            stack.callback(save_logs, disk.path, node.home / "disk-logs")
        stack.enter_context(cluster).start()
        if managed:
            # After an interrupted round, processes that wait for a frozen disk could not be killed.
            for disk in disks.values():
                stack.callback(disk.thaw)
        supervisor = stack.enter_context(Supervisor(cluster, log))
        create_ledger(cluster.wait_healthy(START_TIMEOUT).conninfo())
        # Only the checker's own deadlines may end a wait.
        targets = cluster.local_targets(sslmode="disable", tcp_user_timeout=0)
        checker = stack.enter_context(Checker(targets, history, synchronous))
        wait_until("the first writes are replicated", lambda: checker.assert_recovered(0) or True, START_TIMEOUT, 0.5)
        yield Run(cluster, faults_type(cluster, supervisor, disks, watchdog_timeout, log), checker, log)
