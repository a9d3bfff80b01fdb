"""Checks a cluster through SQL only, without knowledge of pgherd or of the faults.

An application writes to whichever server accepts writes. Two probes on each node's own host read
and write continuously, so that a partitioned primary is observed too. A write without a response
has an unknown outcome, and its id is not used again, except by one more client on each host. That
one repeats the write idempotently, and counts a successful retry as an acknowledgement.
"""

import contextlib
import itertools
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Self

from harness.clients import Ack, Failure, Pacing, Session, Target, Writer, query

from .history import Commit, History

# Each writer has its own block of ids, so its acknowledged ids form a few long ranges.
IDS_PER_WRITER = 10**12
APPLICATION_TIMEOUT = 3
# One probe reconnects quickly. The other waits, so that it is the first client of a thawed server.
PROBE_TIMEOUTS = (3, 60)
# A shorter gap between two writes does not count as downtime.
MIN_DOWNTIME = 1
FULL_SCAN_TIMEOUT = 60

TIMELINE = "left(pg_walfile_name(pg_current_wal_insert_lsn()), 8)"
WRITE = f"INSERT INTO ledger (id) VALUES ($1) RETURNING {TIMELINE}"
# Also returns whether this attempt wrote the row.
IDEMPOTENT_WRITE = f"""WITH written AS (INSERT INTO ledger (id) VALUES ($1) ON CONFLICT DO NOTHING RETURNING id)
    SELECT {TIMELINE}, EXISTS (SELECT FROM written)"""
READ = f"SELECT CASE WHEN pg_is_in_recovery() THEN NULL ELSE {TIMELINE} END, EXISTS (SELECT FROM ledger WHERE id = $1)"
RANGES = "unnest($1::bigint[], $2::bigint[]) AS range (first, last)"
CHECKSUM = f"SELECT count(*), sum(hashint8(id)) FROM {RANGES} JOIN ledger ON id BETWEEN first AND last"
MISSING = f"""SELECT number FROM {RANGES} CROSS JOIN LATERAL generate_series(first, last) AS number
    WHERE (SELECT count(*) FROM ledger WHERE id BETWEEN first AND last) <= last - first AND NOT EXISTS (SELECT FROM ledger WHERE id = number)"""

# The first and the last id, both inclusive.
IdRange = tuple[int, int]


def as_arrays(ranges: Sequence[IdRange]) -> list[str]:
    return ["{" + ",".join(str(ids[end]) for ids in ranges) + "}" for end in (0, 1)]


def split_range(ids: IdRange, sorted_gaps: Sequence[int]) -> Iterator[IdRange]:
    first, last = ids
    for gap in sorted_gaps:
        if first <= gap <= last:
            if first < gap:
                yield first, gap - 1
            first = gap + 1
    if first <= last:
        yield first, last


class RecordingWriter(Writer):
    """Sends its commits to the history, and keeps only ranges of ids in memory."""

    statement = WRITE

    def __init__(self, history: History, block: int, targets: Sequence[Target], pause: float, timeout: float) -> None:
        self.history = history
        self.first_id = block * IDS_PER_WRITER + 1
        self.last_id = self.first_id - 1
        self.latest: Commit | None = None
        self.downtimes: list[float] = []
        self._ranges: list[IdRange] = []
        self._lock = threading.Lock()
        super().__init__(*targets, pacing=Pacing(pause, pause, pause), timeout=timeout, statement=self.statement, ids=iter(self._next_id, None))

    def _next_id(self) -> int:
        self.last_id += 1
        return self.last_id

    def record_ack(self, ack: Ack) -> None:
        commit = Commit(ack.id, ack.target, int(ack.returned[0], 16), ack.sent_at, ack.at)
        self._remember(ack.id)
        self.history.add(commit)
        if self.latest and ack.at - self.latest.acknowledged_at > MIN_DOWNTIME:
            self.downtimes.append(ack.at - self.latest.acknowledged_at)
        self.latest = commit

    def _remember(self, row_id: int) -> None:
        with self._lock:
            extends_range = self._ranges and self._ranges[-1][1] == row_id - 1
            self._ranges.append((self._ranges.pop()[0] if extends_range else row_id, row_id))

    def record_failure(self, failure: Failure) -> None:
        """Failures are expected, and too many to keep."""

    def acknowledged(self) -> list[IdRange]:
        with self._lock:
            return list(self._ranges)

    def forget(self, sorted_ids: Sequence[int]) -> None:
        with self._lock:
            self._ranges = [part for ids in self._ranges for part in split_range(ids, sorted_ids)]


class Probe(RecordingWriter):
    """Reads the latest commit of any writer from one server, and writes if that is a primary."""

    def step(self, session: Session, target: Target) -> float:
        latest, sent_at = self.history.latest, time.monotonic()
        timeline, found = session.query(READ, latest.id if latest else 0, timeout=self.timeout)[0]
        if timeline and latest and not found:
            self.history.add_missed_read(target.name, int(timeline, 16), sent_at, latest)
        if time.monotonic() - sent_at > MIN_DOWNTIME:
            # The server was frozen. It may have missed commits since, so read again at once.
            return 0
        return super().step(session, target) if timeline else self.pacing.after_standby


class RetryingWriter(RecordingWriter):
    """Repeats a write until it succeeds. A retry that finds its row does not wait for a standby."""

    statement = IDEMPOTENT_WRITE
    retries_without_write = 0
    _acknowledged_id = 0

    def step(self, session: Session, target: Target) -> float:
        in_recovery = session.query("SELECT pg_is_in_recovery()", timeout=self.timeout)[0][0]
        return self.pacing.after_standby if in_recovery else super().step(session, target)

    def _next_id(self) -> int:
        is_unconfirmed = self.last_id >= self.first_id and self.last_id != self._acknowledged_id
        return self.last_id if is_unconfirmed else super()._next_id()

    def record_ack(self, ack: Ack) -> None:
        self._acknowledged_id = ack.id
        if ack.returned[1]:
            super().record_ack(ack)
            return
        # Finding a row does not show that the server can commit, so it is no evidence of split-brain.
        self.retries_without_write += 1
        self._remember(ack.id)
        self.history.log(Commit(ack.id, ack.target, int(ack.returned[0], 16), ack.sent_at, ack.at))


class Checker:
    def __init__(self, local_targets: Sequence[Target], history: History, synchronous: bool, slowdown: float = 1) -> None:
        """`slowdown` multiplies the pauses of all clients."""
        self.history, self.synchronous = history, synchronous
        self.lost_count = 0
        self._conninfos = {target.name: target.conninfo for target in local_targets}
        remote_targets = [replace(target, namespace=None) for target in local_targets]
        self.application = RecordingWriter(history, 0, remote_targets, 0.02 * slowdown, APPLICATION_TIMEOUT)
        probes = enumerate(itertools.product(local_targets, PROBE_TIMEOUTS), 1)
        self._writers = [self.application, *(Probe(history, block, [target], 0.05 * slowdown, timeout) for block, (target, timeout) in probes)]
        blocks = enumerate(local_targets, len(self._writers))
        self.retrying = [RetryingWriter(history, block, [target], 0.05 * slowdown, PROBE_TIMEOUTS[1]) for block, target in blocks]
        self._writers += self.retrying
        self._running = contextlib.ExitStack()

    def __enter__(self) -> Self:
        for writer in self._writers:
            self._running.enter_context(writer)
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()

    def acknowledged_count(self) -> int:
        return self.lost_count + sum(last - first + 1 for writer in self._writers for first, last in writer.acknowledged())

    def primary(self) -> str:
        """The name of the server that acknowledged the latest write."""
        assert self.history.latest
        return self.history.latest.server

    def assert_recovered(self, since: float) -> None:
        """The application has written since then, and all servers have the same rows."""
        latest = self.application.latest
        assert latest and latest.sent_at >= since, "the application cannot write"
        for name, conninfo in self._conninfos.items():
            assert query(conninfo, "SELECT id FROM ledger WHERE id = $1", latest.id), f"{name} does not have {latest}"
        if self.synchronous:
            standbys = query(self._conninfos[latest.server], "SELECT pid FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')")
            assert standbys, f"{latest.server} has no synchronous standby"
        # This includes the writes with unknown outcome.
        attempted = as_arrays([(writer.first_id, writer.last_id) for writer in self._writers])
        checksums = {name: query(conninfo, CHECKSUM, *attempted, timeout=FULL_SCAN_TIMEOUT)[0] for name, conninfo in self._conninfos.items()}
        assert len(set(checksums.values())) == 1, f"the servers have different rows: {checksums}"

    def collect_lost_ids(self) -> list[int]:
        """The acknowledged ids that were lost since the last call. Needs a recovered cluster."""
        ranges = [ids for writer in self._writers for ids in writer.acknowledged()]
        lost = sorted(row[0] for row in query(self._conninfos[self.primary()], MISSING, *as_arrays(ranges), timeout=FULL_SCAN_TIMEOUT))
        for writer in self._writers:
            writer.forget(lost)
        self.lost_count += len(lost)
        return lost
