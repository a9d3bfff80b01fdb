"""Each test has its own cluster, and selects layouts and PostgreSQL versions with `variants`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.network import Network
from harness.products import Product

pytest.register_assert_rewrite(f"{__package__}.cluster")

from .cluster import BusyCluster  # noqa: E402


@pytest.fixture
def cluster(request: pytest.FixtureRequest, scratch_dir: Path, pgherd: Product) -> Iterator[BusyCluster]:
    """A cluster that the test starts with `bootstrap`. After a failure, status.log has each member's view."""
    failures = request.session.testsfailed
    with Network() as network, BusyCluster(scratch_dir, pgherd, network, *request.param) as cluster:
        yield cluster
        if request.session.testsfailed > failures:
            for node in cluster.nodes:
                if node.running:
                    results = [cluster.cli(command, node=node) for command in ("status", "list", "explain")]
                    (node.home / "status.log").write_text("\n".join(result.stdout + result.stderr for result in results))
