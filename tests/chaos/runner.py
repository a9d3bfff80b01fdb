"""Executes the rounds of a schedule and collects statistics."""

import collections
import contextlib
import re
import subprocess
import threading
import time
from collections.abc import Callable

from harness.kubernetes import PodCluster
from harness.managed_store import ManagedCluster
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.products import postgres_bin_dir
from harness.wait import wait_until
from harness.workload import Workload

from . import plan
from .checker import Checker
from .faults import Faults
from .slow_profile import SlowProfile
from .supervisor import Service, dcs_servers

COMMAND_TIMEOUT = 180
# A restart of all members waits for several long checkpoints.
SLOW_COMMAND_TIMEOUT = 600


def sleep_until(at: float) -> None:
    time.sleep(max(0, at - time.monotonic()))


def data_directory_timeline(node: Node) -> int:
    control = subprocess.run([postgres_bin_dir() / "pg_controldata", node.data_dir], capture_output=True, text=True, env={"LC_ALL": "C"}, check=False)
    timelines = re.findall(r"^(?:Latest checkpoint's TimeLineID|Min recovery ending loc's timeline): +(\d+)", control.stdout, re.MULTILINE)
    return max(map(int, timelines), default=0)


class Run:
    def __init__(
        self, cluster: NetworkCluster, layout: plan.Layout, faults: Faults, checker: Checker, workload: Workload | None, log: Callable[[str], None],
        profile: SlowProfile | None = None,
    ) -> None:
        self.cluster, self.layout, self.faults, self.checker, self.log = cluster, layout, faults, checker, log
        self.workload, self.profile = workload, profile
        self.command_timeout = SLOW_COMMAND_TIMEOUT if profile else COMMAND_TIMEOUT
        self.rounds = self.refused_commands = self.reinitializations = 0
        self.injected: collections.Counter[str] = collections.Counter()
        self.recovery_times: list[float] = []
        # The cause of each promotion, by new leader and timeline.
        self.leader_changes: dict[tuple[str, int], str] = {}

    def announce(self, text: str) -> None:
        print(text)
        self.log(text.strip())

    def inject(self, planned: plan.Round) -> None:
        """Starts and ends the faults of a round on schedule. Commands run concurrently."""
        self.rounds += 1
        if self.profile:
            self.profile.prepare_round()
        services = self._resolve_targets()
        self.announce(f"{planned}\n    {', '.join(f'{role}: {services[role].name}' for role in self.layout.nodes)}")
        events = [(fault.start, False, fault) for fault in planned.faults]
        events += [(fault.end, True, fault) for fault in planned.faults if fault.kind not in plan.COMMANDS]
        active: dict[plan.Fault, contextlib.ExitStack] = collections.defaultdict(contextlib.ExitStack)
        commands, start = [], time.monotonic()
        for offset, is_end, fault in sorted(events, key=lambda event: event[:2]):
            sleep_until(start + offset)
            if is_end:
                active.pop(fault).close()
                self.log(f"ended: {fault}")
                continue
            self.injected[fault.kind] += 1
            self.log(f"started: {fault}")
            action = getattr(self.faults, fault.kind)(*(services[target] for target in fault.targets))
            if fault.kind in plan.COMMANDS:
                commands.append(threading.Thread(target=self._run_scheduled_command, args=action, daemon=True))
                commands[-1].start()
            else:
                active[fault].enter_context(action)
        for command in commands:
            command.join()

    def wait_for_recovery(self, timeout: float) -> None:
        start = time.monotonic()

        def recovered() -> bool:
            # In a synchronous mode, the cluster must recover without an operator.
            if not self.checker.synchronous:
                self._discard_abandoned_timelines()
            self.checker.assert_recovered(start)
            if isinstance(self.cluster, ManagedCluster):
                self.cluster.assert_store_healthy()
            if isinstance(self.cluster, PodCluster):
                self.cluster.assert_published(self._primary())
            self._collect_leader_changes()
            return True

        wait_until("the cluster recovers", recovered, timeout, 0.5)
        self.recovery_times.append(time.monotonic() - start)
        self.announce(f"    recovered {self.recovery_times[-1]:.1f} s after the last fault")

    def check_recovery(self, timeout: float) -> None:
        """Waits for the recovery, and checks for split-brain and data loss."""
        history = self.checker.history
        try:
            self.wait_for_recovery(timeout)
        finally:
            # A split-brain is also reported if the cluster does not recover.
            assert history.split_brains() == []
        if lost := self.checker.collect_lost_ids():
            first = next(commit for commit in history.commits() if commit.id == lost[0])
            self.announce(f"    {len(lost)} acknowledged commits were lost, the first is {first}")
        assert not (lost and self.checker.synchronous), "acknowledged commits were lost in a synchronous mode"

    def verify_workload(self) -> None:
        if self.workload:
            self.workload.verify()

    def command(self, *arguments: str) -> bool:
        """Runs a pgherd command once, logs its output, and returns whether it succeeded."""
        description = f"pgherd {' '.join(arguments)}"
        try:
            result = self.cluster.cli(*arguments, timeout=self.command_timeout)
        except subprocess.TimeoutExpired:
            self.log(f"{description}: no result after {self.command_timeout} s")
            return False
        self.log(f"{description}: exit code {result.returncode}\n{result.stdout}{result.stderr}".strip())
        return result.returncode == 0

    def log_diagnostics(self) -> None:
        self.command("list")
        self.command("history")
        if isinstance(self.cluster, ManagedCluster):
            self.command("store", "status")
        for node in self.cluster.nodes:
            self.command("explain", self.cluster.scope, node.name)

    def report(self) -> None:
        history, downtimes = self.checker.history, self.checker.application.downtimes
        rows = {
            "rounds": self.rounds,
            "rounds without recovery": self.rounds - len(self.recovery_times),
            "faults": ", ".join(f"{count} {kind.replace('_', ' ')}" for kind, count in sorted(self.injected.items())) or "none",
            "leader changes": ", ".join(f"{count} {cause}" for cause, count in sorted(collections.Counter(self.leader_changes.values()).items())) or "none",
            "refused commands": self.refused_commands,
            "acknowledged commits": self.checker.acknowledged_count(),
            "retries that found their row": sum(writer.retries_without_write for writer in self.checker.retrying),
            "lost commits": self.checker.lost_count,
            "split-brain": f"{sum(split_brain.seconds for split_brain in history.split_brains()):.3f} s",
            "stale reads on a primary": len(history.stale_reads),
            "write downtime": f"{sum(downtimes):.0f} s in {len(downtimes)} outages, the longest {max(downtimes, default=0):.1f} s",
            "abandoned timelines discarded": self.reinitializations,
            "slowest recovery": f"{max(self.recovery_times, default=0):.0f} s",
            **(self.workload.counts() if self.workload else {}),
            **(self.profile.counts() if self.profile else {}),
        }
        self.announce("\n".join(f"  {name:32}{value}" for name, value in rows.items()))
        for stale_read in history.stale_reads:
            self.log(stale_read)

    def early_failovers(self) -> int:
        return list(self.leader_changes.values()).count("early_failover")

    def _collect_leader_changes(self) -> None:
        for node in self.cluster.nodes:
            # Only the new leader knows how it acquired the lock.
            own = (event for event in node.events("failover.completed") if event["leader"] == node.name)
            self.leader_changes |= {(node.name, event["timeline"]): event["cause"] for event in own}

    def _primary(self) -> Node:
        return next(node for node in self.cluster.nodes if node.name == self.checker.primary())

    def _resolve_targets(self) -> dict[str, Service]:
        primary = self._primary()
        services = [primary, *(node for node in self.cluster.machines if node is not primary), *dcs_servers(self.cluster)]
        return dict(zip((*self.layout.nodes, *self.layout.dcs_servers), services, strict=True))

    def _run_scheduled_command(self, *arguments: str) -> None:
        # A command may be refused in the middle of a fault.
        if not self.command(*arguments):
            self.refused_commands += 1

    def _discard_abandoned_timelines(self) -> None:
        """Acts as the operator, who must confirm the loss of a timeline that the leader lacks.

        The commits on that timeline still count as lost.
        """
        for node in self.cluster.nodes:
            if self._has_abandoned_timeline(node):
                self.reinitializations += self.command("reinit", self.cluster.scope, node.name, "--force")

    def _has_abandoned_timeline(self, node: Node) -> bool:
        try:
            response = node.rest.get("/patroni")
        except OSError:
            return False
        if response.is_from_stand_in:
            return False
        reason = response.expect(200).json()["pgherd"].get("reason") or {}
        if reason.get("id") != "Diverged":
            return False
        return data_directory_timeline(node) not in (0, *(entry[0] for entry in self.cluster.json_key("history")))
