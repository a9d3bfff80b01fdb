"""The programs under test: pgherd, Patroni and PostgreSQL.

The agents are copied to a scratch directory, because the `postgres` user may not be able to read
the checkout.
"""

import importlib.metadata
import shutil
import subprocess
import sysconfig
import venv
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from packaging.requirements import Requirement

from harness.processes import Argument

PGHERD, PATRONI, WITNESS = "pgherd", "Patroni", "witness"


@dataclass(frozen=True)
class Product:
    name: str
    # The agent command. The path of the configuration file is appended.
    agent: Sequence[Argument]
    # The command-line client: pgherd or patronictl.
    cli: Sequence[Argument]


def install_pgherd(program: Path, directory: Path) -> Product:
    binary = shutil.copy(program, directory / "pgherd")
    return Product(PGHERD, (binary, "run"), (binary,))


def witness_of(pgherd: Product) -> Product:
    return Product(WITNESS, (*pgherd.cli, "witness"), pgherd.cli)


def install_patroni(directory: Path) -> Product:
    """Creates a virtual environment in `directory`/patroni with Patroni and its dependencies only.

    The files come from the `patroni` extra and include bytecode, as in an installed package.
    """
    root = directory / "patroni"
    venv.create(root, symlinks=True)
    site = Path(sysconfig.get_path("purelib", "venv", {"base": str(root)}))
    for name in _dependency_closure(Requirement("patroni[consul,etcd3,kubernetes,zookeeper]")) | _dependency_closure(Requirement("psycopg[binary]")):
        for file in importlib.metadata.files(name) or ():
            if Path(file.locate()).exists():
                (site / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(file.locate(), site / file)
    python = root / "bin/python"
    return Product(PATRONI, (python, "-m", "patroni"), (python, root / "bin/patronictl"))


def _dependency_closure(requirement: Requirement) -> set[str]:
    names = {requirement.name}
    for dependency in map(Requirement, importlib.metadata.requires(requirement.name) or ()):
        if not dependency.marker or any(dependency.marker.evaluate({"extra": extra}) for extra in ("", *requirement.extras)):
            names |= _dependency_closure(dependency)
    return names


def pgherd_version(program: Path) -> str:
    return subprocess.check_output([program, "--version"], text=True).split()[-1]


def patroni_version() -> str:
    return importlib.metadata.version("patroni")


def postgres_bin_dir() -> Path:
    """The directory of the newest installed PostgreSQL."""
    servers = Path("/usr/lib/postgresql").glob("*/bin/postgres")
    return max(servers, key=lambda server: int(server.parts[-3])).parent
