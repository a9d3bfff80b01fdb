"""A Debian server with a real systemd, booted by systemd-nspawn from an overlay on a shared image."""

import contextlib
import os
import shutil
import signal
import subprocess
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple, Self

from harness.network import Network, ip
from harness.wait import wait_until

ENVIRONMENT = {"PATH": "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root", "LANG": "C.UTF-8"}
# The hierarchies in which systemd tracks processes, with cgroup v2 and with v1.
CGROUP_ROOTS = [path for name in ("", "unified", "systemd") if ((path := Path("/sys/fs/cgroup", name)) / "cgroup.procs").exists()]
# No mount or process outlives this command, which is killed if the test process dies.
CONFINED = ["setpriv", "--pdeathsig=KILL", "unshare", "--mount-proc", "--pid", "--fork", "--kill-child"]
# All servers share /mnt.
BOOT = """
image=$1 machine=$2 name=$3
shift 3
for cgroup; do mkdir -p "$cgroup" && echo 0 >"$cgroup/cgroup.procs"; done
mkdir -p work merged /run/systemd/nspawn
mount -t tmpfs none /run/systemd/nspawn
mount -t overlay overlay -o "lowerdir=$image/root,upperdir=$PWD/disk,workdir=$PWD/work,index=off" merged
systemd-nspawn --boot --directory merged --machine "$machine" --hostname "$name" \
    --register=no --keep-unit --link-journal=no --resolv-conf=off --timezone=off --console=read-only \
    --network-namespace-path "/run/netns/$machine" \
    --bind-ro "$image/packages:/srv/packages" --bind "${PWD%/*}/mnt:/mnt" $OPTIONS
"""
END_MARKER = "--- exit status"
BOOT_TIMEOUT = 180
COMMAND_TIMEOUT = 900


class Result(NamedTuple):
    # The status of the last command that failed, or 0.
    status: int
    output: str


class Server:
    def __init__(self, network: Network, number: int, image: Path, parent: Path) -> None:
        self.name = f"pg{number}"
        self.address = network.add_host(self.name, number)
        # Further options of systemd-nspawn, for the next boot.
        self.options = ""
        self._directory, self._image = parent / self.name, image
        self._namespace = network.namespace(self.name)
        self._running = contextlib.ExitStack()

    def __enter__(self) -> Self:
        files = {
            "hostname": f"{self.name}\n",
            "hosts": f"127.0.0.1 localhost\n127.0.1.1 {self.name}\n",
            "systemd/network/eth0.network": f"[Match]\nName=eth0\n[Network]\nAddress={self.address}/24\nLinkLocalAddressing=no\n",
        }
        etc = self._directory / "disk/etc"
        (etc / "systemd/network").mkdir(parents=True)
        for name, text in files.items():
            (etc / name).write_text(text)
        self._unplug()
        self._boot()
        return self

    def __exit__(self, *_: object) -> None:
        self._running.close()
        with (self._directory / "journal.log").open("w") as log:
            subprocess.run(["journalctl", "--root", self._directory / "disk", "--merge", "-o", "short-precise"], stdout=log, stderr=log, check=False)

    def path(self, absolute: str) -> Path:
        """The location of one of the server's files, until the next reboot."""
        return Path(f"/proc/{self._init}/root{absolute}")

    def reboot(self, network_capabilities: bool = True) -> None:
        """Shuts down through systemd. Returns when commands can run again; services may still be starting."""
        # systemd would wait for the shell, which belongs to no unit.
        self._shell.communicate(timeout=BOOT_TIMEOUT)
        # The signal for poweroff.target.
        os.kill(self._init, signal.SIGRTMIN + 4)
        self._nspawn.wait(BOOT_TIMEOUT)
        self._running.close()
        if not network_capabilities:
            # A container runtime configures the network from the outside.
            ip("-n", self._namespace, "address", "add", f"{self.address}/24", "dev", "eth0")
            ip("-n", self._namespace, "link", "set", "eth0", "up")
        self._boot(network_capabilities)

    def power_off(self) -> None:
        """No process shuts down, and no peer is notified. Writes that were not flushed survive."""
        self._unplug()
        self._running.close()

    def power_on(self) -> None:
        self._boot()

    def reinstall(self) -> None:
        """Boots a server that is off from an empty disk."""
        shutil.rmtree(self._directory / "disk")
        self.__enter__()

    def run(self, commands: str, typed: str = "") -> Result:
        """Runs commands in the server's shell, which keeps its state between calls. `typed` is their input."""
        assert self._shell.stdin and self._shell.stdout
        self.path("/root/.commands").write_text(commands)
        self.path("/root/.input").write_text(typed)
        self._transcript.write(f"$ {commands}\n")
        self._shell.stdin.write(f"set -E; failed=0; trap 'failed=$?' ERR\n. ~/.commands <~/.input\nprintf '\\n{END_MARKER} %s\\n' $failed\n")
        self._shell.stdin.flush()
        deadline = threading.Timer(COMMAND_TIMEOUT, self._nspawn.kill)
        deadline.start()
        lines: list[str] = []
        try:
            for line in self._shell.stdout:
                self._transcript.write(line)
                if line.startswith(END_MARKER):
                    return Result(int(line.removeprefix(END_MARKER)), "".join(lines))
                lines.append(line)
        finally:
            deadline.cancel()
        raise RuntimeError(f"the shell of {self.name} exited with status {self._shell.wait()}: {''.join(lines)}")

    def check(self, commands: str) -> str:
        """Runs commands that must succeed, and returns their output."""
        status, output = self.run(commands)
        assert status == 0, f"{commands} failed on {self.name} with status {status}:\n{output}"
        return output.strip()

    def sql(self, statement: str) -> str:
        return self.check(f'sudo -u postgres psql -XAtq -c "{statement}"')

    def _boot(self, network_capabilities: bool = True) -> None:
        capabilities = "--capability" if network_capabilities else "--drop-capability"
        cgroups = [root / self._namespace for root in CGROUP_ROOTS]
        with contextlib.ExitStack() as running:
            self._transcript = running.enter_context((self._directory / "transcript.log").open("a", buffering=1))
            console = running.enter_context((self._directory / "console.log").open("a"))
            running.callback(wait_until, f"all processes of {self.name} have exited", lambda: all(map(remove_cgroup, cgroups)))
            running.callback(self._unplug)
            command = [*CONFINED, "sh", "-ec", BOOT, "boot", str(self._image), self._namespace, self.name, *map(str, cgroups)]
            environment = ENVIRONMENT | {"OPTIONS": f"{self.options} {capabilities}=CAP_NET_ADMIN,CAP_NET_RAW"}
            self._nspawn = subprocess.Popen(command, cwd=self._directory, env=environment, stdin=subprocess.DEVNULL, stdout=console, stderr=console)
            running.enter_context(killed_on_exit(self._nspawn))
            self._init = wait_until(f"systemd runs on {self.name}", self._find_init, BOOT_TIMEOUT)
            shell = ["nsenter", f"--target={self._init}", "--all", "env", "--chdir=/root", "bash", "--noprofile", "--norc"]
            self._shell = subprocess.Popen(shell, env=ENVIRONMENT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
            # nsenter must reap the shell, or the server's process namespace cannot be removed.
            running.enter_context(self._shell)
            running.callback(self._nspawn.kill)
            is_up = f"systemctl is-active dbus.service; ip address show up | grep -F {self.address}/"
            wait_until(f"{self.name} has booted", lambda: self.check(is_up), BOOT_TIMEOUT, 0.2)
            self._running = running.pop_all()

    def _find_init(self) -> int:
        if self._nspawn.poll() is not None:
            raise RuntimeError(f"{self.name} did not boot: {(self._directory / 'console.log').read_text()}")
        pid = self._nspawn.pid
        for name in ("sh", "systemd-nspawn", "systemd"):
            children = subprocess.run(["pgrep", "-xoP", str(pid), name], capture_output=True, check=False).stdout
            assert children, f"{name} is not running"
            pid = int(children)
        return pid

    def _unplug(self) -> None:
        """The network namespace outlives a boot, but a server that is off has no addresses."""
        ip("-n", self._namespace, "link", "set", "eth0", "down")
        ip("-n", self._namespace, "address", "flush", "eth0")


@contextlib.contextmanager
def killed_on_exit(process: subprocess.Popen[bytes]) -> Iterator[None]:
    try:
        yield
    finally:
        process.kill()
        process.wait()


def remove_cgroup(cgroup: Path) -> bool:
    """Raises `OSError` while the cgroup has processes."""
    for directory, _, _ in os.walk(cgroup, topdown=False):
        os.rmdir(directory)
    return True
