"""The timed rounds of the slow profile: which member is slow, in which process, and at which moment relative to an event."""

import contextlib
import random
import signal
import subprocess
import threading
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from harness import slow
from harness.checkpointer_scenarios import checkpoint
from harness.clients import Client, Session, Target, query_value
from harness.network_cluster import NetworkCluster, NetworkNode
from harness.processes import signal_all

from .plan import PRIMARY, Layout

SWITCHOVER, POWER_LOSS, STANDBY_STOP = "switchover", "power loss", "standby stop"
CHECKPOINTER, DISK, LINK, STARTUP = "checkpointer", "disk", "link", "startup process"

# The allowances of tests/large for a debug build on a busy machine.
MAX_PAUSE_S = {SWITCHOVER: 5, POWER_LOSS: 8, STANDBY_STOP: 5}
# On a slow volume, commits queue behind the checkpoint before a switchover.
MAX_QUEUED_PAUSE_S = 60
# Ranges of the seconds by which the slowness precedes the event.
LEADS_S = ((-0.5, 0), (0, 1), (1, 10))

CHECKPOINT_S = 25
DISK_BYTES_PER_SECOND = 10 * slow.MB
LINK_MBIT = 10
STARTUP_RUNS_S, STARTUP_WAITS_S = 0.02, 0.18


@dataclass(frozen=True)
class TimedRound:
    number: int
    # A switchover promotes the member in the role "replica", and a standby stop stops that member.
    event: str
    member: str
    process: str
    lead_s: float

    @property
    def queues_commits(self) -> bool:
        return (self.event, self.member, self.process) == (SWITCHOVER, PRIMARY, DISK)

    @property
    def max_pause_s(self) -> float:
        return MAX_QUEUED_PAUSE_S if self.queues_commits else MAX_PAUSE_S[self.event]

    def __str__(self) -> str:
        return f"round {self.number}: {self.event}; the {self.process} of the {self.member} is slow from {-self.lead_s:+.1f} s"


def draw_round(seed: int, number: int, layout: Layout) -> TimedRound:
    rng = random.Random(f"timed/{seed}/{number}")
    event, member = rng.choice(list(MAX_PAUSE_S)), rng.choice(layout.databases)
    process = rng.choice((CHECKPOINTER, DISK) if member == PRIMARY else (CHECKPOINTER, CHECKPOINTER, DISK, LINK, STARTUP))
    return TimedRound(number, event, member, process, round(rng.uniform(*rng.choice(LEADS_S)), 1))


class UserCheckpoint(Client):
    def step(self, session: Session, target: Target) -> float:
        session.query("CHECKPOINT", timeout=slow.STATEMENT_TIMEOUT_S)
        return slow.STATEMENT_TIMEOUT_S


def prepare_buffers(planned: TimedRound, cluster: NetworkCluster, primary: NetworkNode) -> None:
    """Writes what earlier rounds have left, and dirties the ballast if this round needs a long checkpoint."""

    def replay_checkpoint() -> None:
        checkpoint(primary)
        slow.wait_for_replay(cluster, primary)

    replay_checkpoint()
    for standby in cluster.others(primary):
        checkpoint(standby)
    if planned.process == CHECKPOINTER or planned.queues_commits:
        with Session(primary.conninfo(connect_timeout=10)) as session:
            slow.dirty_ballast(session)
        if planned.member != PRIMARY:
            # A restartpoint needs a new checkpoint record.
            replay_checkpoint()


def slowness(planned: TimedRound, node: NetworkNode) -> contextlib.AbstractContextManager[None]:
    """The block may begin while the server is down."""
    if planned.process == CHECKPOINTER:
        return _long_checkpoint(node, node.data_dir / query_value(node.conninfo(), "SELECT pg_relation_filepath('ballast')"))
    if planned.process == DISK:
        return slow.slow_disk(node, DISK_BYTES_PER_SECOND)
    return slow.slow_downlinks(node.cluster, [node], LINK_MBIT) if planned.process == LINK else _slow_replay(node)


@contextlib.contextmanager
def _long_checkpoint(node: NetworkNode, ballast: Path) -> Iterator[None]:
    # As in `slow.write_ballast_synchronously`, but only for this round.
    subprocess.run(["chattr", "+S", ballast], check=True)
    with slow.slow_checkpointer(node, slow.DIRTY_BYTES // CHECKPOINT_S), UserCheckpoint(node.local_target(tcp_user_timeout=0)):
        yield
    # A reinitialization may have removed the file.
    subprocess.run(["chattr", "-S", ballast], check=False)


@contextlib.contextmanager
def _slow_replay(node: NetworkNode) -> Iterator[None]:
    """Suspends the startup process most of the time. An I/O limit would not affect replay into cached pages."""
    stopping = threading.Event()

    def throttle() -> None:
        while not stopping.is_set():
            with contextlib.suppress(OSError):
                pids = [pid for pid in node.postgres_pids() if b" startup " in Path(f"/proc/{pid}/cmdline").read_bytes()]
                for _ in range(5):
                    signal_all(pids, signal.SIGSTOP)
                    stopping.wait(STARTUP_WAITS_S)
                    signal_all(pids, signal.SIGCONT)
                    stopping.wait(STARTUP_RUNS_S)

    thread = threading.Thread(target=throttle, daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join()
