"""Starting, finding and signalling processes. Servers run as `postgres` if the caller is root."""

import contextlib
import ctypes
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path

from harness.wait import wait_until

Argument = str | Path
Process = subprocess.Popen[bytes]

KILL_TIMEOUT = 20


def unprivileged(command: Sequence[Argument], capabilities: Sequence[str] = ()) -> list[Argument]:
    """Wraps a command so that it runs as `postgres`, with the given capabilities."""
    if os.geteuid() != 0:
        return list(command)
    names = ",".join(f"+{name}" for name in capabilities)
    keep = [f"--inh-caps={names}", f"--ambient-caps={names}"] if names else []
    return ["setpriv", "--reuid=postgres", "--regid=postgres", "--init-groups", *keep, "env", "HOME=/tmp", *command]


def clock_set_back(seconds: int) -> dict[str, str]:
    """The environment for a process whose wall clock is behind.

    The process must exit normally, or libfaketime leaves its shared memory behind.
    """
    (library,) = Path("/usr/lib").glob("*/faketime/libfaketimeMT.so.1")
    return {"LD_PRELOAD": str(library), "FAKETIME": f"-{seconds}", "FAKETIME_DONT_FAKE_MONOTONIC": "1"}


def chown_to_postgres(path: Argument) -> None:
    if os.geteuid() == 0:
        shutil.chown(path, "postgres", "postgres")


def spawn(command: Sequence[Argument], log: Path, new_session: bool = False) -> Process:
    """Starts a server that appends its output to `log`. A new session shields it from Ctrl-C."""
    with log.open("a") as output:
        # Patroni cannot start PostgreSQL from a directory that the user postgres cannot enter.
        return subprocess.Popen(command, cwd="/", stdin=subprocess.DEVNULL, stdout=output, stderr=output, start_new_session=new_session)


def clear_dcs_environment() -> None:
    """The caller's own Consul or Kubernetes configuration must not reach an agent."""
    for name in list(os.environ):
        if name.startswith(("CONSUL_", "KUBERNETES_", "KUBECONFIG", "PATRONI_")):
            del os.environ[name]


def exit_on_sigterm() -> None:
    """Makes SIGTERM unwind the stack like Ctrl-C, so that servers are stopped."""
    signal.signal(signal.SIGTERM, signal.default_int_handler)


def find_processes(matches: Callable[[Path], bool]) -> set[int]:
    """Returns the other processes whose directory in /proc satisfies `matches`."""
    found = set()
    for pid in filter(str.isdigit, os.listdir("/proc")):
        # The process can exit at any moment.
        with contextlib.suppress(OSError):
            if matches(Path("/proc", pid)):
                found.add(int(pid))
    return found - {os.getpid()}


def signal_all(pids: Iterable[int], number: signal.Signals) -> None:
    for pid in pids:
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, number)


def kill_all(find: Callable[[], Collection[int]]) -> None:
    """Sends SIGKILL until `find` returns nothing, because a process can fork in the meantime."""

    def none_left() -> bool:
        pids = find()
        signal_all(pids, signal.SIGKILL)
        return not pids

    wait_until("killed processes exit", none_left, KILL_TIMEOUT, 0.01, ignore=())


def freeze_all(find: Callable[[], Collection[int]]) -> None:
    """Sends SIGSTOP until `find` returns no new process."""
    frozen: set[int] = set()
    while new := set(find()) - frozen:
        signal_all(new, signal.SIGSTOP)
        frozen |= new


@contextlib.contextmanager
def frozen(find: Callable[[], Collection[int]]) -> Iterator[None]:
    """Freezes processes for the duration of the block. Those that were already stopped remain so."""
    stopped = find_processes(lambda process: b"\nState:\tT" in (process / "status").read_bytes())
    freeze_all(find)
    try:
        yield
    finally:
        # Youngest first, so as not to undo a SIGSTOP that a resumed agent sends to its server.
        signal_all(sorted(set(find()) - stopped, reverse=True), signal.SIGCONT)


def cpu_seconds(pid: int) -> float:
    """CPU time of all threads. The 10 ms resolution of /proc is too coarse for an idle agent."""
    clock = ctypes.c_int()
    if error := ctypes.CDLL(None).clock_getcpuclockid(pid, ctypes.byref(clock)):
        raise OSError(error, os.strerror(error))
    return time.clock_gettime(clock.value)


def resident_mib(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS")) / 1024
