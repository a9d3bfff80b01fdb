"""`pgherd demo`, on a server of its own."""

import re

import pytest

from harness.wait import wait_until

from .reader import QUICKSTART, STATE_TIMEOUT, Reader

# Half of the demo's ttl. The lease is renewed every third of it, so it cannot expire this soon.
EARLY_FAILOVER_TIMEOUT = 15
DEMO = "sudo -u postgres env TMPDIR=/var/lib/postgresql pgherd demo"


def assert_nothing_is_left(reader: Reader) -> None:
    processes = [line.split() for line in reader.run("pg1", "ps -eo stat=,user=,comm=").strip().splitlines()]
    assert [name for state, user, name, *_ in processes if user == "postgres" and not state.startswith("Z")] == []
    assert not list(reader.servers["pg1"].path("/var/lib/postgresql").iterdir())


def test_the_suggested_failover_is_early_and_ctrl_c_leaves_nothing(reader: Reader) -> None:
    reader.follow(QUICKSTART, before="### 2. Configure")
    reader.run("pg1", f"cd /; {DEMO} >/var/log/demo.log 2>&1 & demo=$!")
    log = reader.servers["pg1"].path("/var/log/demo.log")
    wait_until("the demo is up", lambda: "Ctrl-C" in log.read_text(), STATE_TIMEOUT)
    ((kill, primary),) = re.findall(r"(kill -KILL [\d ]+)#.* (pg\d)$", log.read_text(), re.MULTILINE)
    (members,) = re.findall(r"\S+ list -c \S+", log.read_text())

    def new_primary() -> list[str]:
        return re.findall(rf"\t(?!{primary})(pg\d)\t\S+\tLeader\trunning", reader.run("pg1", f"{members} -f tsv"))

    reader.run("pg1", kill)
    (promoted,) = wait_until("a standby is promoted", new_primary, EARLY_FAILOVER_TIMEOUT)
    # The etcd and the PostgreSQL of this agent keep running.
    agent = rf"ps -eo pid=,args= | awk '/pgherd run .*{promoted}\/node[.]yml/ {{print $1}}'"
    reader.run("pg1", f"kill -KILL $({agent}); kill -INT $demo; wait $demo")
    assert_nothing_is_left(reader)


@pytest.mark.smoke
def test_a_single_run_loses_no_rows(reader: Reader) -> None:
    reader.follow(QUICKSTART, before="### 2. Configure")
    output = reader.run("pg1", f"cd /; {DEMO} --once")
    print(output)
    (downtime,) = re.findall(r"writes were down for (\S+) s", output)
    assert "\n0 of " in output and float(downtime) < EARLY_FAILOVER_TIMEOUT
    assert_nothing_is_left(reader)
