"""Debian's tools must not treat the upgraded data directory as a cluster of the old version."""

import subprocess
from pathlib import Path

from harness.processes import unprivileged
from harness.products import Product

from .binaries import NEW, OLD
from .checks import check
from .cluster import UPGRADE, UpgradeCluster, UpgradeNode, has_line, make_directory, write_file

# Not `main`: pg_dropcluster also looks for an unknown cluster in /etc/postgresql.
NAME = "pgherd-test"


def debian_tool(node: UpgradeNode, *command: str) -> subprocess.CompletedProcess[str]:
    command = unprivileged(["env", f"PG_CLUSTER_CONF_ROOT={node.conf_root}", "LC_ALL=C", *command])
    return subprocess.run(command, check=False, capture_output=True, text=True, cwd=node.home, timeout=60)


def registered_clusters(node: UpgradeNode) -> str:
    result = debian_tool(node, "pg_lsclusters", "--no-header")
    assert result.returncode == 0, result.stderr
    return result.stdout


def write_config_dir(node: UpgradeNode, directory: Path) -> Path:
    """Writes the files as pg_createcluster does, with absolute paths."""
    settings = {"data_directory": node.data_dir, "hba_file": directory / "pg_hba.conf", "ident_file": directory / "pg_ident.conf", "include_dir": "conf.d"}
    write_file(directory / "postgresql.conf", "".join(f"{name} = '{value}'\n" for name, value in settings.items()))
    write_file(directory / "conf.d/local.conf", "work_mem = 7MB\n")
    write_file(directory / "pg_hba.conf", "local all postgres peer\n")
    write_file(directory / "pg_ident.conf", "")
    write_file(directory / "start.conf", "manual\n")
    return directory


def use_config_dir(node: UpgradeNode, directory: Path) -> None:
    node.overrides = {"postgresql": {"config_dir": str(directory)}}


def test_a_registered_cluster_is_refused_until_its_configuration_is_moved(scratch_dir: Path, pgherd: Product) -> None:
    """Both members are registered, but only one uses the directory as its `config_dir`."""
    cluster = UpgradeCluster(scratch_dir, pgherd, size=2)
    directories = {node: write_config_dir(node, node.conf_root / str(OLD) / NAME) for node in cluster.nodes}
    configured = cluster.nodes[0]
    use_config_dir(configured, directories[configured])
    with cluster:
        cluster.bootstrap()
        for node in cluster.nodes:
            assert str(node.data_dir) in registered_clusters(node)
        output = check(cluster, "pg_dropcluster")
        for node, directory in directories.items():
            assert has_line(output, "error", f"{node.name}:", "pg_dropcluster", directory), output

        for node, directory in directories.items():
            node.terminate()
            moved = directory.rename(node.conf_root / cluster.scope)
            if node is configured:
                use_config_dir(node, moved)
                node.write_config()
            node.start()
            cluster.wait_settled(OLD)
        with cluster.writers() as writers:
            cluster.run(*UPGRADE, "--keep", "none")
            cluster.wait_settled(NEW)
            for node in cluster.nodes:
                assert registered_clusters(node) == ""
                result = debian_tool(node, "pg_dropcluster", str(OLD), NAME)
                assert result.returncode != 0 and "does not exist" in result.stderr, result
                assert node.data_version() == NEW
            cluster.wait_for_writes(writers)
            cluster.assert_same_data(writers)
        assert configured.scalar("SHOW work_mem") == "7MB"


def test_paths_with_the_old_version_are_noted(scratch_dir: Path, pgherd: Product) -> None:
    cluster = UpgradeCluster(scratch_dir, pgherd, size=2)
    first, second = cluster.nodes
    first.data_dir = make_directory(first.home / str(OLD)) / "main"
    config_dir = write_config_dir(second, second.home / f"etc/{OLD}/main")
    use_config_dir(second, config_dir)
    with cluster:
        cluster.bootstrap()
        output = check(cluster)
        for node, path in ((first, first.data_dir), (second, config_dir)):
            assert has_line(output, "note", node.name, path, "contains the old version"), output
