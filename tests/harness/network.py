"""Test hosts as network namespaces on one bridge, and partitions between them. Requires root.

A partition drops frames silently: neither side gets a reset or an ICMP error.
"""

import contextlib
import ctypes
import itertools
import os
import subprocess
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Self

# The namespace that holds the bridge. The test process runs in it, so it reaches every host.
HUB = "hub"
SUBNET = "10.77.0"

_BRIDGE = "br0"
# No interface has this address, so frames sent to it are dropped.
_UNUSED_MAC = "02:00:00:00:00:ff"
# Its only route leads to a gateway with that address.
_DROP_TABLE = "77"
_CLONE_NEWNET = 0x40000000
_network_ids = itertools.count(1)


def ip(*arguments: str) -> None:
    subprocess.run(["ip", *arguments], check=True)


def _setns(descriptor: int) -> None:
    if ctypes.CDLL(None, use_errno=True).setns(descriptor, _CLONE_NEWNET) != 0:
        error = ctypes.get_errno()
        raise OSError(error, f"could not enter a network namespace: {os.strerror(error)}")


@contextlib.contextmanager
def entered(namespace: str | None) -> Iterator[None]:
    """Moves the calling thread into a namespace; `None` keeps the current one.

    Threads, processes and sockets that are created inside the block stay in that namespace.
    """
    if namespace is None:
        yield
        return
    with open("/proc/thread-self/ns/net") as previous, open(f"/run/netns/{namespace}") as target:
        _setns(target.fileno())
        try:
            yield
        finally:
            _setns(previous.fileno())


class Network:
    """A /24 subnet. As a context manager, it creates the hub and moves the calling thread there."""

    def __init__(self, subnet: str = SUBNET) -> None:
        self.subnet = subnet
        # The address of each host, by host name.
        self.addresses: dict[str, str] = {}
        # The pid keeps concurrent test runs apart.
        self._prefix = f"pgherd-{os.getpid()}-{next(_network_ids)}"
        self._cleanup = contextlib.ExitStack()
        self._rule_priorities = itertools.count(1)

    def __enter__(self) -> Self:
        try:
            self._add_namespace(HUB)
            self._ip(HUB, "link", "add", _BRIDGE, "type", "bridge")
            self._ip(HUB, "addr", "add", f"{self.subnet}.254/24", "dev", _BRIDGE)
            self._ip(HUB, "link", "set", _BRIDGE, "up")
            self._cleanup.enter_context(entered(self.namespace(HUB)))
        except BaseException:
            self._cleanup.close()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def namespace(self, host: str) -> str:
        return f"{self._prefix}-{host}"

    def add_host(self, host: str, number: int) -> str:
        """Connects a new namespace to the bridge as SUBNET.number, and returns that address."""
        address = f"{self.subnet}.{number}"
        self._add_namespace(host)
        peer = ("peer", "name", "eth0", "netns", self.namespace(host))
        self._ip(HUB, "link", "add", "name", host, "type", "veth", *peer)
        self._ip(HUB, "link", "set", "dev", host, "master", _BRIDGE, "up")
        # Outside the bridge, the port is an ordinary interface of the hub, which would answer the
        # isolated host's ARP requests and accept its packets.
        with entered(self.namespace(HUB)):
            Path(f"/proc/sys/net/ipv4/conf/{host}/rp_filter").write_text("1")
            Path(f"/proc/sys/net/ipv6/conf/{host}/disable_ipv6").write_text("1")
        self._ip(host, "addr", "add", f"{address}/24", "dev", "eth0")
        self._ip(host, "link", "set", "eth0", "up")
        self.addresses[host] = address
        return address

    def command(self, host: str, command: Sequence[str]) -> list[str]:
        """The command line that runs `command` on a host."""
        return ["ip", "netns", "exec", self.namespace(host), *command]

    def pids(self, host: str) -> set[int]:
        """The processes on a host, except for the test process."""
        inode = os.stat(f"/run/netns/{self.namespace(host)}").st_ino
        found = set()
        for pid in filter(str.isdigit, os.listdir("/proc")):
            # A process that has exited has no namespace.
            with contextlib.suppress(OSError):
                if os.stat(f"/proc/{pid}/ns/net").st_ino == inode:
                    found.add(int(pid))
        return found - {os.getpid()}

    def disconnect(self, host: str) -> None:
        """Isolates a host from all others. Its interface keeps its carrier."""
        self._ip(HUB, "link", "set", "dev", host, "nomaster")

    def reconnect(self, host: str) -> None:
        self._ip(HUB, "link", "set", "dev", host, "master", _BRIDGE)

    def block(self, sender: str, receiver: str) -> None:
        """Drops the traffic from one host to another. The opposite direction stays open."""
        entry = (self.addresses[receiver], "lladdr", _UNUSED_MAC, "nud", "permanent")
        self._ip(sender, "neigh", "replace", *entry, "dev", "eth0")

    def unblock(self, sender: str, receiver: str) -> None:
        self._ip(sender, "neigh", "del", self.addresses[receiver], "dev", "eth0")

    @contextlib.contextmanager
    def isolated(self, *hosts: str) -> Iterator[None]:
        """Disconnects hosts for the duration of the block."""
        with contextlib.ExitStack() as repairs:
            for host in hosts:
                self.disconnect(host)
                repairs.callback(self.reconnect, host)
            yield

    @contextlib.contextmanager
    def blocked(self, senders: Sequence[str], receivers: Sequence[str]) -> Iterator[None]:
        """Drops the traffic from each sender to each receiver for the duration of the block."""
        with contextlib.ExitStack() as repairs:
            for sender, receiver in itertools.product(senders, receivers):
                self.block(sender, receiver)
                repairs.callback(self.unblock, sender, receiver)
            yield

    @contextlib.contextmanager
    def partitioned(self, one_side: Sequence[str], other_side: Sequence[str]) -> Iterator[None]:
        """Like `blocked`, in both directions."""
        with self.blocked(one_side, other_side), self.blocked(other_side, one_side):
            yield

    @contextlib.contextmanager
    def ports_blocked(self, senders: Sequence[str], receivers: Sequence[str], ports: range, sides: Sequence[str] = ("sport", "dport")) -> Iterator[None]:
        """Like `blocked`, only for TCP segments from or to these ports."""
        gateway = f"{self.subnet}.253"
        with contextlib.ExitStack() as repairs:
            for sender in senders:
                self._ip(sender, "neigh", "replace", gateway, "lladdr", _UNUSED_MAC, "nud", "permanent", "dev", "eth0")
                self._ip(sender, "route", "replace", "default", "via", gateway, "table", _DROP_TABLE)
                for receiver, side in itertools.product(receivers, sides):
                    priority = ("priority", str(next(self._rule_priorities)))
                    selector = ("to", self.addresses[receiver], "ipproto", "tcp", side, f"{ports[0]}-{ports[-1]}")
                    self._ip(sender, "rule", "add", *priority, *selector, "table", _DROP_TABLE)
                    repairs.callback(self._ip, sender, "rule", "del", *priority)
            yield

    @contextlib.contextmanager
    def lossy(self, host: str, percent: int) -> Iterator[None]:
        """Drops random packets on a host's link, in both directions. Requires nftables."""

        def nft(name: str, script: str) -> None:
            subprocess.run(self.command(name, ["nft", script]), check=True)

        with contextlib.ExitStack() as repairs:
            # The receiver drops them, because a sender would notice and retransmit immediately.
            for receiver in self.addresses:
                source = "" if receiver == host else f"ip saddr {self.addresses[host]}"
                rule = f"iifname eth0 {source} numgen random mod 100 < {percent} drop"
                nft(receiver, f"table inet loss {{ chain input {{ type filter hook input priority 0; {rule}; }}; }}")
                repairs.callback(nft, receiver, "delete table inet loss")
            yield

    def _add_namespace(self, host: str) -> None:
        ip("netns", "add", self.namespace(host))
        self._cleanup.callback(ip, "netns", "del", self.namespace(host))
        self._ip(host, "link", "set", "lo", "up")

    def _ip(self, host: str, *arguments: str) -> None:
        ip("-n", self.namespace(host), *arguments)
