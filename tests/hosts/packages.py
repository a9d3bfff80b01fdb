"""Other releases of the package under test, to upgrade from and to."""

import re
import subprocess
import tempfile
from pathlib import Path

from manual.server import Server

CONFIG = "/etc/pgherd/pgherd.yml"


def repack(checkout: Path, version: str, destination: Path, conffile: bool = False, name: str = "pgherd") -> None:
    """The release has a different sample. With `conffile`, dpkg owns the configuration, as in early releases."""
    (package,) = checkout.glob(f"target/packages/{name}_*.deb")
    with tempfile.TemporaryDirectory() as directory:
        tree = Path(directory, "tree")
        subprocess.run(["dpkg-deb", "--raw-extract", package, tree], check=True)
        control = tree / "DEBIAN/control"
        control.write_text(re.sub(r"(?m)^Version: .*", f"Version: {version}", control.read_text()))
        if conffile:
            (tree / "usr/share/pgherd/pgherd.yml").rename(f"{tree}{CONFIG}")
            with (tree / "DEBIAN/conffiles").open("a") as conffiles:
                conffiles.write(f"{CONFIG}\n")
        for sample in tree.rglob("pgherd.yml"):
            sample.write_text(f"# {version}\n{sample.read_text()}")
        subprocess.run(["dpkg-deb", "-Znone", "--build", tree, destination], stdout=subprocess.DEVNULL, check=True)


def config_state(server: Server) -> str:
    return server.check(f"sha256sum {CONFIG}; stat -c '%n %U:%G %a' /etc/pgherd /etc/pgherd/*")
