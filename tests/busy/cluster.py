"""A cluster from `pgherd init` with a writer on each database."""

import contextlib
import json
import os
import signal
import subprocess
import time
from pathlib import Path

from harness.clients import INSERT_ROW, Ack, Pacing, Writers, create_ledger, missing_rows
from harness.config import Config
from harness.init_cluster import InitCluster
from harness.network import Network, entered
from harness.node import Node
from harness.products import Product
from harness.wait import wait_until

# The number of databases. Three are in strict mode `quorum`. Two have a witness and mode `on`, and continue without a standby.
LAYOUTS = {"quorum": 3, "witness": 2}
# For tests that wait for a lease to expire, or for a deadline that depends on `ttl`.
SHORT_TTL = {"ttl": 10, "loop_wait": 2, "retry_timeout": 3}
# Twice the default `ttl`. A cluster without a primary for this many seconds needs an operator.
OUTAGE_TIMEOUT = 60


class BusyCluster(InitCluster):
    def __init__(self, home: Path, pgherd: Product, network: Network, layout: str, version: int) -> None:
        super().__init__(home, pgherd, LAYOUTS[layout], network)
        self._bin_dir = Path(os.environ[f"PGHERD_TEST_POSTGRES_{version}"]).parent
        # Additions to the maps in each node's section `postgresql`.
        self.local: dict[Node, Config] = {}
        statement = f"{INSERT_ROW} RETURNING current_setting('synchronous_standby_names')"
        pacing = Pacing(after_success=0.02, after_standby=0.1, after_failure=0.2)
        self.writers = Writers(self.local_targets(), pacing=pacing, statement=statement)

    @property
    def bin_dir(self) -> Path:
        return self._bin_dir

    def node_config(self, node: Node) -> Config:
        config = super().node_config(node)
        if node in self.witnesses:
            return config
        local = {key: config["postgresql"][key] | value for key, value in self.local.get(node, {}).items()}
        # The debug log has the reason ids.
        return config | {"log": {"level": "DEBUG"}, "postgresql": config["postgresql"] | local | {"bin_dir": self._bin_dir}}

    def bootstrap(self, **dynamic: object) -> Node:
        """Starts the cluster and the writers, and returns the primary once any machine can fail."""
        rules = {"pg_hba": self.dynamic["postgresql"]["pg_hba"]}
        self.dynamic.update(dynamic)
        self.dynamic["postgresql"] = rules | self.dynamic["postgresql"]
        self.nodes[0].write_config()
        self.start()
        primary = self.wait_healthy()
        create_ledger(primary.conninfo())
        self.wait_store_healthy()
        # etcd makes the promotion of its last learner durable only with the next write.
        self.etcd.put("/unused", "")
        self.wait_synchronous()
        wait_until("commits wait for a standby", lambda: primary.rest.metric("pgherd_sync_active"))
        for standby in self.others(primary):
            self.wait_until_eligible(standby)
        # Losing both leaders at once would add an etcd election to some runs.
        wait_until("etcd's leader is not on the primary", lambda: not self.etcd_of(primary).is_leader())
        self.writers.start()
        assert self.wait_for_writes() is primary
        return primary

    def stop(self) -> None:
        self.writers.stop()
        super().stop()

    def wait_synchronous(self) -> None:
        wait_until("all standbys are synchronous", lambda: len(self.synchronous_standbys()) == len(self.nodes) - 1)

    def wait_for_writes(self) -> Node:
        """Returns the first member that acknowledges a commit that is sent from now on."""
        start = time.monotonic()
        acks = wait_until("a primary accepts writes", lambda: [ack for ack in self.writers.acks(since=start) if ack.sent_at > start], OUTAGE_TIMEOUT)
        return next(node for node in self.nodes if node.name == acks[0].target)

    def wait_for_replay(self, primary: Node) -> None:
        position = primary.scalar("SELECT pg_current_wal_flush_lsn()")
        for standby in self.others(primary):
            wait_until(f"{standby} replays up to {position}", lambda: standby.scalar(f"SELECT pg_last_wal_replay_lsn() >= '{position}'"))

    def assert_recovers(self) -> Node:
        """Waits until all members have rejoined and have every acknowledged commit. Returns the primary."""
        self.wait_for_writes()
        primary = self.wait_healthy()
        self.wait_synchronous()
        assert self.wait_for_writes() is primary
        acks = self.writers.acks()
        self.wait_for_replay(primary)
        for node in self.nodes:
            assert missing_rows(node.conninfo(), acks) == set(), f"{node} lacks acknowledged commits"
        return primary

    def unreplicated_acks(self) -> list[Ack]:
        """The commits that did not wait for a standby."""
        return [ack for ack in self.writers.acks() if ack.returned == ("",)]

    def assert_commits_waited(self) -> None:
        count = len(self.unreplicated_acks())
        assert count == 0, f"{count} commits were acknowledged without a standby"

    def replication_blocked(self, primary: Node, *standbys: Node) -> contextlib.AbstractContextManager[None]:
        """Drops PostgreSQL's traffic to these standbys (default: all). The agents and the store stay connected."""
        names = [node.name for node in standbys or self.others(primary)]
        return self.network.ports_blocked([primary.name], names, range(primary.port, primary.port + 1))

    def rejoin_blocked(self, node: Node) -> contextlib.AbstractContextManager[None]:
        """Drops the node's connections to the other databases. They can still stream from it."""
        names = [other.name for other in self.others(node)]
        return self.network.ports_blocked([node.name], names, range(node.port, node.port + 1), sides=["dport"])

    def run(self, *arguments: str, node: Node | None = None) -> str:
        """Runs a command that must succeed, and returns all its output."""
        result = self.cli(*arguments, node=node)
        assert result.returncode == 0, result.stdout + result.stderr
        return result.stdout + result.stderr

    def wait_status_ok(self, node: Node | None = None) -> None:
        wait_until("the status is OK", lambda: self.run("status", node=node), interval=1)

    def local_cli(self, node: Node, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs a command on the node's own host, where it can connect to PostgreSQL."""
        with entered(self.network.namespace(node.name)):
            return self.cli(*arguments, node=node)

    def problems(self, node: Node) -> set[tuple[str, str | None]]:
        """The id and the member of each problem that `pgherd status` reports on a node."""
        summary = json.loads(self.cli("status", "--format", "json", node=node).stdout)
        return {(problem["id"], problem.get("member")) for problem in summary["problems"]}

    def wait_for_problem(self, node: Node, problem: str, member: Node) -> list[str]:
        """Returns the texts once `pgherd status` on `node` reports this problem of `member`."""

        def texts() -> list[str]:
            summary = json.loads(self.cli("status", "--format", "json", node=node).stdout)
            return [it["text"] for it in summary["problems"] if (it["id"], it.get("member")) == (problem, member.name)]

        # `status` queries the members, but other commands read the key, which follows within a second.
        wait_until(f"the key of {member} has {problem}", lambda: f'"{problem}"' in (self.key(f"members/{member.name}") or ""))
        return wait_until(f"{member} has the problem {problem}", texts, interval=0.5)


def crash_backend(node: Node) -> None:
    """Kills one backend, as the OOM killer does, and waits until the postmaster has terminated the others."""
    with contextlib.closing(node.connect(connect_timeout=10)) as victim:
        backends = {pid for (pid,) in victim.execute("SELECT pid FROM pg_stat_activity WHERE backend_type = 'client backend'")}
        os.kill(victim.info.backend_pid, signal.SIGKILL)
    wait_until(f"the backends of {node} exit", lambda: not backends & node.postgres_pids(), interval=0.02)
