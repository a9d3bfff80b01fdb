"""Fixtures of the suite for backups and point-in-time recovery."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.products import Product
from upgrade.cluster import ASYNCHRONOUS

pytest.register_assert_rewrite(f"{__package__}.cluster")

from .cluster import BackupCluster  # noqa: E402


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[BackupCluster]:
    with BackupCluster(scratch_dir, pgherd) as cluster:
        cluster.bootstrap()
        yield cluster


@pytest.fixture
def single(scratch_dir: Path, pgherd: Product) -> Iterator[BackupCluster]:
    """A cluster with one member."""
    with BackupCluster(scratch_dir, pgherd, ASYNCHRONOUS, 1) as cluster:
        cluster.bootstrap()
        yield cluster
