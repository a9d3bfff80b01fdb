"""`pgherd demo`, on a server of its own."""

import re
import shutil
from pathlib import Path

import pytest

from harness.wait import wait_until

from .fixtures import NewServer
from .reader import STATE_TIMEOUT
from .server import Server

# Half of the demo's ttl. The lease is renewed every third of it, so it cannot expire this soon.
EARLY_FAILOVER_TIMEOUT = 15
# sudo would not forward a signal from its own process group.
DEMO = "setpriv --reuid=postgres --regid=postgres --init-groups --reset-env env TMPDIR=/srv/demo pgherd demo"


@pytest.fixture
def server(checkout: Path, new_server: NewServer) -> Server:
    server = new_server(1)
    shutil.copy(checkout / "target/release/pgherd", server.path("/usr/local/bin"))
    server.check("echo 'create_main_cluster = false' >>/etc/postgresql-common/createcluster.conf")
    server.check("apt-get update; apt-get install -y postgresql etcd-server; install -d -o postgres /srv/demo")
    return server


def assert_nothing_is_left(server: Server) -> None:
    processes = [line.split() for line in server.check("ps -eo stat=,user=,comm=").strip().splitlines()]
    assert [name for state, user, name, *_ in processes if user == "postgres" and not state.startswith("Z")] == []
    assert not list(server.path("/srv/demo").iterdir())


@pytest.mark.parametrize("demo", [DEMO, "env TMPDIR=/srv/demo pgherd demo"], ids=["postgres", "root"])
def test_the_suggested_failover_is_early_and_ctrl_c_leaves_nothing(server: Server, demo: str) -> None:
    server.check(f"cd /; {demo} >/var/log/demo.log 2>&1 & demo=$!")
    log = server.path("/var/log/demo.log")
    wait_until("the demo is up", lambda: "Ctrl-C" in log.read_text(), STATE_TIMEOUT)
    ((kill, primary),) = re.findall(r"(kill -KILL [\d ]+)#.* (pg\d)$", log.read_text(), re.MULTILINE)
    (members,) = re.findall(r"\S+ list -c \S+", log.read_text())

    def new_primary() -> list[str]:
        return re.findall(rf"\t(?!{primary})(pg\d)\t\S+\tLeader\trunning", server.check(f"{members} -f tsv"))

    server.check(kill)
    (promoted,) = wait_until("a standby is promoted", new_primary, EARLY_FAILOVER_TIMEOUT)
    # The etcd and the PostgreSQL of this agent keep running.
    agent = rf"ps -eo pid=,args= | awk '/pgherd run .*{promoted}\/node[.]yml/ {{print $1}}'"
    server.check(f"kill -KILL $({agent}); kill -INT $demo; wait $demo")
    assert_nothing_is_left(server)


@pytest.mark.smoke
def test_a_single_run_loses_no_rows(server: Server) -> None:
    """As root, with a binary and a working directory that postgres cannot access."""
    server.check("install -d -m 700 /root/private; mv /usr/local/bin/pgherd /root/private; cd /root/private")
    assert "status 1" in server.check("TMPDIR=/srv/demo ./pgherd demo --bin-dir missing || echo status $?")
    output = server.check("TMPDIR=/srv/demo ./pgherd demo --once")
    print(output)
    assert "switching to the user postgres" in output
    (downtime,) = re.findall(r"writes were down for (\S+) s", output)
    assert "\n0 of " in output and float(downtime) < EARLY_FAILOVER_TIMEOUT
    assert_nothing_is_left(server)
