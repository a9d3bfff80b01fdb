"""A single node inside the virtual machine. Its etcd runs on the host and survives a reset."""

import json
from collections.abc import Callable
from typing import TypeVar

from harness.config import PASSWORD, Config
from harness.etcd import Etcd
from harness.products import Product, postgres_bin_dir
from harness.rest import RestClient
from harness.wait import wait_until

from .machine import GUEST_REST_PORT, GUEST_TIMEOUT, HOST_ADDRESS, Machine, Result

T = TypeVar("T")

SCOPE = "watchdog"
LEADER_KEY, CONFIG_KEY = f"/service/{SCOPE}/leader", f"/service/{SCOPE}/config"
# The defaults. A shorter ttl leaves an emulated CPU too little time between the fence and the reset.
TTL, SAFETY_MARGIN = 30, 5
DEVICE_TIMEOUT = TTL - SAFETY_MARGIN
DEVICE = "/dev/watchdog"
LOG = "/mnt/agent.log"


def wait_for(description: str, condition: Callable[[], T | None]) -> T:
    return wait_until(description, condition, GUEST_TIMEOUT, 0.3)


class GuestNode:
    def __init__(self, machine: Machine, etcd: Etcd, pgherd: Product) -> None:
        self.machine, self.etcd = machine, etcd
        self.rest = RestClient("127.0.0.1", machine.rest_port)
        self._binary = pgherd.cli[0]
        self._agent_pid = ""
        self._acknowledged_rows = 0
        for mode in ("required", "automatic"):
            # JSON is valid YAML.
            (machine.home / f"{mode}.yml").write_text(json.dumps(self._config(mode)))

    def _config(self, watchdog_mode: str) -> Config:
        return {
            "scope": SCOPE,
            "name": "n1",
            "restapi": {"listen": f"0.0.0.0:{GUEST_REST_PORT}", "connect_address": f"127.0.0.1:{GUEST_REST_PORT}"},
            "etcd3": {"hosts": f"{HOST_ADDRESS}:{self.etcd.members[0].rest.port}"},
            "watchdog": {"mode": watchdog_mode, "device": DEVICE, "safety_margin": SAFETY_MARGIN},
            "bootstrap": {"dcs": {"ttl": TTL, "loop_wait": 2, "retry_timeout": 5}, "initdb": [{"encoding": "UTF8"}, "data-checksums"]},
            "postgresql": {
                "listen": "127.0.0.1:5432",
                "connect_address": "127.0.0.1:5432",
                "data_dir": "/mnt/data",
                "bin_dir": str(postgres_bin_dir()),
                "pgpass": "/mnt/pgpass",
                "authentication": {
                    "superuser": {"username": "postgres", "password": PASSWORD},
                    "replication": {"username": "replicator", "password": PASSWORD},
                },
                "parameters": {"unix_socket_directories": "/mnt", "shared_buffers": "16MB"},
                "pg_hba": ["local all all trust", "host all all 127.0.0.1/32 scram-sha-256", "host replication replicator 127.0.0.1/32 scram-sha-256"],
            },
        }

    def start(self, watchdog_mode: str = "required") -> None:
        as_postgres = "setpriv --reuid=postgres --regid=postgres --init-groups env HOME=/mnt"
        self._agent_pid = self.machine.run(f"cd /mnt; {as_postgres} {self._binary} run {self.machine.home}/{watchdog_mode}.yml >>{LOG} 2>&1 & echo $!")

    def cli(self, arguments: str) -> None:
        self.machine.run(f"{self._binary} -c {self.machine.home}/required.yml {arguments}")

    def signal_agent(self, name: str) -> None:
        self.machine.run(f"kill -{name} {self._agent_pid}")

    def signal_programs(self, name: str, programs: str) -> None:
        """Signals all processes of these programs in the guest. A child may already have exited."""
        pids = self.machine.run(f"{self.machine.busybox} pidof {programs}")
        self.machine.execute(f"kill -{name} {pids}")

    def terminate(self) -> None:
        self.signal_agent("TERM")
        wait_for("the agent and the guard exit", lambda: self.machine.execute(f"{self.machine.busybox} pidof pgherd").status == 1)

    def log_length(self) -> int:
        return int(self.machine.run(f"wc -l <{LOG}"))

    def wait_for_log(self, since: int, level: str, keyword: str) -> None:
        """Waits for any message with this level and keyword after line `since`."""
        # A reset can leave binary data in the file.
        search = f"tail -n +{since + 1} {LOG} | grep -a -m 1 '{level}.*{keyword}'"
        line = wait_for(f"a {level} message about {keyword}", lambda: self.machine.run(search))
        print(f"\n{line}")

    def lease_remaining(self) -> int | None:
        return self.etcd.lease_remaining(LEADER_KEY)

    def psql(self, sql: str) -> Result:
        return self.machine.execute(f"{postgres_bin_dir()}/psql -XAtq -h /mnt -U postgres -c '{sql}'")

    def is_primary(self) -> bool:
        return self.psql("SELECT pg_is_in_recovery()") == (0, "f")

    def wait_until_primary(self) -> None:
        wait_for("the node is the primary", lambda: self.lease_remaining() and self.is_primary())

    def assert_writable(self) -> None:
        result = self.psql(f"INSERT INTO ledger VALUES ({self._acknowledged_rows + 1})")
        assert result.status == 0, result.output
        self._acknowledged_rows += 1

    def assert_no_rows_lost(self) -> None:
        result = self.psql("SELECT count(*) FROM ledger")
        assert result == (0, str(self._acknowledged_rows)), f"expected {self._acknowledged_rows} rows: {result}"

    def add_device(self, module: str, parameters: str = "") -> None:
        self.machine.load_module(module, parameters)
        self.machine.run(f"chown postgres {DEVICE}")

    def device(self, attribute: str) -> str:
        return self.machine.run(f"cat /sys/class/watchdog/watchdog0/{attribute}")

    def wait_until_armed(self) -> None:
        wait_for("the device is armed", lambda: self.device("state") == "active" and int(self.device("timeout")) == DEVICE_TIMEOUT)

    def wait_until_disarmed(self) -> None:
        wait_for("the device is disarmed", lambda: self.machine.resets or self.device("state") == "inactive")
        assert not self.machine.resets, f"the machine was reset: {self.machine.resets}"

    def assert_survives_device_timeout(self) -> None:
        """Lets more than the device's timeout pass on the guest's clock, without a reset."""
        until = self.machine.uptime() + DEVICE_TIMEOUT + 5
        wait_until("the device's timeout passes", lambda: self.machine.resets or self.machine.uptime() >= until, GUEST_TIMEOUT, 1)
        assert not self.machine.resets, f"the machine was reset: {self.machine.resets}"
