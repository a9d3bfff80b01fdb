"""Records the frames that the hosts of a test network send. Requires root."""

import contextlib
import socket
import threading
from collections.abc import Iterator

from harness.network import HUB, Network, entered

_ETH_P_ALL = 3
_SO_RCVBUFFORCE = 33


@contextlib.contextmanager
def captured(network: Network) -> Iterator[list[bytes]]:
    """The list grows until the block ends."""
    frames: list[bytes] = []
    done = threading.Event()
    with entered(network.namespace(HUB)):
        tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(_ETH_P_ALL))
    # Large enough for a base backup, so that no frame is dropped.
    tap.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 28)
    tap.settimeout(0.1)

    def record() -> None:
        while not done.is_set():
            with contextlib.suppress(TimeoutError):
                frame, (interface, _, direction, *_) = tap.recvfrom(1 << 17)
                if interface in network.addresses and direction != socket.PACKET_OUTGOING:
                    frames.append(frame)

    thread = threading.Thread(target=record)
    with tap:
        thread.start()
        try:
            yield frames
        finally:
            done.set()
            thread.join()
