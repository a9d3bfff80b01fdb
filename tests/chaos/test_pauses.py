"""Whichever member is slow, a switchover, a power loss or the stop of a standby pauses writes only briefly."""

import contextlib
import itertools
import math
import subprocess
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness import slow
from harness.clients import Pacing, Session, Target, Writer, Writers, longest_gap
from harness.network_cluster import NetworkNode
from harness.wait import wait_until

from . import slow_member
from .clusters import ProductionCluster
from .history import wall_clock
from .plan import PRIMARY, REPLICA
from .runner import Run
from .slow_member import TimedRound

PACING = Pacing(0.05, 0.05, 0.05)
INSERT = "INSERT INTO pauses VALUES ($1)"
# A client of the virtual IP address loses one attempt to a server that has vanished.
CLIENT_TIMEOUT_S = 2
# They take at least three seconds, which exposes a delayed reaction.
STABLE_COMMITS = 60


class ReconnectingWriter(Writer):
    """Opens a connection for each commit."""

    def _use(self, target: Target) -> None:
        with Session(target.conninfo, self._stopping) as session:
            self.step(session, target)


@contextlib.contextmanager
def event(run: Run, planned: TimedRound, primary: NetworkNode, replica: NetworkNode) -> Iterator[None]:
    if planned.event == slow_member.SWITCHOVER:
        if not run.command(*run.faults.switchover_to(replica)):
            assert planned.member == REPLICA and planned.process != slow_member.CHECKPOINTER, "the switchover failed, although the candidate does not lag"
            run.refused_commands += 1
        yield
    elif planned.event == slow_member.POWER_LOSS:
        with run.faults.supervisor.suspended(primary), primary.vanished():
            # A machine boots without its virtual IP address.
            subprocess.run(primary.host.command(["ip", "addr", "flush", "dev", "eth0", "to", ProductionCluster.address]), check=True)
            yield
    else:
        with run.faults.supervisor.suspended(replica):
            assert replica.terminate(run.command_timeout) == 0
            yield


def check_round(run: Run, planned: TimedRound, recovery_timeout: float) -> list[str]:
    """Returns the pauses that exceeded their limit."""
    primary = run.cluster.wait_healthy()
    wait_until("all standbys vote", lambda: run.cluster.synchronous_standbys() == run.cluster.others(primary))
    roles = dict(zip(run.layout.databases, [primary, *run.cluster.others(primary)], strict=True))
    run.announce(f"{planned}\n    {', '.join(f'{role}: {node.name}' for role, node in roles.items())}")
    run.rounds += 1
    run.injected[planned.event] += 1
    slow_member.prepare_buffers(planned, run.cluster, primary)
    slowness = slow_member.slowness(planned, roles[planned.member])
    local = Writers(run.cluster.local_targets(tcp_user_timeout=0), pacing=PACING, timeout=math.inf, statement=INSERT)
    address = Target("virtual IP address", primary.conninfo(host=ProductionCluster.address, connect_timeout=CLIENT_TIMEOUT_S))
    remote = ReconnectingWriter(address, pacing=PACING, timeout=CLIENT_TIMEOUT_S, statement=INSERT)

    def wait_for_commits(count: int) -> None:
        since = time.monotonic()
        wait_until("both clients commit", lambda: len(local.acks(since=since)) >= count and remote.acks_since(since), recovery_timeout)

    def slow_down(stack: contextlib.ExitStack) -> None:
        time.sleep(max(0, -planned.lead_s))
        stack.enter_context(slowness)
        run.log(f"started: slow {planned.process}")

    with local, remote:
        wait_for_commits(1)
        with contextlib.ExitStack() as stack, ThreadPoolExecutor() as executor:
            slowed = executor.submit(slow_down, stack)
            time.sleep(max(0, planned.lead_s))
            run.log(f"started: {planned.event}")
            with event(run, planned, roles[PRIMARY], roles[REPLICA]):
                slowed.result()
                wait_for_commits(STABLE_COMMITS)
        run.log("ended: the event and the slowness")
        run.check_recovery(recovery_timeout)
        wait_for_commits(1)

    violations = []
    for client, acks, limit in (("local", local.acks(), planned.max_pause_s), (address.name, remote.acks, planned.max_pause_s + CLIENT_TIMEOUT_S)):
        before, after = longest_gap(acks)
        text = f"{client}: the longest write pause was {after.at - before.at:.1f} s from {wall_clock(before.at)}, the limit is {limit} s"
        run.announce(f"    {text}")
        if after.at - before.at > limit:
            violations.append(f"{planned}; {text}")
    return violations


def test_write_pauses(run: Run, pytestconfig: pytest.Config) -> None:
    options = pytestconfig.option
    run.announce(f"\nseed {options.seed}, timed rounds, {options.databases} databases, {options.minutes:g} minutes")
    primary = run.cluster.wait_healthy()
    primary.query("CREATE TABLE pauses (id bigint)")
    slow.create_ballast(primary)
    deadline, violations = time.monotonic() + options.minutes * 60, []
    try:
        for number in itertools.count(options.first):
            violations += check_round(run, slow_member.draw_round(options.seed, number, run.layout), options.recovery)
            if time.monotonic() > deadline:
                break
        assert not violations, "\n".join(violations)
        run.verify_workload()
        rest = run.cluster.rest_with_credentials(run.cluster.wait_healthy())
        backups = wait_until("a backup", lambda: rest.get("/backup?look=now", timeout=60).expect(200).json()["backups"], interval=2)
        run.announce(f"{len(backups)} backups")
    except AssertionError:
        run.log_diagnostics()
        raise
    finally:
        run.report()
