"""The acknowledged commits of a run, and the evidence of split-brain in them.

A run can last for hours, so commits are kept in a file and only summarized in memory.
"""

import itertools
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, TextIO


def wall_clock(monotonic: float) -> str:
    """Formats a monotonic time like the timestamps in the server logs."""
    at = time.time() - time.monotonic() + monotonic
    return time.strftime("%H:%M:%S", time.gmtime(at)) + f".{int(at % 1 * 1000):03d}"


class Commit(NamedTuple):
    id: int
    server: str
    timeline: int
    sent_at: float
    acknowledged_at: float

    def __str__(self) -> str:
        return f"row {self.id}, acknowledged by {self.server} on timeline {self.timeline} at {wall_clock(self.acknowledged_at)}"


class Term(NamedTuple):
    """The commits of one server on one timeline. Every promotion starts a new timeline."""

    timeline: int
    server: str
    first_acknowledged_at: float
    last_sent_at: float


class SplitBrain(NamedTuple):
    seconds: float
    evidence: str


class History:
    def __init__(self, file: TextIO) -> None:
        self.latest: Commit | None = None
        self.stale_reads: list[str] = []
        self._file = file
        self._terms: dict[tuple[int, str], Term] = {}
        self._lock = threading.Lock()

    def add(self, commit: Commit) -> None:
        key = (commit.timeline, commit.server)
        with self._lock:
            self.latest = commit
            term = self._terms.get(key) or Term(*key, commit.acknowledged_at, commit.sent_at)
            self._terms[key] = term._replace(last_sent_at=max(term.last_sent_at, commit.sent_at))
        self.log(commit)

    def log(self, commit: Commit) -> None:
        """Records an acknowledgement without treating it as a write."""
        with self._lock:
            self._file.write(f"{commit.id} {commit.server} {commit.timeline} {commit.sent_at:.6f} {commit.acknowledged_at:.6f}\n")

    def commits(self) -> Iterator[Commit]:
        with self._lock:
            self._file.flush()
            size = self._file.tell()
        with Path(self._file.name).open() as lines:
            # A writer may be appending a line, so reading stops at the flushed size.
            while size > 0:
                line = lines.readline()
                size -= len(line)
                row_id, server, timeline, sent_at, acknowledged_at = line.split()
                yield Commit(int(row_id), server, int(timeline), float(sent_at), float(acknowledged_at))

    def add_missed_read(self, server: str, timeline: int, sent_at: float, missed: Commit) -> None:
        """A primary did not return a commit. On a newer timeline, that is data loss instead."""
        if timeline <= missed.timeline:
            self.stale_reads.append(f"stale read on {server}, timeline {timeline}, at {wall_clock(sent_at)}: missed {missed}")

    def split_brains(self) -> list[SplitBrain]:
        """Finds pairs of servers that were writable at the same time.

        A write that was sent to the old primary after the new primary's first acknowledgement must
        fail. Two servers that write on the same timeline are a split-brain regardless of timing.
        """
        with self._lock:
            terms = sorted(self._terms.values())
        return [
            self._describe(old, new)
            for old, new in itertools.combinations(terms, 2)
            if old.server != new.server and (old.timeline == new.timeline or old.last_sent_at > new.first_acknowledged_at)
        ]

    def _describe(self, old: Term, new: Term) -> SplitBrain:
        of_old_term = (commit for commit in self.commits() if (commit.server, commit.timeline) == (old.server, old.timeline))
        late = [commit for commit in of_old_term if commit.sent_at > new.first_acknowledged_at]
        period = f" from {wall_clock(late[0].sent_at)} to {wall_clock(late[-1].acknowledged_at)}" if late else ""
        evidence = (
            f"{old.server} acknowledged {len(late)} commits on timeline {old.timeline}{period}, "
            f"{new.server} its first on timeline {new.timeline} at {wall_clock(new.first_acknowledged_at)}"
        )
        return SplitBrain(late[-1].acknowledged_at - late[0].sent_at if late else 0, evidence)
