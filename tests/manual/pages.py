"""Extracts the commands of a manual page, and the output that the page shows for them."""

import dataclasses
import re
from collections import Counter

from harness.paths import REPOSITORY

BUILD_MACHINE = "the build machine"
FENCE = re.compile(r"^```(\w*)\n(.*?)^```$", re.MULTILINE | re.DOTALL)
LOCATION = re.compile(r"# (Where you build|On (?:every server|any server|pg\d(?: and pg\d)?))(?:, with (\w+))?$")


@dataclasses.dataclass
class Block:
    page: str
    line: int
    location: str
    commands: str
    # The backup tool that the commands apply to, if any.
    tool: str | None = None
    output: str | None = None

    def __str__(self) -> str:
        return f"{self.page}:{self.line}"

    @property
    def machines(self) -> list[str]:
        special = {"Where you build": [BUILD_MACHINE], "On every server": ["pg1", "pg2", "pg3"], "On any server": ["pg1"]}
        return special.get(self.location, self.location.removeprefix("On ").split(" and "))


def count_commands(blocks: list[Block]) -> Counter[str]:
    """The number of commands on each machine. Each part of a pipeline or list is a command."""
    counts: Counter[str] = Counter()
    for block in blocks:
        text = re.sub(r"\\\n|<<END\n.*?\nEND", "", block.commands.strip(), flags=re.DOTALL)
        counts.update(block.machines * len(re.split(r"\n|&&|\|\|?|;", text)))
    return counts


def blocks(page: str, before: str | None = None) -> list[Block]:
    """The shell blocks that name a location, up to a heading. An adjacent text block is output."""
    text = (REPOSITORY / page).read_text()
    if before:
        text = text[: text.index(f"\n{before}\n")]
    found: list[Block] = []
    end = None
    for fence in FENCE.finditer(text):
        language, content = fence.groups()
        first_line, _, commands = content.partition("\n")
        if language == "sh" and (location := LOCATION.match(first_line)):
            found.append(Block(page, text.count("\n", 0, fence.start()) + 1, location[1], commands, location[2]))
            end = fence.end()
        elif language == "text" and end is not None and not text[end : fence.start()].strip():
            found[-1].output = content
    return found


def scripts(page: str, section: str) -> list[str]:
    """The shell blocks of one section."""
    text = (REPOSITORY / page).read_text().split(f"\n{section}\n")[1].split("\n## ")[0]
    return [content for language, content in FENCE.findall(text) if language == "sh"]


def commands(page: str, section: str | None = None) -> list[str]:
    """Every line of every shell block of the page or of one section, without comments."""
    text = (REPOSITORY / page).read_text()
    if section:
        text = text.split(f"\n{section}\n")[1].split("\n## ")[0]
    fences = FENCE.findall(text)
    lines = [line for language, content in fences if language == "sh" for line in content.splitlines()]
    return [command for line in lines if (command := re.sub(r"(^|\s)#.*", "", line).strip())]


def normalize(output: str) -> list[str]:
    """Removes what differs between runs: numbers, LSNs, times and table borders."""
    text = re.sub(r"\b[0-9A-F]+/[0-9A-F]+\b", "0", output)
    text = re.sub(r"\d+(\.\d+)?", "0", text)
    text = re.sub(r"[-+]+", "", text)
    return [re.sub(r"\s+", " ", line).strip() for line in text.strip().splitlines()]
