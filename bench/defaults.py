"""What the defaults of `pgherd init` cost: pgbench against `--async`, and idle resources beside Patroni."""

import argparse
import contextlib
import os
import re
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from bench import report
from bench.cli import installed_products, log, make_parser, positive_int, recording_failure, subset_of
from bench.client import pgbench_command
from bench.outage.backlog import wait_for_replay
from bench.outage.cluster import OutageCluster
from bench.outage.layout_clusters import create_cluster
from bench.outage.setups import ASYNCHRONOUS, Layout
from harness.network import Network
from harness.node import Node
from harness.paths import TARGET, make_scratch_dir, save_logs
from harness.processes import clear_dcs_environment, cpu_seconds, resident_mib
from harness.products import PGHERD, Product

PARTS = ("throughput", "idle")
DEFAULT = Layout("synchronous", ASYNCHRONOUS.dynamic, "init", 3)
ASYNC = Layout("asynchronous", ASYNCHRONOUS.dynamic, "init", 3, ("--async",))
CLIENTS = (1, 8)
# More branches than clients, which limits waits for row locks.
SCALE = 20
WARM_UP_S = 3
PGBENCH_TIMEOUT_S = 180
# The environment of config/pgherd.service.
UNIT_ENVIRONMENT = {"MALLOC_ARENA_MAX": "1", "PG_MALLOC_ARENA_MAX": "0"}


class Throughput(NamedTuple):
    per_second: float
    mean_ms: float
    p99_ms: float


class Usage(NamedTuple):
    memory_mib: float
    core_percent: float


@contextlib.contextmanager
def running(product: Product, pgherd: Product, layout: Layout, label: str) -> Iterator[OutageCluster]:
    """Unlike the clusters for outages, this one has no HAProxy and no loop devices, which have a cost of their own."""
    home = make_scratch_dir("defaults")
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, home)
        stack.callback(save_logs, home, TARGET / "defaults" / label)
        cluster = create_cluster(product, pgherd, layout, home, stack.enter_context(Network()))
        cluster.disks = {}
        for node in cluster.nodes if product.name == PGHERD else []:
            node.environment |= UNIT_ENVIRONMENT
        stack.enter_context(cluster).wait_recovered()
        yield cluster


def run_pgbench(primary: Node, *options: str, seconds: int = 0) -> str:
    command = pgbench_command(primary, *options, *(["--no-vacuum", f"--time={seconds}"] if seconds else []))
    result = subprocess.run(command, check=False, capture_output=True, text=True, timeout=seconds + PGBENCH_TIMEOUT_S)
    assert result.returncode == 0, f"pgbench failed: {result.stderr}"
    return result.stdout


def measure_throughput(primary: Node, clients: int, seconds: int) -> Throughput:
    with tempfile.TemporaryDirectory() as directory:
        output = run_pgbench(primary, f"--client={clients}", "--log", f"--log-prefix={directory}/transactions", seconds=seconds)
        # The third field is the latency in microseconds.
        latencies = [int(line.split()[2]) / 1000 for file in Path(directory).iterdir() for line in file.read_text().splitlines()]
    rate = re.findall(r"^tps = ([\d.]+)", output, re.MULTILINE)[-1]
    return Throughput(float(rate), statistics.mean(latencies), statistics.quantiles(latencies, n=100, method="inclusive")[-1])


def throughput_round(cluster: OutageCluster, layout: Layout, seconds: int) -> Iterator[tuple[int, Throughput]]:
    """Yields the result for each number of clients."""
    primary = cluster.wait_recovered()
    run_pgbench(primary, "--initialize", "--quiet", f"--scale={SCALE}")
    wait_for_replay(cluster, primary)
    os.sync()
    run_pgbench(primary, f"--client={max(CLIENTS)}", seconds=WARM_UP_S)
    for clients in CLIENTS:
        wait_for_replay(cluster, primary)
        cluster.wait_recovered()
        result = measure_throughput(primary, clients, seconds)
        names = primary.scalar("SHOW synchronous_standby_names")
        assert bool(names) == (layout is DEFAULT), f"synchronous_standby_names is {names!r} in the {layout.name} cluster"
        yield clients, result


def render_throughput(results: dict[tuple[int, str], list[Throughput]], seconds: int) -> str:
    file_system = subprocess.check_output(["findmnt", "-nfo", "FSTYPE", "-T", tempfile.gettempdir()], text=True).strip()
    lines = [
        f"{report.measured_by('defaults', alone=True)}: `pgbench` (TPC-B-like, scale {SCALE}) for {seconds} s, alternating between the modes. "
        f"Medians of {report.round_count(results.values())}, with the range in parentheses.", "",
        f"Machine: {report.machine()}, {file_system}.", "",
        *report.header(["clients", "replication", "transactions/s", "mean latency, ms", "p99, ms"]),
    ]
    for (clients, mode), rounds in sorted(results.items()):
        median = Throughput(*map(statistics.median, zip(*rounds, strict=True)))
        rate = f"{median.per_second:.0f} ({min(rounds).per_second:.0f}–{max(rounds).per_second:.0f})"
        lines.append(report.row([str(clients), mode, rate, f"{median.mean_ms:.1f}", f"{median.p99_ms:.1f}"]))
    return "\n".join([*lines, ""])


def compare_throughput(pgherd: Product, arguments: argparse.Namespace, failures: list[str]) -> None:
    results: dict[tuple[int, str], list[Throughput]] = {}
    for number in range(1, arguments.rounds + 1):
        for layout in (DEFAULT, ASYNC):
            label = f"{layout.name}-{number}"
            with recording_failure(label, failures), running(pgherd, pgherd, layout, label) as cluster:
                for clients, result in throughput_round(cluster, layout, arguments.seconds):
                    log(f"{label}, clients: {clients}: {result}")
                    results.setdefault((clients, layout.name), []).append(result)
    if results:
        report.publish("throughput", render_throughput(results, arguments.seconds), arguments.save)


def measure_idle(cluster: OutageCluster, seconds: int) -> dict[str, Usage]:
    """The mean of the servers for each kind of process. Every process on a server except PostgreSQL is counted."""
    pids = {pid for node in cluster.nodes for pid in set(node.pids()) - node.postgres_pids()}
    etcd = {pid for pid in pids if Path(f"/proc/{pid}/comm").read_text() == "etcd\n"}
    guards = {pid for node in cluster.nodes for pid in node.guard_pids()}
    servers = len(cluster.nodes)
    assert len(etcd) == servers, f"{len(etcd)} etcd processes run on {servers} servers"
    before = {pid: cpu_seconds(pid) for pid in pids}
    time.sleep(seconds)
    percent = {pid: (cpu_seconds(pid) - cpu) / seconds * 100 for pid, cpu in before.items()}
    groups = {"agent": pids - guards - etcd, "guard": guards, "etcd": etcd, "total": pids}
    log(f"{cluster.product}: processes: { {kind: len(group) for kind, group in groups.items()} }")
    return {kind: Usage(sum(map(resident_mib, group)) / servers, sum(percent[pid] for pid in group) / servers) for kind, group in groups.items()}


def render_idle(results: dict[str, dict[str, Usage]], seconds: int, alone: bool) -> str:
    lines = [
        f"{report.measured_by('defaults', alone)}: resident memory and CPU time per server, as the mean of three servers over {seconds} s.", "",
        f"Machine: {report.machine()}.", "",
        *report.header(["process", *(f"{product}, {unit}" for unit in ("MiB", "% of a core") for product in results)]),
    ]
    for kind in next(iter(results.values())):
        usages = [by_kind[kind] for by_kind in results.values()]
        memory = [f"{usage.memory_mib:.0f}" if usage.memory_mib else "-" for usage in usages]
        cpu = [f"{usage.core_percent:.2f}" if usage.memory_mib else "-" for usage in usages]
        lines.append(report.row([kind, *memory, *cpu]))
    return "\n".join([*lines, ""])


def compare_idle(products: Sequence[Product], arguments: argparse.Namespace, failures: list[str]) -> None:
    results = {}
    for product in products:
        label = f"idle-{product.name.lower()}"
        with recording_failure(label, failures), running(product, products[0], DEFAULT, label) as cluster:
            time.sleep(arguments.settle_seconds)
            results[product.name] = measure_idle(cluster, arguments.idle_seconds)
    if results:
        report.publish("idle", render_idle(results, arguments.idle_seconds, arguments.alone), arguments.save)


def main() -> None:
    parser = make_parser(__doc__, rounds=3)
    parser.add_argument("--only", type=subset_of(PARTS), default=PARTS, metavar="PART,...", help=f"any of {', '.join(PARTS)}")
    parser.add_argument("--seconds", type=positive_int, default=15, help="duration of each pgbench run")
    parser.add_argument("--settle-seconds", type=positive_int, default=30, help="warm-up before the idle measurement")
    parser.add_argument("--idle-seconds", type=positive_int, default=60, help="duration of the idle measurement")
    arguments = parser.parse_args()
    if os.geteuid() != 0:
        sys.exit("bench: the defaults benchmark needs root to create network namespaces")
    clear_dcs_environment()
    failures: list[str] = []
    with installed_products(arguments) as products:
        log(f"logs: {TARGET / 'defaults'}")
        if "throughput" in arguments.only:
            compare_throughput(products[0], arguments, failures)
        if "idle" in arguments.only:
            compare_idle(products, arguments, failures)
    report.exit_if_missed(failures)


if __name__ == "__main__":
    main()
