"""The commands of the manual succeed, and print what the pages show."""

import re

import pytest

from harness.products import postgres_bin_dir
from harness.wait import wait_until

from . import pages
from .reader import EXTERNAL_ETCD, QUICKSTART, STATE_TIMEOUT, Reader

LAYOUTS = "docs/concepts/layouts.md"
COMMANDS_MAX = 5
START = "sudo systemctl enable --now pgherd"
PGHERD = "sudo -u postgres pgherd"


def await_output(reader: Reader, machine: str, command: str, expected: str, count: int = 1) -> None:
    def matches() -> bool:
        output = reader.run(machine, command)
        assert output.count(expected) == count, output
        return True

    wait_until(f"{command} prints {expected!r}", matches, STATE_TIMEOUT, 0.5)


def sql(statement: str) -> str:
    return f'(cd / && sudo -u postgres psql -XAtq -c "{statement}")'


@pytest.mark.smoke
def test_readme_has_only_commands_from_other_pages() -> None:
    known = {command for page in (QUICKSTART, "docs/start/migrating-from-patroni.md", "CONTRIBUTING.md") for command in pages.commands(page)}
    assert [command for command in pages.commands("README.md") if command not in known] == []


@pytest.mark.smoke
def test_quickstart_switchover_and_troubleshooting(reader: Reader) -> None:
    for page in (QUICKSTART, "docs/operate/switchover.md", "docs/operate/troubleshooting.md"):
        reader.follow(page)
    await_output(reader, "pg3", sql("SELECT status FROM pg_stat_wal_receiver WHERE conninfo ~ 'sslmode=verify-full'"), "streaming")
    assert len({reader.run(machine, f"{PGHERD} tls ca 2>/dev/null") for machine in reader.servers}) == 1
    for machine in reader.servers:
        assert reader.run(machine, "stat -c '%U %a' /etc/pgherd/pgherd.yml").strip() == "postgres 600"
        assert "warning" not in reader.run(machine, f"{PGHERD} check")


@pytest.mark.smoke
def test_quickstart_needs_at_most_five_commands_per_machine() -> None:
    counts = pages.count_commands(pages.blocks(QUICKSTART, before="## Checking the cluster"))
    assert len(counts) == 4 and max(counts.values()) <= COMMANDS_MAX, counts


def test_external_etcd(reader: Reader) -> None:
    reader.follow(EXTERNAL_ETCD)


def test_two_nodes_and_a_witness(reader: Reader) -> None:
    on_first, on_witness = pages.scripts(LAYOUTS, "## Two nodes and a witness")
    reader.follow(QUICKSTART, before="### 2. Configure")
    reader.run("pg1", f"{on_first}{START}")
    reader.run("pg2", f"sudo pgherd init --join\n{START}")
    # The third server is identified as w1 by its address.
    reader.run("pg3", on_witness)
    await_output(reader, "pg3", f"{PGHERD} list", "Sync Standby")
    await_output(reader, "pg3", "curl -s localhost:8008/store | tr -d ' '", '"failures_tolerated":1')
    assert "valid for a witness" in reader.run("pg3", f"{PGHERD} check")
    reader.run("pg1", "sudo systemctl stop pgherd")
    await_output(reader, "pg2", sql("SELECT NOT pg_is_in_recovery()"), "t\n")


def test_single_node_beside_the_services_of_debian(reader: Reader) -> None:
    (init,) = pages.scripts(LAYOUTS, "## A single node")
    reader.follow(QUICKSTART, before="### 2. Configure")
    reader.run("pg1", "sudo systemctl enable --now postgresql etcd")
    status, output = reader.servers["pg1"].run(init)
    assert status != 0 and "port 5432 is in use" in output, output
    reader.run("pg1", f"{init.strip()} --port 5433\n{START}")
    await_output(reader, "pg1", f"{PGHERD} list -f tsv", "10.0.0.1:5433\tLeader\trunning")


def test_manual_major_upgrade(reader: Reader) -> None:
    """The installed version stands in for both the old and the new one."""
    _, pause, stop, upgrade, configure, start, analyze = (
        re.sub(r"/usr/lib/postgresql/\d+/bin", str(postgres_bin_dir()), script)
        for script in pages.scripts("docs/operate/major-upgrade.md", "## Upgrading manually with pg_upgrade")
    )
    reader.follow(QUICKSTART, before="## Performing a switchover")
    reader.run("pg1", sql("CREATE TABLE kept AS SELECT 'before the upgrade'"))
    reader.run("pg1", pause)
    for machine in reader.servers:
        reader.run(machine, stop)
    reader.run("pg1", upgrade)
    for machine in reader.servers:
        reader.run(machine, configure)
    reader.run("pg1", "sudo apt-get install -y etcd-client")
    reader.run("pg1", start)
    await_output(reader, "pg1", f"{PGHERD} list -f tsv", "\tLeader\trunning")
    for machine in ("pg2", "pg3"):
        reader.run(machine, "sudo systemctl start pgherd")
    reader.run("pg1", analyze)
    await_output(reader, "pg1", f"{PGHERD} list", "streaming", 2)
    await_output(reader, "pg3", sql("TABLE kept"), "before the upgrade")
