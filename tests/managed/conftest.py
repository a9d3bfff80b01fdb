from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.products import Product, witness_of

pytest.register_assert_rewrite(f"{__package__}.cluster")

from .cluster import StoreCluster, running_cluster  # noqa: E402


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[StoreCluster]:
    """A healthy store of three witnesses."""
    with running_cluster(scratch_dir, [witness_of(pgherd)] * 3) as cluster:
        yield cluster
