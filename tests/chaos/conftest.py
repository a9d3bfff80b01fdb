"""The options of a chaos run, and its cluster."""

import contextlib
import os
import random
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import create_ledger
from harness.config import Config
from harness.disks import Disk, MemoryDisk
from harness.network import Network
from harness.network_cluster import NetworkCluster, VirtualIpCluster
from harness.node import Node
from harness.paths import save_logs
from harness.products import Product
from harness.wait import wait_until
from harness.workload import Workload, configure_for_workload

from . import plan
from .checker import Checker
from .clusters import LocalCliCluster, ProductionCluster, create_cluster
from .faults import Faults
from .history import History, wall_clock
from .managed_faults import ManagedStoreFaults
from .runner import Run
from .slow_profile import SlowProfile
from .soak.criteria import FULL_RUN_MINUTES
from .supervisor import Supervisor

MINUTES = 5
TIMED_MODULE = "test_pauses.py"
TTL = 8
DISK_BYTES = 1 << 30
# With 16 MB segments, the saved diverged WAL alone can reach its limit of 1 GiB.
INIT_DISK_BYTES = 2 << 30
# Adds space for the ballast, and for WAL that waits to be archived.
SLOW_DISK_BYTES = 3 << 30
INIT_OPTIONS = {"default": (), "async": ("--async",)}
START_TIMEOUT = 300
# By profile. Normally, pgherd needs about ten seconds, and the rest allows for a busy machine and for
# TCP backoff. On the slow profile, a member may need several checkpoints and a rewind or a clone.
RECOVERY_TIMEOUTS = {"normal": 180, "slow": 420}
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
    parser.addoption("--minutes", type=float, help=f"the duration of the run: {MINUTES}, or {FULL_RUN_MINUTES} with --soak")
    parser.addoption("--soak", action="store_true", help="run the soak test; a run shorter than the default does not check growth")
    parser.addoption("--seed", type=int, default=random.randrange(10**6), help="determines the fault schedule")
    parser.addoption("--mode", choices=MODES, default="synchronous", help="the replication mode")
    parser.addoption("--store", choices=("external", "managed", *plan.KUBERNETES), default="external", help="the DCS")
    parser.addoption("--databases", type=int, choices=(2, 3), default=3, help="on the managed store, two databases get a witness")
    parser.addoption("--failsafe", action="store_true", help="enable failsafe mode")
    parser.addoption("--only", choices=plan.KINDS, nargs="+", default=(), help="inject only these faults, one at a time")
    parser.addoption("--first", type=int, default=1, metavar="ROUND", help="skip the rounds before this one")
    parser.addoption("--recovery", type=int, metavar="SECONDS", help="the time limit for recovery after the last fault of a round")
    parser.addoption("--no-watchdog", action="store_true", help="do not reset a frozen primary in asynchronous mode")
    parser.addoption("--load", type=int, default=0, metavar="CLIENTS", help="instead of injecting faults, run pgbench with this many clients")
    parser.addoption("--init", choices=INIT_OPTIONS, help="use the configuration of pgherd init instead of --store, --mode and --failsafe")
    parser.addoption("--profile", choices=RECOVERY_TIMEOUTS, default="normal", help="slow emulates a large database, and requires --init")
    parser.addoption("--no-workload", action="store_true", help="run only the clients of the checker")


def pytest_configure(config: pytest.Config) -> None:
    options = config.option
    if options.profile == "slow" and (options.load or not options.init):
        raise pytest.UsageError("--profile slow requires --init, and cannot be combined with --load")
    options.minutes = options.minutes or (FULL_RUN_MINUTES if options.soak else MINUTES)
    if options.soak:
        options.minutes = int(options.minutes)
        if options.minutes < 3:
            raise pytest.UsageError("--soak requires at least 3 minutes")
    options.recovery = options.recovery or RECOVERY_TIMEOUTS[options.profile]


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    selected = "soak" if config.option.soak else "test_load.py" if config.option.load else "test_chaos.py"
    # Without a synchronous mode, a failover waits for the lease to expire.
    with_timed = config.option.profile == "slow" and config.option.init == "default" and not config.option.only
    items[:] = [item for item in items if item.path.is_relative_to(Path(__file__).with_name(selected)) or (with_timed and item.path.name == TIMED_MODULE)]
    # The name determines the log directory, which concurrent runs must not share.
    for item in items:
        item.name += f"-{os.getpid()}"


class SmallWalCluster(NetworkCluster):
    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        config["bootstrap"]["initdb"].append({"wal-segsize": "1"})
        return config


class SmallWalVirtualIpCluster(SmallWalCluster, VirtualIpCluster):
    pass


@pytest.fixture
def layout(pytestconfig: pytest.Config) -> plan.Layout:
    options = pytestconfig.option
    return plan.Layout({"default": plan.INIT, "async": "managed"}.get(options.init, options.store), options.databases)


@pytest.fixture
def modes(pytestconfig: pytest.Config) -> Config:
    """The dynamic configuration that the options select."""
    return MODES[pytestconfig.option.mode] | {"failsafe_mode": pytestconfig.option.failsafe}


@pytest.fixture
def run(request: pytest.FixtureRequest, layout: plan.Layout, modes: Config, scratch_dir: Path, pgherd: Product) -> Iterator[Run]:
    pytestconfig, is_timed = request.config, request.path.name == TIMED_MODULE
    init, with_workload = pytestconfig.option.init, not pytestconfig.option.no_workload
    synchronous = init == "default" if init else pytestconfig.option.mode != "asynchronous"
    managed = layout.managed
    if not managed and (kinds := set(pytestconfig.getoption("only")) & set(plan.MANAGED_STORE_FAULTS)):
        pytest.exit(f"--only {' '.join(sorted(kinds))} requires --store managed", pytest.ExitCode.USAGE_ERROR)
    # In asynchronous mode, only a watchdog keeps a thawed primary from acknowledging commits.
    watchdog_timeout = None if synchronous or pytestconfig.getoption("no_watchdog") else TTL / 2
    with contextlib.ExitStack() as stack:
        timeline = stack.enter_context((scratch_dir / "timeline.log").open("w", buffering=1))
        history = History(stack.enter_context((scratch_dir / "acknowledged.log").open("w")))

        def log(text: str) -> None:
            timeline.write(f"{wall_clock(time.monotonic())} {text}\n")

        network = stack.enter_context(Network())
        if is_timed:
            cluster = ProductionCluster(scratch_dir, pgherd, layout.database_count, network)
        elif init:
            cluster = LocalCliCluster(scratch_dir, pgherd, layout.database_count, network, INIT_OPTIONS[init])
        else:
            base = SmallWalCluster if layout.store in plan.KUBERNETES else SmallWalVirtualIpCluster
            cluster = create_cluster(base, layout, scratch_dir, pgherd, DYNAMIC | modes, network)
        if with_workload:
            configure_for_workload(cluster)
        profile = SlowProfile(cluster) if pytestconfig.option.profile == "slow" and not is_timed else None
        disk_bytes = SLOW_DISK_BYTES if profile or is_timed else INIT_DISK_BYTES if init else DISK_BYTES
        # A tmpfs cannot be frozen.
        disk_type, faults_type = (Disk, ManagedStoreFaults) if managed else (MemoryDisk, Faults)
        disks = {node: stack.enter_context(disk_type(node.home / "disk", disk_bytes)) for node in cluster.machines}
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
        if profile:
            profile.create_tables()
        workload = stack.enter_context(Workload(cluster)) if with_workload else None
        if profile:
            stack.enter_context(profile)
        # Only the checker's own deadlines may end a wait.
        targets = cluster.local_targets(sslmode="prefer" if init else "disable", tcp_user_timeout=0)
        checker = stack.enter_context(Checker(targets, history, synchronous))
        wait_until("the first writes are replicated", lambda: checker.assert_recovered(0) or True, START_TIMEOUT, 0.5)
        yield Run(cluster, layout, faults_type(cluster, supervisor, disks, watchdog_timeout, log), checker, workload, log, profile)
