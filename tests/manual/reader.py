"""Follows manual pages as a reader does, on a build machine and three servers."""

import os
import re
import subprocess
from dataclasses import dataclass
from pathlib import Path

from harness.paths import REPOSITORY
from harness.wait import wait_until

from . import pages
from .pages import BUILD_MACHINE
from .server import Result, Server

QUICKSTART = "docs/start/quickstart.md"
EXTERNAL_ETCD = "docs/operate/external-etcd.md"
STUBS = Path(__file__).resolve().with_name("stubs")
# These commands only observe the cluster, so they are polled until it has the state on the page.
READ_ONLY = re.compile(r"pgherd (list|status|topology|history|show-config|dsn|explain|events|version)\b|endpoint health|curl -s \S+$")
STATE_TIMEOUT = 300
JOIN_TOKEN = re.compile(r"^pgherd\d-\S+$", re.MULTILINE)
# Either replica can become the synchronous standby. The examples show a cluster in which pg3 does not.
PREFER_AS_SYNC_STANDBY = "sudo sed -i '1a tags: {sync_priority: 2}' /etc/pgherd/pgherd.yml"
LAST_COLUMN = re.compile(r"[^|\n]*\|$", re.MULTILINE)


@dataclass
class Reader:
    checkout: Path
    servers: dict[str, Server]
    # The join token that a command has printed.
    clipboard: str = ""

    def follow(self, page: str, before: str | None = None, tool: str | None = None, after: str | None = None) -> None:
        """Runs the blocks of a page between the headings `after` and `before`, with the given backup tool."""
        skipped = len(pages.blocks(page, after)) if after else 0
        for block in pages.blocks(page, before)[skipped:]:
            if block.tool in (None, tool):
                self.follow_block(block)

    def follow_block(self, block: pages.Block) -> None:
        print(f"\n  {block} {block.location.lower()}", end="")
        for machine in block.machines:
            if all(READ_ONLY.search(command) for command in block.commands.splitlines()):
                wait_until(f"{block} matches the page", lambda: self._check(block, machine), STATE_TIMEOUT, 0.5)
            else:
                self._check(block, machine)
            if block.page == QUICKSTART and "pgherd init" in block.commands and machine != "pg3":
                self.run(machine, PREFER_AS_SYNC_STANDBY)

    def run(self, machine: str, commands: str) -> str:
        """Runs commands that must succeed, and copies or pastes the join token."""
        typed = self.clipboard if "--join" in commands else ""
        status, output = self._build(commands) if machine == BUILD_MACHINE else self.servers[machine].run(commands, typed)
        assert status == 0, f"{commands} failed on {machine} with status {status}:\n{output}"
        if token := JOIN_TOKEN.search(output):
            self.clipboard = token[0]
        return output

    def _check(self, block: pages.Block, machine: str) -> bool:
        output = self.run(machine, block.commands)
        if block.output is not None:
            if "| sync_priority: 2 |" in output:
                output = LAST_COLUMN.sub("", output)
            assert pages.normalize(output) == pages.normalize(block.output), f"{block} printed different output on {machine}:\n{output}"
        return True

    def _build(self, commands: str) -> Result:
        environment = os.environ | {"PATH": f"{STUBS}:{os.environ['PATH']}", "SERVERS": str(self.checkout.parent), "REPOSITORY": str(REPOSITORY)}
        result = subprocess.run(["bash", "-ec", commands], cwd=self.checkout, env=environment, capture_output=True, text=True, check=False)
        return Result(result.returncode, result.stdout + result.stderr)
