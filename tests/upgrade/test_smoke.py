"""One upgrade and one revert, for CI. Needs neither PgBouncer nor PostgreSQL 17."""

import subprocess
from pathlib import Path

import pytest

from harness.products import Product
from harness.wait import wait_until

from .archive import ArchiveCluster
from .binaries import NEW, OLD
from .cluster import REVERT, STRICT_QUORUM, UPGRADE


@pytest.mark.smoke
def test_upgrade_and_revert(scratch_dir: Path, pgherd: Product) -> None:
    with ArchiveCluster(scratch_dir, pgherd) as cluster:
        key = subprocess.check_output([*pgherd.cli, "tls", "new-key"], text=True).strip()
        for node in cluster.nodes:
            node.overrides = {"postgresql": {"tls": {"ca_keys": [key]}}}
            node.write_config()
        primary = cluster.bootstrap()
        cluster.patch_config(STRICT_QUORUM)
        wait_until("both standbys are synchronous", lambda: len(cluster.synchronous_standbys()) == 2)
        cluster.archive_wal()
        inodes, rows = cluster.inodes(), primary.query("SELECT id FROM ledger")

        cluster.run(*UPGRADE)
        kept = cluster.kept()
        assert kept.data_version() == OLD
        with cluster.without(kept):
            assert cluster.wait_settled(NEW) is primary
            for node in cluster.nodes:
                assert node.inode() == inodes[node.name], f"{node} was cloned"
                assert node.query("SELECT id FROM ledger", sslmode="require") == rows
                node.wait_for_archive(NEW)
            cluster.archive_wal()

        cluster.run(*REVERT)
        assert cluster.wait_settled(OLD) is kept
        for node in cluster.nodes:
            assert node.query("SELECT id FROM ledger") == rows
            node.wait_for_archive(OLD)
        cluster.archive_wal()
        cluster.assert_separate_archives()
