"""Each module runs on its own cluster, and sets ETCD_MEMBERS if it needs more than one."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Writers, create_ledger, missing_rows
from harness.network import Network
from harness.network_cluster import VirtualIpCluster
from harness.node import Node
from harness.products import Product
from harness.wait import wait_until

pytest.register_assert_rewrite(f"{__package__}.support")

from .support import DYNAMIC, wait_for_writes  # noqa: E402


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--address-within", type=float, metavar="SECONDS", help="fail if a new primary gets its virtual IP address later after its first write")


@pytest.fixture(scope="module")
def cluster(request: pytest.FixtureRequest, module_dir: Path, pgherd: Product) -> Iterator[VirtualIpCluster]:
    etcd_members = getattr(request.module, "ETCD_MEMBERS", 1)
    with Network() as network, VirtualIpCluster(module_dir, [pgherd] * 3, DYNAMIC, network, etcd_members) as cluster:
        cluster.start()
        create_ledger(cluster.wait_healthy().conninfo())
        yield cluster


@pytest.fixture
def primary(cluster: VirtualIpCluster) -> Node:
    """The primary at the start of the test."""
    return cluster.wait_healthy()


@pytest.fixture
def writers(cluster: VirtualIpCluster, primary: Node) -> Iterator[Writers]:
    """A writer on each node. Afterwards, every node must have the rows of the final primary."""
    with Writers(cluster.local_targets(options="-c statement_timeout=2000")) as writers:
        wait_for_writes(writers, primary)
        yield writers
    acks = writers.acks(cluster.wait_healthy().name)
    for node in cluster.nodes:
        wait_until(f"{node} has all acknowledged rows", lambda: not missing_rows(node.conninfo(), acks))
