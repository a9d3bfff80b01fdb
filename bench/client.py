"""The write load of a benchmark: one writer per node, and pgbench."""

import contextlib
import math
import signal
import subprocess
from collections.abc import Iterator, Sequence

from bench.cluster import BenchCluster
from harness.clients import Pacing, Target, Writers
from harness.node import Node
from harness.products import postgres_bin_dir
from harness.wait import wait_until

PACING = Pacing(after_success=0.002, after_standby=0.004, after_failure=0.008)


def make_writers(cluster: BenchCluster) -> Writers:
    """A context manager that writes to whichever node is a primary, without a query timeout."""
    cluster.primary().query("CREATE TABLE IF NOT EXISTS bench (id bigint)")
    targets = [Target(node.name, node.conninfo()) for node in cluster.nodes]
    return Writers(targets, pacing=PACING, timeout=math.inf, statement="INSERT INTO bench VALUES ($1)")


def wait_for_write(writers: Writers, after: float, timeout: float, nodes: Sequence[Node] = ()) -> float:
    """Returns the time of the first commit after `after`, on one of `nodes` if any are given."""
    names = [node.name for node in nodes]
    return wait_until("an acknowledged write", lambda: writers.acks(*names, since=after), timeout, 0.01)[0].at


def pgbench_command(primary: Node, *options: str) -> list[str]:
    return [str(postgres_bin_dir() / "pgbench"), *options, primary.conninfo(connect_timeout=10, tcp_user_timeout=0)]


@contextlib.contextmanager
def pgbench(primary: Node, clients: int) -> Iterator[None]:
    """Runs pgbench without a rate limit. It exits when the primary shuts down."""
    with (primary.cluster.home / "pgbench.log").open("a") as log:
        if primary.scalar("SELECT to_regclass('pgbench_accounts')") is None:
            subprocess.run(pgbench_command(primary, "-i", "-q", "-s", "10"), stdout=log, stderr=log, check=True)
        with subprocess.Popen(pgbench_command(primary, "-n", "-c", str(clients), "-j", "1", "-T", "600"), stdout=log, stderr=log) as process:
            try:
                yield
            finally:
                process.send_signal(signal.SIGINT)
