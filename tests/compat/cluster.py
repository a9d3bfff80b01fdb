"""Two Patroni members and one pgherd member, operated through both command-line clients."""

import contextlib
import datetime
import json

from harness.clients import Target, Writer, create_ledger, missing_rows
from harness.cluster import Cluster
from harness.config import PASSWORD
from harness.wait import wait_until

from . import patronictl

# Patroni's minimum ttl, and a short loop so that its members react quickly.
DYNAMIC = {
    "ttl": 20,
    "loop_wait": 3,
    "retry_timeout": 5,
    "maximum_lag_on_failover": 1048576,
    "postgresql": {"use_pg_rewind": True, "use_slots": True, "parameters": {"wal_keep_size": "256MB"}},
}
TOOL_PAIRS = (("patronictl", "pgherd"), ("pgherd", "patronictl"))


def status(node):
    return node.rest.get("/patroni", timeout=3).expect(200).json()


def timeline(node):
    return status(node)["timeline"]


def start_time(node):
    return node.scalar("SELECT pg_postmaster_start_time()")


def from_now(**delay):
    return (datetime.datetime.now().astimezone() + datetime.timedelta(**delay)).isoformat(timespec="seconds")


class MixedCluster(Cluster):
    def __init__(self, home, pgherd, patroni, products=None, dynamic=DYNAMIC, **options):
        super().__init__(home, products or [patroni, patroni, pgherd], dynamic, credentials=("operator", PASSWORD), **options)
        self.tools = {"pgherd": pgherd.cli, "patronictl": patroni.cli}

    def member(self, node):
        return self.json_key(f"members/{node.name}")

    def run(self, tool, *arguments, prints=""):
        """Runs a command once. It must succeed, and its output must contain `prints`."""
        result = self.cli(*arguments, command=self.tools[tool])
        output = result.stdout + result.stderr
        assert result.returncode == 0 and prints in output, f"{tool} {arguments} exited with {result.returncode}: {output}"
        return output

    def assert_same_output(self, *arguments):
        """Compares both clients.

        A sample is valid if patronictl prints the same before and after pgherd.
        """

        def sample():
            before, ours, after = (self.cli(*arguments, command=self.tools[tool]) for tool in ("patronictl", "pgherd", "patronictl"))
            return (before, ours) if before.stdout == after.stdout else None

        theirs, ours = wait_until(f"stable output of {arguments}", sample, 30)
        assert theirs.returncode == ours.returncode == 0, f"{theirs}\n{ours}"
        expected, actual = ((result.stdout + result.stderr).rstrip("\n") for result in (theirs, ours))
        assert actual == expected, f"{arguments}: patronictl printed\n{expected}\npgherd printed\n{actual}"
        return actual

    def assert_published(self, leader):
        """Checks what the DCS publishes for routing clients. etcd publishes nothing."""

    def wait_settled(self, expected=None):
        """Waits until all servers and both clients agree on the leader, and no replica lags."""

        def settled():
            leader = self.assert_healthy()
            assert expected in (None, leader), f"the leader is {leader}, not {expected}"
            for node in self.nodes:
                assert node.rest.healthy("/primary") == (node is leader), f"/primary of {node}"
                assert node.rest.healthy("/replica?lag=16MB") == (node is not leader), f"/replica of {node}"
                assert node.scalar("SELECT pg_is_in_recovery()") == (node is not leader), f"recovery state of {node}"
            self.assert_published(leader)
            synchronous = {node.name for node in self.synchronous_standbys()}
            for tool in self.tools:
                rows = {row["Member"]: row for row in json.loads(self.run(tool, "list", "-f", "json"))}
                assert set(rows) == {node.name for node in self.nodes}, f"{tool}: {rows}"
                primary = rows.pop(leader.name)
                assert (primary["Role"], primary["State"]) == ("Leader", "running"), f"{tool}: {primary}"
                for member, row in rows.items():
                    fields = [row.get(name) for name in ("Role", "State", "TL", "Receive Lag", "Replay Lag")]
                    assert fields == ["Sync Standby" if member in synchronous else "Replica", "streaming", primary["TL"], 0, 0], f"{tool}: {row}"
            return leader

        return wait_until("a settled cluster", settled, 120, 0.2)

    def wait_new_leader(self, old):
        return wait_until(f"a successor of {old}", lambda: (leader := self.leader()) is not old and leader and leader.rest.healthy("/primary") and leader)

    def make_leader(self, node):
        if self.wait_settled() is not node:
            self.run("patronictl", "switchover", "--force", "--candidate", node.name, prints=patronictl.SWITCHED_OVER.format(node.name))
            self.wait_settled(node)

    def set_tags(self, node, tool, **tags):
        node.tags = tags
        node.write_config()
        self.run(tool, "reload", self.scope, node.name, "--force", prints=patronictl.RELOADED.format(node.name))
        wait_until(f"tags {tags} in the member key of {node}", lambda: self.member(node).get("tags", {}) == tags)

    def edit_config(self, tool, *arguments):
        self.run(tool, "edit-config", "--force", *arguments, prints=patronictl.CONFIG_CHANGED)

    def assert_promoted(self, leader, old_timeline):
        """Checks the timeline, the history, the failover key and the checkpoint."""
        self.wait_settled(leader)
        assert timeline(leader) > old_timeline
        wait_until("an empty failover key", lambda: not self.json_key("failover"))
        leader.query("CHECKPOINT")
        wait_until("the checkpoint after the promotion", lambda: "checkpoint_after_promote" not in self.member(leader))
        wait_until("the history entry", lambda: (history := self.json_key("history")) and history[-1][4:] == [leader.name])
        rows = json.loads(self.assert_same_output("history", "-f", "json"))
        timelines = [row["TL"] for row in rows]
        assert timelines == sorted(set(timelines)) and timelines[-1] < timeline(leader), rows
        assert rows[-1]["New Leader"] == leader.name, rows
        assert all(row["Timestamp"] and row["Reason"] for row in rows), rows

    def change_leader(self, ledger, tool, command, candidate):
        """Runs a switchover or failover under load, which must not lose an acknowledged row."""
        old_timeline = timeline(self.leader())
        success = {"switchover": patronictl.SWITCHED_OVER, "failover": patronictl.FAILED_OVER}[command]
        with ledger.writing():
            self.run(tool, command, "--force", "--candidate", candidate.name, prints=success.format(candidate.name))
        self.assert_promoted(candidate, old_timeline)
        ledger.wait_replicated()


class Ledger:
    """The rows that the cluster has acknowledged."""

    def __init__(self, cluster):
        self.nodes, self.acks = cluster.nodes, []
        leader = cluster.leader()
        create_ledger(leader.conninfo())
        leader.query("CREATE TABLE diverged (id int)")

    @contextlib.contextmanager
    def writing(self):
        """Writes to the current primary during the block.

        Writes must succeed both before and after it.
        """
        hosts, ports = ",".join(node.address for node in self.nodes), ",".join(str(node.port) for node in self.nodes)
        conninfo = self.nodes[0].conninfo(host=hosts, port=ports, target_session_attrs="read-write")

        def wait_for_commits():
            count = len(writer.acks)
            wait_until("acknowledged writes", lambda: len(writer.acks) > count + 10)

        with Writer(Target("primary", conninfo)) as writer:
            wait_for_commits()
            yield
            wait_for_commits()
        self.acks += writer.acks

    def write(self):
        with self.writing():
            pass

    def wait_replicated(self):
        """Every member has all acknowledged rows, and no row from a diverged timeline."""
        for node in self.nodes:
            wait_until(f"all acknowledged rows on {node}", lambda: not missing_rows(node.conninfo(), self.acks))
            assert node.scalar("SELECT count(*) FROM diverged") == 0, f"{node} kept a row from a diverged timeline"
