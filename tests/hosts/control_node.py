"""Ansible's control node, with a copy of config/ansible, and the signed repository."""

import contextlib
import functools
import os
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

import yaml

from harness.paths import REPOSITORY
from manual.server import COMMAND_TIMEOUT, Server

# The test's own address in the network of the servers.
ADDRESS = "10.0.0.254"


class Run(NamedTuple):
    status: int
    output: str
    # Sampled from all processes during the run.
    command_lines: str

    @property
    def recap(self) -> str:
        return self.output.rpartition("PLAY RECAP")[2]


class ControlNode:
    def __init__(self, directory: Path, url: str) -> None:
        self._directory = directory
        self.inventory = yaml.safe_load((directory / "inventory.yml").read_text())
        self.variables = self.inventory["pgherd"]["vars"]
        self.variables |= {"pgherd_repository_url": url, "pgherd_timeout": 180, "ansible_user": "admin"}
        subprocess.run(["ssh-keygen", "-qN", "", "-t", "ed25519", "-f", directory / "id"], check=True)
        (directory / "signing-key.asc").write_bytes(throwaway_key())

    def publish(self, package: Path) -> None:
        directory = self._directory
        subprocess.run(["sh", REPOSITORY / "scripts/repository", directory / "public", directory / "signing-key.asc", package], check=True)
        shutil.copy(directory / "public/pgherd.asc", directory)

    def provision(self, server: Server) -> Server:
        """Adds what a cloud image has: SSH, Python and a user who may run sudo."""
        server.check(f"""
            apt-get update && apt-get install -y openssh-server python3
            useradd --create-home admin && mkdir ~admin/.ssh
            echo '{(self._directory / "id.pub").read_text()}' >~admin/.ssh/authorized_keys
            echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
            systemctl start ssh""")
        return server

    def add_host(self, group: str, server: Server) -> None:
        self.inventory["pgherd"]["children"].setdefault(group, {"hosts": {}})["hosts"][server.name] = {"ansible_host": server.address}

    def run(self, *arguments: str) -> Run:
        (self._directory / "inventory.yml").write_text(yaml.safe_dump(self.inventory, sort_keys=False))
        command = [Path(sys.executable).with_name("ansible-playbook"), "-vvv", "-i", "inventory.yml", "playbook.yml", *arguments]
        # The path of a socket is limited to 108 bytes, and a connection must not outlive a server.
        with tempfile.TemporaryDirectory(dir="/tmp") as sockets, sampled_command_lines() as lines:
            environment = os.environ | {
                "ANSIBLE_HOME": str(self._directory / "home"),
                "ANSIBLE_SSH_CONTROL_PATH_DIR": sockets,
                "ANSIBLE_SSH_ARGS": "-F none -i id -o ControlMaster=auto -o ControlPersist=15s -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null",
                "LC_ALL": "C.UTF-8",
            }
            done = subprocess.run(
                command, cwd=self._directory, env=environment, input="", capture_output=True, text=True, timeout=COMMAND_TIMEOUT, check=False
            )
        with (self._directory / "ansible.log").open("a") as log:
            log.write(done.stderr + done.stdout)
        return Run(done.returncode, done.stderr + done.stdout, "\n".join(lines))

    def apply(self) -> Run:
        run = self.run()
        assert run.status == 0, run.output[-5000:]
        return run


@contextlib.contextmanager
def control_node(directory: Path) -> Iterator[ControlNode]:
    shutil.copytree(REPOSITORY / "config/ansible", directory)
    with ThreadingHTTPServer((ADDRESS, 0), functools.partial(QuietHandler, directory=directory / "public")) as server:
        threading.Thread(target=server.serve_forever).start()
        try:
            yield ControlNode(directory, f"http://{ADDRESS}:{server.server_port}")
        finally:
            server.shutdown()


class QuietHandler(SimpleHTTPRequestHandler):
    def log_message(self, *_: object) -> None:
        pass


def throwaway_key() -> bytes:
    with tempfile.TemporaryDirectory(dir="/tmp") as home:
        gpg = ["gpg", "--homedir", home, "--batch", "--quiet", "--passphrase", ""]
        try:
            subprocess.run([*gpg, "--quick-generate-key", "test", "ed25519", "sign"], capture_output=True, check=True)
            return subprocess.check_output([*gpg, "--armor", "--export-secret-keys"])
        finally:
            subprocess.run(["gpgconf", "--homedir", home, "--kill", "gpg-agent"], check=True)


@contextlib.contextmanager
def sampled_command_lines() -> Iterator[set[str]]:
    lines: set[str] = set()
    stopped = threading.Event()

    def sample() -> None:
        while not stopped.wait(0.2):
            for pid in filter(str.isdigit, os.listdir("/proc")):
                with contextlib.suppress(OSError):
                    lines.add(Path("/proc", pid, "cmdline").read_text(errors="replace"))

    thread = threading.Thread(target=sample)
    thread.start()
    try:
        yield lines
    finally:
        stopped.set()
        thread.join()
