"""A production cluster from the manual survives routine operations under writes, without a manual repair."""

import json
import re
import shutil
import time
from pathlib import Path
from typing import Any

import pytest
from psycopg.conninfo import make_conninfo

from harness.clients import Pacing, Target, Writer, create_ledger, missing_rows, query_value
from harness.wait import wait_until
from manual import pages
from manual.fixtures import NewServer
from manual.reader import QUICKSTART, STATE_TIMEOUT, Reader
from manual.server import Server

from .packages import config_state, repack
from .volumes import Volume, unit_property

pytestmark = pytest.mark.smoke

PAGE, ADDING = "docs/start/production-cluster.md", "## Adding a member"
EXTRA_COMMANDS_MAX = 8
PGHERD = "sudo -u postgres pgherd"


def test_production_needs_at_most_eight_more_commands_and_no_edit_or_restart() -> None:
    production = pages.blocks(PAGE, before=ADDING)
    quickstart = pages.blocks(QUICKSTART, before="## Checking the cluster")
    assert pages.count_commands(production).total() <= pages.count_commands(quickstart).total() + EXTRA_COMMANDS_MAX
    assert not [block for block in pages.blocks(PAGE) if re.search(r"/etc/pgherd|/etc/systemd|restart(?! prometheus)|edit|\bsed\b", block.commands)]


def test_reboots_a_late_mount_an_upgrade_and_a_new_member(reader: Reader, new_server: NewServer, scratch_dir: Path) -> None:
    for server in reader.servers.values():
        data_volume(server).create()
    reader.follow(PAGE, before=ADDING)
    pg1 = reader.servers["pg1"]
    ca = shutil.copy(pg1.path("/root/pgherd-ca.crt"), scratch_dir)
    dsn = make_conninfo(pg1.check(f"{PGHERD} dsn --application 2>/dev/null"), sslrootcert=ca)
    assert_production_ready(reader, dsn)
    voters = store_members(pg1)

    create_ledger(dsn)
    with Writer(Target("application", dsn), pacing=Pacing(after_success=0.05, after_failure=0.2)) as writer:

        def settle(step: str) -> None:
            print(f"\n  {step}", end="")
            wait_until_healthy(reader)
            since = time.monotonic()
            wait_until(f"a commit after {step}", lambda: writer.acks_since(since))

        settle("the setup")
        for server in reader.servers.values():
            if server is pg1:
                reboot_with_late_mount(server)
            else:
                server.reboot()
            settle(f"the reboot of {server.name}")
            assert_stopped_before_unmount(server)
        upgrade_package(reader, scratch_dir)
        settle("the upgrade")
        reader.servers["pg4"] = new_server(4)
        data_volume(reader.servers["pg4"]).create()
        reader.follow(PAGE, after=ADDING)
        settle("adding pg4")

    assert store_members(pg1) == voters
    for server in reader.servers.values():
        direct = make_conninfo(dsn, host=server.address, target_session_attrs="any")
        wait_until(f"{server.name} has every commit", lambda: not missing_rows(direct, writer.acks))


def data_volume(server: Server) -> Volume:
    return Volume(server, "data", "/data")


def store_status(server: Server) -> dict[str, Any]:
    return json.loads(server.check(f"curl -sS --cacert ~/pgherd-ca.crt https://{server.address}:8008/store"))


def store_members(server: Server) -> set[str]:
    """etcd's member ids, which change when a voter is replaced."""
    return {member["id"] for member in store_status(server)["members"]}


def wait_until_healthy(reader: Reader) -> None:
    def is_healthy() -> bool:
        for server in reader.servers.values():
            server.check("systemctl is-active pgherd && curl -fsS localhost:8008/health")
        members = server.check(f"{PGHERD} list -f tsv")
        assert members.count("\tLeader\trunning") == 1 and members.count("\tstreaming") == len(reader.servers) - 1, members
        assert members.count("\tQuorum Standby\t") == 2, members
        return store_status(reader.servers["pg1"])["failures_tolerated"] == 1

    wait_until("all members and voters are healthy", is_healthy, STATE_TIMEOUT, 1)


def assert_production_ready(reader: Reader, dsn: str) -> None:
    pg1 = reader.servers["pg1"]
    wait_until_healthy(reader)
    assert "sslmode=verify-full" in dsn
    assert wait_until("the application connects", lambda: query_value(dsn, "SELECT host(inet_server_addr())")) == "10.0.0.10"
    wait_until("the first backup exists", lambda: " full " in pg1.check(f"{PGHERD} backup list"), STATE_TIMEOUT, 1)
    wait_until("Prometheus scrapes all members", lambda: pg1.check("curl -sS localhost:9090/api/v1/targets").count('"health":"up"') == 3, interval=1)
    assert "PostgresFailedOver" in pg1.check("curl -sS localhost:9090/api/v1/rules")
    for server in reader.servers.values():
        assert server.sql("SHOW shared_buffers") != "128MB"
        assert server.sql("SELECT name FROM pg_settings WHERE pending_restart") == ""
        assert unit_property(server, "pgherd", "NRestarts") == "0"
        for program in ("postgres", "etcd"):
            assert set(server.check(f"awk '/^Cap[IPEA]/ {{print $2}}' /proc/$(pgrep -ox {program})/status").split()) == {"0" * 16}, program


def reboot_with_late_mount(server: Server) -> None:
    volume = data_volume(server)
    volume.set_state("late")
    server.reboot()
    volume.wait_until_requested()
    assert re.search(r"pgherd.service +start +waiting", server.check("systemctl list-jobs"))
    volume.assert_nothing_started("pgherd")
    volume.set_state("ready")


def assert_stopped_before_unmount(server: Server) -> None:
    log = server.check("journalctl --boot=-1 --output=cat _PID=1")
    assert log.index("Stopped pgherd.service") < log.index("Unmounting data.mount"), log


def upgrade_package(reader: Reader, scratch_dir: Path) -> None:
    def state() -> list[tuple[str, str]]:
        return [(config_state(server), server.sql("SELECT pg_postmaster_start_time()")) for server in reader.servers.values()]

    repack(reader.checkout, "999", scratch_dir / "mnt/pgherd_999.deb")
    for server in reader.servers.values():
        server.check("rm pgherd_*.deb; ln -s /mnt/pgherd_999.deb")
    pause, *upgrade, resume = pages.blocks("docs/operate/upgrades.md", before="## PostgreSQL minor version upgrade")
    reader.follow_block(pause)
    before = state()
    for block in upgrade:
        reader.follow_block(block)
    # The page requires a complete cluster before its last step.
    wait_until_healthy(reader)
    assert state() == before
    reader.follow_block(resume)
    assert {server.check("dpkg-query -Wf '${Version}' pgherd") for server in reader.servers.values()} == {"999"}
