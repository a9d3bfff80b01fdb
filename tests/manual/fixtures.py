"""Fixtures of the suites that run on servers with a real systemd."""

import contextlib
import functools
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from harness.network import Network
from harness.paths import REPOSITORY

from .reader import Reader
from .server import Server

NewServer = Callable[[int], Server]


@functools.cache
def host_image() -> Path:
    return Path(subprocess.check_output(["sh", REPOSITORY / "scripts/host-image"], text=True).strip())


@functools.cache
def build_packages(program: Path, target: Path) -> Path:
    """Fills `target` like `make build package`, from an existing binary and without compression."""
    (target / "release").mkdir(parents=True)
    (target / "dist").symlink_to("release")
    subprocess.run(["strip", "-o", target / "release/pgherd", program], check=True)
    environment = os.environ | {"CARGO_TARGET_DIR": str(target), "DPKG_DEB_COMPRESSOR_TYPE": "none"}
    subprocess.run(["sh", REPOSITORY / "scripts/package", "deb", target / "release/pgherd"], env=environment, stdout=subprocess.DEVNULL, check=True)
    return target


@pytest.fixture
def checkout(scratch_dir: Path, install_dir: Path, program: Path) -> Path:
    """The parts of a checkout that the manual uses, after the build."""
    path = scratch_dir / "checkout"
    (path / "target").mkdir(parents=True)
    (path / "config").symlink_to(REPOSITORY / "config")
    for built in build_packages(program, install_dir / "target").iterdir():
        (path / "target" / built.name).symlink_to(built)
    return path


@pytest.fixture
def new_server(scratch_dir: Path, install_dir: Path) -> Iterator[NewServer]:
    """Boots the server pgN at 10.0.0.N, in a network that only the test and its servers can reach."""
    image = host_image()
    (scratch_dir / "mnt/backup").mkdir(parents=True)
    with Network("10.0.0") as network, contextlib.ExitStack() as running:

        def boot(number: int) -> Server:
            server = Server(network, number, image, scratch_dir)
            # Patroni is installed there.
            server.options = f"--bind-ro={install_dir}"
            running.enter_context(server).check("chown postgres: /mnt/backup")
            # The destination of the scp stub.
            (scratch_dir / server.address).symlink_to(server.path("/root"))
            return server

        yield boot


@pytest.fixture
def reader(checkout: Path, new_server: NewServer) -> Reader:
    """Three new servers with the addresses of the quickstart."""
    return Reader(checkout, {server.name: server for server in map(new_server, (1, 2, 3))})
