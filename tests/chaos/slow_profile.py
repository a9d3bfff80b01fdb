"""Makes the cluster of a chaos run behave like a large database."""

import contextlib
import re
from typing import Self

from harness import slow
from harness.clients import Session, Target
from harness.network_cluster import NetworkCluster
from harness.workload import Job

CHECKPOINT_S = 40
# Leaves time for short checkpoints, which the workload's batch job needs.
DIRTY_INTERVAL_S = 60
DISK_BYTES_PER_SECOND = 20 * slow.MB
ARCHIVE_SECONDS_PER_SEGMENT = 10
FILE_COUNT = 5000


class BallastUpdates(Job):
    label = "updates of the ballast"

    def step(self, session: Session, target: Target) -> float:
        slow.dirty_ballast(session)
        self.count += 1
        return DIRTY_INTERVAL_S


class SlowProfile:
    """Create it before entering the cluster, and enter it when the cluster is healthy."""

    def __init__(self, cluster: NetworkCluster) -> None:
        self._cluster = cluster
        self._updates = BallastUpdates(cluster.nodes)
        self._limits = contextlib.ExitStack()
        slow.configure_slow_archiving(cluster, ARCHIVE_SECONDS_PER_SEGMENT)

    def create_tables(self) -> None:
        """Call it before the workload creates its logical slot, which would have to decode all of this."""
        primary = self._cluster.wait_healthy()
        slow.create_many_files(primary, FILE_COUNT)
        slow.create_ballast(primary)
        slow.wait_for_replay(self._cluster, primary)

    def __enter__(self) -> Self:
        self.prepare_round()
        with contextlib.ExitStack() as limits:
            limits.enter_context(slow.shaped_links(self._cluster))
            for node in self._cluster.nodes:
                limits.enter_context(slow.slow_disk(node, DISK_BYTES_PER_SECOND, except_checkpointer=True))
                limits.enter_context(slow.slow_checkpointer(node, slow.DIRTY_BYTES // CHECKPOINT_S))
            limits.enter_context(self._updates)
            self._limits = limits.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._limits.close()

    def prepare_round(self) -> None:
        """A member that was reinitialized has a new ballast file. Needs a recovered cluster."""
        for node in self._cluster.nodes:
            slow.write_ballast_synchronously(node)

    def counts(self) -> dict[str, object]:
        logs = "".join(node.postgres_log.read_text(errors="replace") for node in self._cluster.nodes if node.postgres_log.exists())
        seconds = [float(total) for total in re.findall(r"(?:checkpoint|restartpoint) complete.* total=([\d.]+) s", logs)]
        long_count = sum(total >= CHECKPOINT_S / 2 for total in seconds)
        return {self._updates.label: self._updates.count, "long checkpoints": f"{long_count}, the longest {max(seconds, default=0):.0f} s"}
