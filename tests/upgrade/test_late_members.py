"""A member that arrives after the upgrade ends in the same state as the others."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.products import Product
from harness.wait import wait_until

from .archive import ArchiveCluster, ArchiveNode
from .binaries import NEW, OLD
from .cluster import UPGRADE, has_line
from .tls import assert_own_certificate, enable_tls


@pytest.fixture(scope="module")
def upgraded(module_dir: Path, pgherd: Product) -> Iterator[tuple[ArchiveCluster, ArchiveNode]]:
    """Yields the cluster and the member that was down. A rolling restart has replaced the upgrade in the DCS."""
    with ArchiveCluster(module_dir, pgherd) as cluster:
        cluster.bootstrap()
        enable_tls(cluster, "certificates")
        cluster.archive_wal()
        absent = cluster.asynchronous_standby()
        cluster.stop_member(absent)
        with cluster.without(absent):
            refusal = cluster.run(*UPGRADE, "--keep", "none", exit_code=1)
            assert has_line(refusal, "error", absent.name, "is down", "member_slots_ttl"), refusal
            cluster.run("edit-config", "--set", "member_slots_ttl=0", "--force")
            wait_until("the slot is released", lambda: not cluster.json_key("status").get("retain_slots"))
            cluster.run(*UPGRADE, "--keep", "none")
            cluster.wait_settled(NEW)
            for node in cluster.nodes:
                node.wait_for_archive(NEW)
            cluster.run("restart", cluster.scope, "--rolling", "--force")
            cluster.wait_settled(NEW)
        assert not cluster.upgrade()
        yield cluster, absent


def assert_script_runs_once(cluster: ArchiveCluster, node: ArchiveNode) -> None:
    node.wait_for_archive(NEW)
    node.restart_agent()
    cluster.wait_settled(NEW)
    node.wait_for_archive(NEW)
    cluster.archive_wal()
    assert node.script_calls() == [f"replica {OLD} {NEW}"]
    cluster.assert_separate_archives()


def test_a_new_member_runs_after_upgrade(upgraded: tuple[ArchiveCluster, ArchiveNode]) -> None:
    cluster, absent = upgraded
    node = cluster.add_node()
    with cluster.without(absent):
        cluster.wait_settled(NEW, 60)
        assert_script_runs_once(cluster, node)


def test_a_member_that_was_down_is_reinitialized(upgraded: tuple[ArchiveCluster, ArchiveNode]) -> None:
    cluster, absent = upgraded
    absent.start()
    cluster.wait_settled(NEW, 60)
    assert_own_certificate(absent)
    assert_script_runs_once(cluster, absent)
