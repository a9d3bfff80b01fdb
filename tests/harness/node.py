"""One cluster member: an agent and its PostgreSQL server."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import psycopg

from harness.config import PASSWORD, Config
from harness.host import Host
from harness.processes import Argument, Process, chown_to_postgres, find_processes, signal_all, spawn, unprivileged
from harness.products import PGHERD, Product, postgres_bin_dir
from harness.rest import RestClient
from harness.wait import wait_until

if TYPE_CHECKING:
    from harness.cluster import Cluster


class Node:
    # Linux capabilities of the agent, such as "net_admin" for virtual IP addresses.
    capabilities: Sequence[str] = ()
    # libpq parameters that take precedence over the defaults of connect().
    connect_options: Config = {}
    # Set by start().
    agent: Process

    def __init__(self, cluster: "Cluster", name: str, product: Product, host: Host) -> None:
        self.cluster, self.name, self.product, self.host = cluster, name, product, host
        self.address, self.port = host.address, host.port(5432)
        self.rest = RestClient(host.address, host.port(8008), cluster.credentials)
        self.tags: Config = {}
        self.environment: dict[str, str] = {}
        self.home = cluster.home / name
        self.data_dir = self.home / "data"
        self.config_file = self.home / "node.yml"
        self.log_file = self.home / "agent.log"
        self.home.mkdir(parents=True)
        chown_to_postgres(self.home)

    def __repr__(self) -> str:
        return f"{self.name} ({self.product.name})"

    @property
    def store_dir(self) -> Path:
        """The files of the managed store."""
        return self.data_dir.with_name(f"{self.data_dir.name}.pgherd") / "store"

    @property
    def postgres_log(self) -> Path:
        return self.store_dir.with_name("postgres.log") if self.product.name == PGHERD else self.log_file

    def write_config(self) -> None:
        # JSON is valid YAML.
        self.config_file.write_text(json.dumps(self.cluster.node_config(self), indent=2, default=str))
        chown_to_postgres(self.config_file)

    def agent_command(self) -> list[Argument]:
        variables = [f"{name}={value}" for name, value in self.environment.items()]
        return unprivileged(["env", *variables, *self.product.agent, self.config_file], self.capabilities)

    def start(self) -> None:
        self.agent = spawn(self.host.command(self.agent_command()), self.log_file, new_session=bool(self.host.prefix))

    @property
    def started(self) -> bool:
        return hasattr(self, "agent")

    @property
    def running(self) -> bool:
        return self.started and self.agent.poll() is None

    def terminate(self, timeout: float = 60) -> int:
        """Shuts the agent down gracefully, and returns its exit code."""
        self.agent.terminate()
        return self.agent.wait(timeout)

    def stop(self) -> None:
        """Teardown: tries a graceful shutdown, then kills whatever is left."""
        if self.started:
            self.thaw()
            with contextlib.suppress(subprocess.TimeoutExpired):
                self.terminate(30)
            self.kill()

    def postmaster_pid(self) -> int:
        return int((self.data_dir / "postmaster.pid").read_text().splitlines()[0])

    def is_postgres_suspended(self) -> bool:
        return "State:\tT" in Path(f"/proc/{self.postmaster_pid()}/status").read_text()

    def postgres_pids(self) -> set[int]:
        def matches(process: Path) -> bool:
            return os.readlink(process / "cwd").startswith(str(self.data_dir)) and os.readlink(process / "exe").endswith("postgres")

        return find_processes(matches)

    def guard_pids(self) -> set[int]:
        wanted = {b"guard", bytes(self.data_dir)}
        return find_processes(lambda process: wanted <= set((process / "cmdline").read_bytes().split(b"\0")))

    def etcd_pids(self) -> set[int]:
        """The etcd of the managed store. Its data directory must be below `home`."""
        wanted = b"\0--data-dir=" + bytes(self.home) + b"/"
        return find_processes(lambda process: wanted in (process / "cmdline").read_bytes())

    def pids(self) -> list[int]:
        """The agent, its guard process, all PostgreSQL processes and etcd, in this order."""
        return [*([self.agent.pid] if self.running else []), *self.guard_pids(), *self.postgres_pids(), *self.etcd_pids()]

    def kill(self) -> None:
        """Simulates a crash of the whole node."""
        signal_all(self.pids(), signal.SIGKILL)
        self.agent.wait()

    def kill_agent(self) -> None:
        self.agent.kill()
        self.agent.wait()

    def kill_guard(self) -> None:
        signal_all(self.guard_pids(), signal.SIGKILL)

    def kill_postmaster(self) -> None:
        os.kill(self.postmaster_pid(), signal.SIGKILL)

    def freeze(self) -> None:
        """Simulates a frozen machine. The postmaster is stopped first, so that it cannot fork."""
        os.kill(self.postmaster_pid(), signal.SIGSTOP)
        signal_all(self.pids(), signal.SIGSTOP)

    def thaw(self) -> None:
        signal_all(self.pids(), signal.SIGCONT)

    def conninfo(self, **options: Any) -> str:
        defaults: Config = {"host": self.address, "port": self.port, "user": "postgres", "password": PASSWORD, "dbname": "postgres", "connect_timeout": 2}
        return psycopg.conninfo.make_conninfo("", **(defaults | self.connect_options | options))

    def connect(self, **options: Any) -> psycopg.Connection[Any]:
        return psycopg.connect(self.conninfo(**options), autocommit=True)

    def query(self, statement: str, **options: Any) -> list[tuple[Any, ...]]:
        """Runs a statement on a new connection, and returns its rows."""
        with self.connect(**options) as connection:
            cursor = connection.execute(statement)
            return cursor.fetchall() if cursor.description else []

    def scalar(self, statement: str, **options: Any) -> Any:
        """Returns the first column of the first row, or None if there is no row."""
        rows = self.query(statement, **options)
        return rows[0][0] if rows else None

    def streaming_standbys(self) -> set[str]:
        return {name for (name,) in self.query("SELECT application_name FROM pg_stat_replication WHERE state = 'streaming'")}

    def events(self, event_type: str) -> list[Any]:
        """The data of this node's recorded events of a type, oldest first."""
        category = event_type.partition(".")[0]
        events = self.rest.get(f"/events?type={category}&limit=1000", timeout=5).expect(200).json()["events"]
        return [event["data"] for event in events if event["type"] == f"pgherd.{event_type}"]

    def wait_for_lease_renewals(self, count: int) -> None:
        samples: list[float] = []

        def renewed() -> bool:
            samples.append(self.rest.metric("pgherd_lease_remaining_seconds"))
            return sum(later > earlier for earlier, later in itertools.pairwise(samples)) >= count

        wait_until(f"{self} renews its lease {count} times", renewed)

    def run_postgres_tool(self, name: str, *arguments: Argument) -> None:
        """Runs a program such as pg_ctl on this node's data directory."""
        command = self.host.command(unprivileged([postgres_bin_dir() / name, "-D", self.data_dir, *arguments]))
        # A pipe would stay open for as long as a server started by pg_ctl runs.
        with (self.home / "tools.log").open("a") as log:
            subprocess.run(command, check=True, cwd=self.home, stdout=log, stderr=log, timeout=90)
