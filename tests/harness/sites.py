"""Sites with slow links between them, and a cluster that spans them. Requires root.

Each site is a bridge in its own namespace. A TAP device connects that bridge, and the bridge of the
hub, to a relay process that delays every frame, because not every kernel has netem. The test
process is therefore as far from each site as the sites are from each other.
"""

import collections
import contextlib
import errno
import fcntl
import os
import select
import struct
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Self

from harness.config import Config
from harness.managed_store import ManagedNetworkCluster
from harness.network import _BRIDGE, HUB, Network, entered
from harness.network_cluster import NetworkNode
from harness.node import Node
from harness.products import Product, witness_of

# Seconds between two sites.
ROUND_TRIP = 0.020

_UPLINK = "uplink"
# From linux/if_tun.h.
_TUNSETIFF, _TUNSETOFFLOAD = 0x400454CA, 0x400454D0
_IFF_TAP, _IFF_NO_PI, _IFF_VNET_HDR = 0x0002, 0x1000, 0x4000
_TUN_F_CSUM, _TUN_F_TSO4, _TUN_F_TSO6 = 0x01, 0x02, 0x04
# Each frame follows a virtio-net header of 10 bytes.
_DESTINATION_MAC, _SOURCE_MAC = slice(10, 16), slice(16, 22)
_READ_SIZE = 128 * 1024


def _open_tap(name: str) -> int:
    """Creates a TAP device in the current namespace. It exists until the descriptor is closed."""
    tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _IFF_TAP | _IFF_NO_PI | _IFF_VNET_HDR))
    # The virtio-net header carries the offload state through the relay, which can then forward
    # 64 kB of a base backup as one frame, without checksums.
    fcntl.ioctl(tap, _TUNSETOFFLOAD, _TUN_F_CSUM | _TUN_F_TSO4 | _TUN_F_TSO6)
    return tap


def _relay(taps: Sequence[int], delay: float) -> None:
    """A learning Ethernet switch that holds each frame for `delay`. Returns when stdin is closed."""
    tap_by_mac: dict[bytes, int] = {}
    # The delay is constant, so frames are due in their order of arrival.
    in_flight: collections.deque[tuple[float, int, bytes]] = collections.deque()
    stdin = sys.stdin.fileno()
    while True:
        timeout = max(in_flight[0][0] - time.monotonic(), 0) if in_flight else None
        # poll and epoll would round the timeout up to a millisecond.
        readable, _, _ = select.select([stdin, *taps], [], [], timeout)
        if stdin in readable:
            return
        for source in readable:
            # The queue is flushed if the device goes down after the select.
            with contextlib.suppress(BlockingIOError):
                frame = os.read(source, _READ_SIZE)
                tap_by_mac[frame[_SOURCE_MAC]] = source
                known = tap_by_mac.get(frame[_DESTINATION_MAC])
                due = time.monotonic() + delay
                in_flight.extend((due, tap, frame) for tap in taps if tap != source and known in (None, tap))
        while in_flight and in_flight[0][0] <= time.monotonic():
            _, tap, frame = in_flight.popleft()
            try:
                os.write(tap, frame)
            except OSError as error:
                # The uplink of an isolated site is down.
                if error.errno != errno.EIO:
                    raise


class SiteNetwork(Network):
    """A subnet that spans sites. `placement` has the site of each host that will be added."""

    def __init__(self, placement: Mapping[str, str]) -> None:
        super().__init__()
        self.placement = placement
        self.sites = sorted(set(placement.values()))

    def __enter__(self) -> Self:
        super().__enter__()
        try:
            for site in self.sites:
                self._add_namespace(site)
                self._ip(site, "link", "add", _BRIDGE, "up", "type", "bridge")
            self._start_relay([self._add_uplink(switch) for switch in (HUB, *self.sites)])
        except BaseException:
            self._cleanup.close()
            raise
        return self

    def add_host(self, host: str, number: int) -> str:
        address, site = super().add_host(host, number), self.placement[host]
        self._ip(HUB, "link", "set", "dev", host, "netns", self.namespace(site))
        self._ip(site, "link", "set", "dev", host, "master", _BRIDGE, "up")
        return address

    def disconnect(self, host: str) -> None:
        self._ip(self.placement[host], "link", "set", "dev", host, "nomaster")

    def reconnect(self, host: str) -> None:
        self._ip(self.placement[host], "link", "set", "dev", host, "master", _BRIDGE)

    @contextlib.contextmanager
    def site_isolated(self, site: str) -> Iterator[None]:
        """Isolates a site for the duration of the block. Its hosts still reach each other."""
        self._ip(site, "link", "set", "dev", _UPLINK, "down")
        try:
            yield
        finally:
            self._ip(site, "link", "set", "dev", _UPLINK, "up")

    def _add_uplink(self, switch: str) -> int:
        with entered(self.namespace(switch)):
            tap = _open_tap(_UPLINK)
        self._cleanup.callback(os.close, tap)
        self._ip(switch, "link", "set", "dev", _UPLINK, "master", _BRIDGE, "up")
        return tap

    def _start_relay(self, taps: Sequence[int]) -> None:
        command = [sys.executable, "-m", __name__, *map(str, taps)]
        # A new session shields the relay from Ctrl-C, so that the servers can still shut down.
        relay = subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=taps, cwd=Path(__file__).parents[1], start_new_session=True)
        self.relay = self._cleanup.enter_context(relay)


class SiteCluster(ManagedNetworkCluster):
    """A cluster on the managed store, with the key `site` on every machine. See `site_cluster`."""

    network: SiteNetwork

    def node_config(self, node: Node) -> Config:
        return super().node_config(node) | {"site": self.site_of(node)}

    def site_of(self, node: Node) -> str:
        return self.network.placement[node.name]

    def machines_in(self, site: str) -> list[NetworkNode]:
        return [node for node in self.machines if isinstance(node, NetworkNode) and self.site_of(node) == site]

    def site_isolated(self, site: str) -> contextlib.AbstractContextManager[None]:
        return self.network.site_isolated(site)

    @contextlib.contextmanager
    def site_vanished(self, site: str) -> Iterator[None]:
        """A power loss: no connection is closed. The machines boot at the end of the block."""
        machines = self.machines_in(site)
        with self.site_isolated(site), self.network.isolated(*(node.name for node in machines)):
            for node in machines:
                node.kill()
            yield
        for node in machines:
            node.start()


@contextlib.contextmanager
def site_cluster(home: Path, pgherd: Product, dynamic: Config, databases: Sequence[str], witnesses: Sequence[str] = ()) -> Iterator[SiteCluster]:
    """A network and a cluster that is not started yet. Each list has one site name per machine."""
    products = [pgherd] * len(databases) + [witness_of(pgherd)] * len(witnesses)
    placement = {f"n{number}": site for number, site in enumerate([*databases, *witnesses], 1)}
    with SiteNetwork(placement) as network, SiteCluster(home, products, dynamic, network) as cluster:
        yield cluster


if __name__ == "__main__":
    _relay([int(argument) for argument in sys.argv[1:]], ROUND_TRIP / 2)
