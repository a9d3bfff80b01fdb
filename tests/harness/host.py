"""Where a server runs: on the loopback interface or in a network namespace."""

import socket
from collections.abc import Sequence
from dataclasses import dataclass

from harness.processes import Argument

# Below the ephemeral range, so that a restarted server finds its port free.
_PORT_RANGE = range(30000, 32700)
_candidates = iter(_PORT_RANGE)
# A port is not bound right after the probe. An abstract Unix socket reserves it against
# concurrent test processes until this one exits.
_reservations: list[socket.socket] = []


def free_port() -> int:
    """Returns a loopback port that is unused and that no running test process has returned before."""
    for port in _candidates:
        reservation = socket.socket(socket.AF_UNIX)
        with socket.socket() as probe:
            try:
                reservation.bind(f"\0pgherd-test-port-{port}")
                probe.bind(("127.0.0.1", port))
            except OSError:
                reservation.close()
                continue
        _reservations.append(reservation)
        return port
    raise RuntimeError(f"no free port in {_PORT_RANGE}")


@dataclass(frozen=True)
class Host:
    address: str = "127.0.0.1"
    # Runs a command on this host, such as ("ip", "netns", "exec", NAMESPACE).
    prefix: Sequence[str] = ()

    def command(self, command: Sequence[Argument]) -> list[Argument]:
        return [*self.prefix, *command]

    def port(self, standard: int) -> int:
        """Returns the standard port in a private namespace, and a free one on loopback."""
        return standard if self.prefix else free_port()

    def port_pair(self, standard: int) -> int:
        """Like `port`, for a server that also uses the next port."""
        first = self.port(standard)
        while (second := self.port(standard + 1)) != first + 1:
            first = second
        return first


LOOPBACK = Host()
