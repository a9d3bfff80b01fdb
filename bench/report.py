"""Markdown output. Each benchmark owns one marked part of docs/reference/performance.md."""

import os
import platform
import subprocess
import sys
from collections.abc import Sequence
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


def machine() -> str:
    cpuinfo = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.split(":")[1].strip() for line in cpuinfo if line.startswith("model name")), "unknown")
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    etcd = subprocess.check_output(["etcd", "--version"], text=True).splitlines()[0].split()[-1]
    linux, postgres = platform.release().split("-")[0], postgres_bin_dir().parent.name
    return f"{os.cpu_count()} cores ({model}), {memory:.0f} GiB, Linux {linux}, PostgreSQL {postgres}, etcd {etcd}"


def publish(name: str, text: str, save: bool, misses: Sequence[str] = (), unsaved_lines: Sequence[str] = ()) -> None:
    """Prints a result, saves it on request, and exits with status 1 if a target was missed."""
    print(text)
    if save:
        begin, end = f"<!-- benchmark: {name} -->\n", f"<!-- end of benchmark: {name} -->\n"
        before, rest = PAGE.read_text().split(begin)
        _, after = rest.split(end)
        part = "".join(f"{line}\n" for line in text.strip().splitlines() if not line.startswith(tuple(unsaved_lines)))
        PAGE.write_text(f"{before}{begin}{part}{end}{after}")
    if misses:
        sys.exit("\n".join(["missed:", *misses]))
