"""HAProxy and PgBouncer with the sample configurations, for hosts in network namespaces."""

import contextlib
import csv
import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from harness.host import Host
from harness.node import Node
from harness.paths import REPOSITORY
from harness.processes import Process, spawn, unprivileged
from harness.rest import RestClient

HAPROXY_PORT, HAPROXY_STATS_PORT, PGBOUNCER_PORT = 5000, 7000, 6432
_ADMIN, _ADMIN_PASSWORD = "pgherd", "console"
PGBOUNCER_CONSOLE = f"host=127.0.0.1 port={PGBOUNCER_PORT} user={_ADMIN} password={_ADMIN_PASSWORD}"


@contextlib.contextmanager
def running_haproxy(home: Path, host: Host, nodes: Sequence[Node]) -> Iterator[None]:
    """The log is `haproxy.log` in `home`."""
    text = (REPOSITORY / "config/haproxy.cfg").read_text()
    text = re.sub(r"(?m)^ *server \S*pg(\d+) .*\n", lambda match: match[0] if int(match[1]) <= len(nodes) else "", text)
    text, count = re.subn(r"\b10\.0\.0\.(\d+):5432\b", lambda match: f"{nodes[int(match[1]) - 1].address}:5432", text)
    assert count == len(re.findall(r"^ *server ", text, re.MULTILINE)), "haproxy.cfg has a server with an unexpected address"
    (home / "haproxy.cfg").write_text(text)
    with spawn(host.command(unprivileged(["/usr/sbin/haproxy", "-db", "-f", home / "haproxy.cfg"])), home / "haproxy.log") as process:
        try:
            yield
        finally:
            process.kill()


def haproxy_primaries(host: Host, nodes: Sequence[Node]) -> list[Node]:
    """The nodes that HAProxy considers to be primaries. Right after its start, these are all nodes."""
    page = RestClient(host.address, HAPROXY_STATS_PORT).get("/;csv").expect(200).text
    up = {row["svname"] for row in csv.DictReader(page.splitlines()) if row["# pxname"] == "primary" and row["status"].startswith("UP")}
    return [node for number, node in enumerate(nodes, 1) if f"pg{number}" in up]


def pgbouncer_sample(node: Node, tls: bool = False) -> str:
    """The sample configuration, with its files in the node's directory."""
    text = (REPOSITORY / "config/pgbouncer.ini").read_text()
    text = text.replace("/etc/pgbouncer/tls", str(node.store_dir.parent)) if tls else re.sub(r"(?m)^\w+_tls_.*", "", text)
    return re.sub(r"/etc/pgbouncer|/var/(run|log)/postgresql", str(node.home), text)


def start_pgbouncer(node: Node, passwords: dict[str, str], tls: bool = False) -> Process:
    """All files are in the node's directory, where `databases.ini` must exist."""
    (node.home / "pgbouncer.ini").write_text(pgbouncer_sample(node, tls))
    (node.home / "userlist.txt").write_text("".join(f'"{user}" "{password}"\n' for user, password in (passwords | {_ADMIN: _ADMIN_PASSWORD}).items()))
    # Left behind by a PgBouncer that was killed.
    (node.home / "pgbouncer.pid").unlink(missing_ok=True)
    return spawn(node.host.command(unprivileged(["/usr/sbin/pgbouncer", "--quiet", node.home / "pgbouncer.ini"])), node.home / "pgbouncer-output.log")
