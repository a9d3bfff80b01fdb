"""Writing WAL much faster than a workload does, and listing the WAL that an archive needs."""

import os
from collections.abc import Sequence

from harness.node import Node
from harness.wait import wait_until

SEGMENT_BYTES = 16 << 20


def free_segments(node: Node) -> int:
    usage = os.statvfs(node.data_dir)
    return usage.f_bavail * usage.f_frsize // SEGMENT_BYTES


def write_segment(primary: Node) -> None:
    primary.query("SELECT pg_logical_emit_message(false, 'test', ''), pg_switch_wal()")


def write_wal(primary: Node, segments: int, *, sparing: Sequence[Node]) -> None:
    """Waits for disk space and replay on these members, so that the result does not depend on the machine's speed."""
    for _ in range(segments):
        wait_until(f"{sparing} have disk space", lambda: all(free_segments(node) >= 2 for node in sparing), 60)
        write_segment(primary)
        _wait_for_replay(primary, sparing)


def _wait_for_replay(primary: Node, standbys: Sequence[Node]) -> None:
    end = primary.scalar("SELECT pg_current_wal_flush_lsn()::text")
    names = ", ".join(f"'{node.name}'" for node in standbys)
    replayed = f"SELECT bool_and(replay_lsn >= '{end}') IS NOT FALSE FROM pg_stat_replication WHERE application_name IN ({names})"
    wait_until("the standbys replay the WAL", lambda: primary.scalar(replayed))


def files_for_recovery(primary: Node) -> set[str]:
    """The history files and complete segments that lead from `initdb` to the primary's current position."""
    current = primary.scalar("SELECT pg_walfile_name(pg_current_wal_lsn() + 1)")
    history = primary.scalar(f"SELECT pg_read_file('pg_wal/{current[:8]}.history')") if int(current[:8], 16) > 1 else ""
    ends = []
    for fields in (line.split() for line in history.splitlines() if line.strip() and not line.startswith("#")):
        high, low = (int(part, 16) for part in fields[1].split("/"))
        ends.append((int(fields[0]), (high << 32 | low) // SEGMENT_BYTES))
    per_id = (1 << 32) // SEGMENT_BYTES
    ends.append((int(current[:8], 16), int(current[8:16], 16) * per_id + int(current[16:], 16)))

    files, start = {f"{timeline:08X}.history" for timeline, _ in ends[1:]}, 1
    for timeline, end in ends:
        # The segment in which a timeline ends is completed on the next one.
        files |= {f"{timeline:08X}{number // per_id:08X}{number % per_id:08X}" for number in range(start, end)}
        start = end
    return files
