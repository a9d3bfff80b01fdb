"""Options and fixtures of all system test suites. Run a suite with scripts/test-system."""

import os
import shutil
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from harness.paths import TARGET, make_scratch_dir, save_logs
from harness.processes import clear_dcs_environment, exit_on_sigterm
from harness.products import Product, install_patroni, install_pgherd

# The name of the first test that failed, stored on the test itself, its class and its module.
FAILED_TEST = pytest.StashKey[str]()


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--program", type=Path, metavar="PATH", help="the pgherd binary under test")
    parser.addoption("--keep-going", action="store_true", help="continue a scenario after a failed test")
    parser.addoption("--keep-logs", action="store_true", help="save the server logs of passing tests, too")


def pytest_configure() -> None:
    clear_dcs_environment()
    exit_on_sigterm()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    if report.failed:
        for node in item.listchain():
            node.stash.setdefault(FAILED_TEST, item.name)
    return report


def pytest_runtest_setup(item: pytest.Item) -> None:
    group = item.getparent(pytest.Class) or item.getparent(pytest.Module)
    if group and FAILED_TEST in group.stash and item.get_closest_marker("scenario") and not item.config.getoption("keep_going"):
        pytest.skip(f"{group.stash[FAILED_TEST]} failed and left the cluster in an unknown state")


def _scratch_dir(request: pytest.FixtureRequest) -> Iterator[Path]:
    suite = request.path.parent.name
    directory = make_scratch_dir(suite)
    yield directory
    if FAILED_TEST in request.node.stash or request.config.getoption("keep_logs"):
        # Several modules can have a class of the same name.
        name = f"{request.path.stem}-{request.node.name}" if request.scope == "class" else request.node.name.removesuffix(".py")
        logs = TARGET / "test-logs" / suite / name
        save_logs(directory, logs)
        print(f"\nserver logs: {logs}")
    shutil.rmtree(directory, ignore_errors=True)


@pytest.fixture
def scratch_dir(request: pytest.FixtureRequest) -> Iterator[Path]:
    """A directory for the servers of one test.

    After a failure, its logs are saved in target/test-logs.
    """
    yield from _scratch_dir(request)


@pytest.fixture(scope="module")
def module_dir(request: pytest.FixtureRequest) -> Iterator[Path]:
    """Like `scratch_dir`, for servers that the tests of a module share."""
    yield from _scratch_dir(request)


@pytest.fixture(scope="class")
def class_dir(request: pytest.FixtureRequest) -> Iterator[Path]:
    """Like `scratch_dir`, for servers that the tests of a class share."""
    yield from _scratch_dir(request)


@pytest.fixture(scope="session")
def program(request: pytest.FixtureRequest) -> Path:
    """The binary given by --program.

    The `postgres` user may not be able to read it; see `pgherd`.
    """
    path = request.config.getoption("program")
    if not path or not os.access(path, os.X_OK):
        pytest.exit(f"--program must name an executable pgherd binary, not {path}", pytest.ExitCode.USAGE_ERROR)
    return path.resolve()


@pytest.fixture(scope="session")
def install_dir() -> Iterator[Path]:
    directory = make_scratch_dir("install")
    yield directory
    shutil.rmtree(directory)


@pytest.fixture(scope="session")
def pgherd(program: Path, install_dir: Path) -> Product:
    return install_pgherd(program, install_dir)


@pytest.fixture(scope="session")
def patroni(install_dir: Path) -> Product:
    """Needs the `patroni` extra."""
    return install_patroni(install_dir)
