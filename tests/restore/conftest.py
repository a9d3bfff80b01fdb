"""Fixtures of the suite for backups and point-in-time recovery."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.products import Product

from .cluster import BackupCluster


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[BackupCluster]:
    with BackupCluster(scratch_dir, pgherd) as cluster:
        cluster.bootstrap()
        yield cluster
