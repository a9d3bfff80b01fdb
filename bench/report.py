"""Markdown output. Each benchmark owns one marked part of docs/reference/performance.md."""

import os
import platform
import subprocess
import sys
from collections.abc import Iterable, Sequence, Sized
from pathlib import Path

from harness.paths import REPOSITORY
from harness.products import patroni_version, postgres_bin_dir

PAGE = REPOSITORY / "docs/reference/performance.md"


def row(cells: Sequence[str]) -> str:
    return f"| {' | '.join(cells)} |"


def header(cells: Sequence[str]) -> list[str]:
    return [row(cells), row(["---"] * len(cells))]


def measured_by(name: str, alone: bool) -> str:
    return f"Measured by `make bench NAME={name}`" + ("" if alone else f" against Patroni {patroni_version()}")


def round_count(series: Iterable[Sized]) -> str:
    """The number of rounds that were completed, which is a range if some failed."""
    counts = sorted({len(values) for values in series}) or [0]
    return f"{counts[0]} to {counts[-1]} rounds" if len(counts) > 1 else "1 round" if counts == [1] else f"{counts[0]} rounds"


def machine() -> str:
    cpuinfo = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.split(":")[1].strip() for line in cpuinfo if line.startswith("model name")), "unknown")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    etcd = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0].split()[-1]
    linux, postgres = platform.release().split("-")[0], postgres_bin_dir().parent.name
    return f"{os.cpu_count()} cores ({model}), {memory:.0f} GiB, Linux {linux}, PostgreSQL {postgres}, etcd {etcd}"


def split_page(name: str) -> tuple[str, str, str]:
    """The text before, of and after a benchmark's part."""
    begin, end = f"<!-- benchmark: {name} -->\n", f"<!-- end of benchmark: {name} -->\n"
    before, rest = PAGE.read_text().split(begin)
    part, after = rest.split(end)
    return before + begin, part, end + after


def publish(name: str, text: str, save: bool, unsaved_lines: Sequence[str] = ()) -> None:
    """Prints a result, and saves it on request."""
    print(text, flush=True)
    if save:
        before, _, after = split_page(name)
        part = "".join(f"{line}\n" for line in text.strip().splitlines() if not line.startswith(tuple(unsaved_lines)))
        PAGE.write_text(before + part + after)


def exit_if_missed(misses: Sequence[str]) -> None:
    """Exits with status 1 if a measurement failed or missed its target."""
    if misses:
        sys.exit("\n".join(["missed:", *misses]))
