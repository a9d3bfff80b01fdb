"""Clusters for the slow profile, and what a scenario costs their applications. Requires root."""

import contextlib
import itertools
import math
import subprocess
import threading
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Literal, Self

from harness.clients import INSERT_ROW, Ack, Pacing, Writers, missing_rows
from harness.config import Config
from harness.disturbances import MACHINES
from harness.impact import running, server_start, wait_ready
from harness.init_cluster import InitCluster, PatroniInitCluster
from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.paths import REPOSITORY
from harness.processes import kill_all
from harness.products import PGHERD, Product
from harness.slow import DISK_BYTES, own_disks
from harness.wait import wait_until

RECOVERY_TIMEOUT_S = 180

_PACING = Pacing(after_success=0.05, after_standby=0.05, after_failure=0.1)
_HEALTH_CHECK_INTERVAL_S = 0.1
# They take at least three seconds, which exposes a delayed reaction.
_STABLE_COMMITS = 60
_INSERT = f"{INSERT_ROW} RETURNING current_setting('synchronous_standby_names')"
# PostgreSQL logs one of these during or after every stop without a shutdown checkpoint.
_UNCLEAN_STOP = (b"received immediate shutdown request", b"was interrupted", b"was not properly shut down")


@dataclass(frozen=True)
class Layout:
    """How a cluster differs from three databases with the defaults of `pgherd init`."""

    # Two databases have a witness, and `--without-standby continue`.
    databases: int = 3
    # A major version that scripts/fetch-store provides, instead of the installed one.
    postgres_version: int | None = None
    disk_bytes: int = DISK_BYTES
    # Changes to the dynamic configuration, and to its PostgreSQL parameters.
    dynamic: Config = field(default_factory=dict)
    parameters: Config = field(default_factory=dict)


DEFAULT_LAYOUT = Layout()
TWO_DATABASES = Layout(databases=2)


class _PgherdCluster(InitCluster):
    bin_dir: Path | None = None

    def node_config(self, node: Node) -> Config:
        return _with_bin_dir(super().node_config(node), self.bin_dir if node in self.nodes else None)


class _PatroniCluster(PatroniInitCluster):
    bin_dir: Path | None = None

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        # The default, which the generated files of pgherd also have.
        config["postgresql"]["parameters"]["shared_buffers"] = "128MB"
        return _with_bin_dir(config, self.bin_dir)


def _with_bin_dir(config: Config, bin_dir: Path | None) -> Config:
    return config | {"postgresql": config["postgresql"] | {"bin_dir": bin_dir}} if bin_dir else config


def _fetch_postgres(version: int) -> Path:
    return Path(subprocess.check_output(["sh", REPOSITORY / "scripts/fetch-store", f"postgres-{version}"], text=True).strip()).parent


def create_cluster(
    home: Path, product: Product, pgherd: Product, network: Network, init_options: Sequence[str] = (), layout: Layout = DEFAULT_LAYOUT
) -> NetworkCluster:
    """A cluster from `pgherd init`, or Patroni's equivalent."""
    cluster: _PgherdCluster | _PatroniCluster
    if product.name == PGHERD:
        cluster = _PgherdCluster(home, pgherd, layout.databases, network, init_options)
    else:
        cluster = _PatroniCluster(home, product, pgherd, layout.databases, network, init_options)
    if layout.postgres_version:
        cluster.bin_dir = _fetch_postgres(layout.postgres_version)
    cluster.dynamic.update(layout.dynamic)
    if layout.parameters:
        section = cluster.dynamic.get("postgresql", {})
        cluster.dynamic["postgresql"] = section | {"parameters": section.get("parameters", {}) | layout.parameters}
    return cluster


@contextlib.contextmanager
def running_cluster(
    home: Path, product: Product, pgherd: Product, init_options: Sequence[str] = (), layout: Layout = DEFAULT_LAYOUT
) -> Iterator[NetworkCluster]:
    """Starts the cluster of `create_cluster`, with a ledger and a loop device for each database."""
    with Network() as network:
        cluster = create_cluster(home, product, pgherd, network, init_options, layout)
        with own_disks(cluster, layout.disk_bytes), running(cluster, {}):
            try:
                yield cluster
            finally:
                # `running` kills the agents of three machines. Any other agent would restart its server.
                further = [node for node in cluster.nodes if node.name not in MACHINES]
                kill_all(lambda: {pid for node in further for pid in set(node.pids()) - node.postgres_pids()})


@dataclass(frozen=True)
class Outcome:
    # From the start of the measurement to the end of the scenario.
    duration_s: float
    # The longest time in which no server acknowledged a commit to a client on its own machine.
    write_gap_s: float
    # The total time in which no member passed `/primary`.
    no_primary_s: float
    # The total time in which commits were acknowledged while `synchronous_standby_names` was empty.
    asynchronous_s: float
    asynchronous_commits: int
    lost_commits: int
    # "restarted" means that PostgreSQL was shut down, and no other member replaced it.
    primary: Literal["kept", "restarted", "moved"]
    # The original primary was killed or shut down immediately, or needed crash recovery.
    unclean_stop: bool
    # The output of the commands that failed, or empty.
    error: str
    # What only this scenario measures, by name.
    figures: Mapping[str, float]


class _HealthChecks:
    """Polls `/primary` on each member in its own thread, as a load balancer does."""

    def __init__(self, nodes: Sequence[Node]) -> None:
        self._results: list[tuple[float, str, bool]] = []
        self._stopping = threading.Event()
        self._threads = [threading.Thread(target=self._poll, args=(node,), daemon=True) for node in nodes]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()

    def _poll(self, node: Node) -> None:
        while not self._stopping.wait(_HEALTH_CHECK_INTERVAL_S):
            passed = node.rest.healthy("/primary")
            self._results.append((time.monotonic(), node.name, passed))

    def seconds_without_primary(self, since: float) -> float:
        latest: dict[str, bool] = {}
        seconds = 0.0
        for (at, name, passed), (next_at, _, _) in itertools.pairwise(sorted(self._results)):
            latest[name] = passed
            if at >= since and not any(latest.values()):
                seconds += next_at - at
        return seconds


class Measurement:
    """Runs light writes and health checks. A scenario calls `start` after its preparation, and `finish` after its repairs."""

    def __init__(self, cluster: NetworkCluster) -> None:
        self.cluster, self.primary = cluster, wait_ready(cluster)
        # A writer waits for a slow commit until the writer is stopped.
        self.writers = Writers(cluster.local_targets(tcp_user_timeout=0), pacing=_PACING, timeout=math.inf, statement=_INSERT)
        self.errors: list[str] = []
        self.figures: dict[str, float] = {}
        self._health_checks = _HealthChecks(cluster.nodes)
        self._clients = contextlib.ExitStack()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._clients.close()

    def start(self) -> None:
        self._clients.enter_context(self._health_checks)
        self._clients.enter_context(self.writers)
        self.wait_for_commits()
        self._server_start, self._log_offset = server_start(self.primary), self.primary.postgres_log.stat().st_size
        self._started_at = self.writers.acks()[-1].at
        self.log(f"begin, with the primary {self.primary.name}")

    def wait_for_commits(self) -> None:
        """Waits until the cluster has been accepting writes for a few seconds. Like systemd, it restarts agents that have exited."""
        since = time.monotonic()

        def committing() -> bool:
            self.cluster.start()
            return len(self.writers.acks(since=since)) >= _STABLE_COMMITS

        wait_until("a primary accepts writes", committing, RECOVERY_TIMEOUT_S)

    def wait_for_next_commit(self) -> Ack:
        """Unlike `wait_for_commits`, it starts no agent."""
        since = time.monotonic()
        return wait_until("a commit", lambda: [ack for ack in self.writers.acks(since=since) if ack.sent_at > since], RECOVERY_TIMEOUT_S)[0]

    def finish(self) -> Outcome:
        """Waits until all members have rejoined."""
        duration = time.monotonic() - self._started_at
        self.log("repaired")
        self.wait_for_commits()
        leader = wait_ready(self.cluster)
        self._clients.close()
        acks = self.writers.acks(since=self._started_at)
        gaps = [later - earlier for earlier, later in itertools.pairwise([self._started_at, *(ack.at for ack in acks)])]
        unreplicated = [later.at - earlier.at for earlier, later in itertools.pairwise(acks) if earlier.returned == later.returned == ("",)]
        server_log = self.primary.postgres_log.read_bytes()[self._log_offset :]
        has_moved = leader is not self.primary or any(ack.target != self.primary.name for ack in acks)
        outcome = Outcome(
            duration_s=round(duration, 1),
            write_gap_s=round(max(gaps), 2),
            no_primary_s=round(self._health_checks.seconds_without_primary(self._started_at), 2),
            asynchronous_s=round(sum(unreplicated), 2),
            asynchronous_commits=sum(ack.returned == ("",) for ack in acks),
            lost_commits=len(missing_rows(leader.conninfo(connect_timeout=10), self.writers.acks())),
            primary="moved" if has_moved else "kept" if server_start(self.primary) == self._server_start else "restarted",
            unclean_stop=any(message in server_log for message in _UNCLEAN_STOP),
            error="; ".join(self.errors),
            figures={name: round(value, 2) for name, value in self.figures.items()},
        )
        self.log(str(outcome))
        return outcome

    def log(self, text: str) -> None:
        with (self.cluster.home / "scenario.log").open("a") as file:
            print(datetime.now(UTC).isoformat(timespec="milliseconds"), text, file=file)
