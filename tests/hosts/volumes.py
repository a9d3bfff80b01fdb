"""Volumes in /etc/fstab that a test can delay or make fail, like network volumes."""

from dataclasses import dataclass

from harness.wait import wait_until
from manual.server import Server

ATTACH_UNIT = """[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/sh -c 'while grep -q late /volumes/%i.state; do sleep 0.2; done; grep -q ready /volumes/%i.state'
"""


@dataclass
class Volume:
    server: Server
    name: str
    mount_point: str

    def create(self, options: str = "nofail,_netdev") -> None:
        self.server.path("/etc/systemd/system/attach@.service").write_text(ATTACH_UNIT)
        target = self.mount_point.replace(" ", "\\040")
        with self.server.path("/etc/fstab").open("a") as fstab:
            fstab.write(f"/volumes/{self.name} {target} none bind,{options},x-systemd.requires=attach@{self.name}.service\n")
        self.server.check(f"mkdir -p /volumes/{self.name} '{self.mount_point}'; systemctl daemon-reload")
        self.set_state("ready")
        self.server.check(f"systemctl start '{self.mount_point}'")

    def set_state(self, state: str) -> None:
        """A mount waits while the state is `late`, fails if it is `broken`, and succeeds if it is `ready`."""
        self.server.check(f"echo {state} >/volumes/new && mv /volumes/new /volumes/{self.name}.state")

    def wait_until_requested(self) -> None:
        wait_until("the mount is waiting", lambda: unit_property(self.server, f"attach@{self.name}", "ActiveState") == "activating")

    def assert_nothing_started(self, unit: str) -> None:
        assert unit_property(self.server, unit, "ExecMainPID") == "0"
        assert not list(self.server.path(self.mount_point).iterdir()), "files were written below the mount point"


def unit_property(server: Server, unit: str, name: str) -> str:
    return server.check(f"systemctl show --value --property={name} {unit}")
