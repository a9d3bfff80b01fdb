"""Fixtures of the suite for major upgrades and rolling restarts."""

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from harness.paths import TARGET, make_scratch_dir, save_logs
from harness.processes import unprivileged
from harness.products import Product

from .binaries import NEW, OLD, installed
from .cluster import UpgradeCluster

pytest.register_assert_rewrite(f"{__package__}.checks")


@pytest.fixture(scope="session", autouse=True)
def _binaries_are_usable() -> None:
    # The smoke test runs without PostgreSQL 17.
    for version in (OLD, 17, NEW) if "PGHERD_TEST_POSTGRES_17" in os.environ else (OLD, NEW):
        binary = installed(version) / "postgres"
        if subprocess.run(unprivileged(["test", "-x", binary]), check=False).returncode:
            pytest.exit(f"the user postgres cannot run {binary}; hint: check the permissions of its directories", pytest.ExitCode.USAGE_ERROR)


class SharedCluster:
    """A cluster on the old version, which is replaced when a test has failed or has upgraded it."""

    def __init__(self, pgherd: Product) -> None:
        self._pgherd = pgherd
        self._cluster: UpgradeCluster | None = None
        self._cleanup = contextlib.ExitStack()

    def get(self) -> UpgradeCluster:
        if not self._cluster:
            home = make_scratch_dir("upgrade")
            self._cleanup.callback(shutil.rmtree, home, ignore_errors=True)
            self._cluster = self._cleanup.enter_context(UpgradeCluster(home, self._pgherd))
        return self._cluster

    def discard(self) -> None:
        self._cluster = None
        self._cleanup.close()


@pytest.fixture(scope="module")
def shared_cluster(pgherd: Product) -> Iterator[SharedCluster]:
    shared = SharedCluster(pgherd)
    yield shared
    shared.discard()


@pytest.fixture
def cluster(shared_cluster: SharedCluster, request: pytest.FixtureRequest) -> Iterator[UpgradeCluster]:
    cluster, failures, is_reusable = shared_cluster.get(), request.session.testsfailed, False
    has_passed = False
    try:
        if cluster.nodes[0].started:
            cluster.wait_settled(OLD)
        else:
            cluster.bootstrap()
        yield cluster
        has_passed = request.session.testsfailed == failures
        is_reusable = has_passed and cluster.upgrade().get("phase") in (None, "checked", "aborted")
    finally:
        if not has_passed or request.config.getoption("keep_logs"):
            logs = TARGET / "test-logs/upgrade" / request.node.name
            save_logs(cluster.home, logs)
            print(f"\nserver logs: {logs}")
        if not is_reusable:
            shared_cluster.discard()
