"""An etcd cluster, accessed through its JSON gateway."""

import base64
import http.client
import json
import signal
import socket
import threading
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from harness.host import LOOPBACK, Host
from harness.processes import Argument, Process, spawn
from harness.rest import RestClient, UnexpectedStatus
from harness.wait import wait_until


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


class EtcdMember:
    process: Process

    def __init__(self, home: Path, name: str, host: Host) -> None:
        self.home, self.name, self.host = home, name, host
        self.rest = RestClient(host.address, host.port(2379))
        self.peer_url = f"http://{host.address}:{host.port(2380)}"
        self.initial_cluster = f"{name}={self.peer_url}"

    def start(self) -> None:
        command: list[Argument] = [
            "etcd", "--data-dir", self.home / self.name, "--name", self.name,
            "--listen-client-urls", self.rest.url, "--advertise-client-urls", self.rest.url,
            "--listen-peer-urls", self.peer_url, "--initial-advertise-peer-urls", self.peer_url,
            "--initial-cluster", self.initial_cluster, "--pre-vote",
        ]
        self.process = spawn(self.host.command(command), self.home / f"{self.name}.log", new_session=bool(self.host.prefix))

    @property
    def running(self) -> bool:
        return hasattr(self, "process") and self.process.poll() is None

    def call(self, path: str, body: object) -> Any:
        return self.rest.post(f"/v3/{path}", body, timeout=2).expect(200).json()

    def serves(self) -> bool:
        """Whether a linearizable read succeeds, which needs a quorum."""
        try:
            self.call("kv/range", {"key": _encode("probe")})
        except (OSError, UnexpectedStatus):
            return False
        return True

    def is_leader(self) -> bool:
        status = self.call("maintenance/status", {})
        return status.get("leader") == status["header"]["member_id"]

    def freeze(self) -> None:
        self.process.send_signal(signal.SIGSTOP)

    def thaw(self) -> None:
        self.process.send_signal(signal.SIGCONT)

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()


class Etcd:
    """One member per host, named etcd1, etcd2 and so on."""

    def __init__(self, home: Path, hosts: Sequence[Host] = (LOOPBACK,)) -> None:
        self.members = [EtcdMember(home, f"etcd{number}", host) for number, host in enumerate(hosts, 1)]
        initial_cluster = ",".join(member.initial_cluster for member in self.members)
        for member in self.members:
            member.initial_cluster = initial_cluster

    @property
    def endpoints(self) -> str:
        return ",".join(f"{member.rest.address}:{member.rest.port}" for member in self.members)

    def start(self) -> None:
        for member in self.members:
            member.start()
        wait_until("all etcd members serve reads", self.serves)

    def stop(self) -> None:
        for member in self.members:
            if member.running:
                member.kill()

    def serves(self) -> bool:
        return all(member.serves() for member in self.members)

    def leader(self) -> EtcdMember | None:
        return next((member for member in self.members if member.running and member.is_leader()), None)

    def move_leader(self, target: EtcdMember) -> None:
        leader = wait_until("etcd has a leader", self.leader)
        if leader is not target:
            request = {"targetID": target.call("maintenance/status", {})["header"]["member_id"]}
            # A member refuses the request if an election has just replaced it.
            wait_until("etcd's leader accepts the transfer", lambda: (it := self.leader()) and it.call("maintenance/transfer-leadership", request) is not None)
            wait_until(f"{target.name} is etcd's leader", target.is_leader)

    def read(self, path: str, body: object) -> Any:
        """Sends a read-only request to the first member that is available."""
        for member in self.members[:-1]:
            try:
                return member.call(path, body)
            except (OSError, UnexpectedStatus):
                continue
        return self.members[-1].call(path, body)

    def get(self, key: str) -> str | None:
        entries = self.read("kv/range", {"key": _encode(key)}).get("kvs")
        return base64.b64decode(entries[0].get("value", "")).decode() if entries else None

    def keys(self, prefix: str) -> list[str]:
        """The names of the keys with this prefix, which must end in a slash."""
        response = self.read("kv/range", {"key": _encode(prefix), "range_end": _encode(prefix[:-1] + "0"), "keys_only": True})
        return [base64.b64decode(entry["key"]).decode() for entry in response.get("kvs", [])]

    def create_revision(self, key: str) -> str:
        """Changes if the key is deleted and created again."""
        return self.read("kv/range", {"key": _encode(key)})["kvs"][0]["create_revision"]

    def put(self, key: str, value: str) -> None:
        self.members[0].call("kv/put", {"key": _encode(key), "value": _encode(value)})

    def delete(self, key: str) -> None:
        self.members[0].call("kv/deleterange", {"key": _encode(key)})

    def lease(self, key: str) -> dict[str, str]:
        """The lease of a key, with `TTL` and `grantedTTL`. Empty if the key does not exist."""
        entries = self.read("kv/range", {"key": _encode(key)}).get("kvs")
        return self.read("lease/timetolive", {"ID": entries[0]["lease"]}) if entries else {}

    def lease_remaining(self, key: str) -> int | None:
        """Whole seconds until the lease of a key expires, or None if the key does not exist."""
        lease = self.lease(key)
        return int(lease.get("TTL", 0)) if lease else None


class DeletionWatch:
    """Records the monotonic times at which etcd reports the deletion of a key."""

    def __init__(self, member: EtcdMember, key: str) -> None:
        self.times: list[float] = []
        self._connection = http.client.HTTPConnection(member.rest.address, member.rest.port, timeout=120)
        self._connection.request("POST", "/v3/watch", json.dumps({"create_request": {"key": _encode(key)}}))
        self._stream = self._connection.getresponse()
        assert json.loads(self._stream.readline())["result"].get("created"), f"etcd refused to watch {key}"
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        try:
            while line := self._stream.readline():
                now = time.monotonic()
                events = json.loads(line)["result"].get("events", [])
                self.times += [now for event in events if event.get("type") == "DELETE"]
        except (OSError, ValueError, http.client.HTTPException):
            # stop() has shut down the socket.
            return

    def stop(self) -> None:
        self._connection.sock.shutdown(socket.SHUT_RDWR)
