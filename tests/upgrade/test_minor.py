"""A minor version upgrade under a running agent, from the pinned release to the distribution's."""

import shutil
from pathlib import Path

import pytest

from harness.products import Product
from harness.wait import wait_until

from .binaries import OLD, installed
from .cluster import ASYNCHRONOUS, UpgradeCluster

# Added in 15.19.
NEW_PARAMETER, VALUE = "output_plugin_libraries", "pgoutput, wal2json"


@pytest.mark.smoke
@pytest.mark.parametrize("is_set_first", [True, False], ids=["before_the_installation", "after_the_installation"])
def test_a_new_parameter_applies_from_the_restart_and_blocks_no_reload(scratch_dir: Path, pgherd: Product, is_set_first: bool) -> None:
    cluster = UpgradeCluster(scratch_dir, pgherd, ASYNCHRONOUS, size=1)
    (node,) = cluster.nodes
    # A package upgrade deletes the file of the running server, so that must be a copy.
    binary = node.binaries.directory(OLD) / "postgres"
    binary.unlink()
    shutil.copy(installed(OLD) / "postgres", binary)
    for name in ("lib", "share"):
        (binary.parents[1] / name).symlink_to(installed(OLD).parent / name)

    def configure() -> None:
        cluster.patch_config({"postgresql": {"parameters": {NEW_PARAMETER: VALUE, "work_mem": "7MB"}}})
        wait_until("the old release has reloaded its configuration", lambda: node.scalar("SHOW work_mem") == "7MB", 30)

    def install() -> None:
        binary.unlink()
        binary.symlink_to(f"/usr/lib/postgresql/{OLD}/bin/postgres")

    with cluster:
        cluster.bootstrap()
        for step in (configure, install) if is_set_first else (install, configure):
            step()
        cluster.run("restart", cluster.scope, "--force")
        assert cluster.wait_settled(OLD).scalar(f"SHOW {NEW_PARAMETER}") == VALUE
