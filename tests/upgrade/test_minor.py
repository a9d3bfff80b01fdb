"""A minor version upgrade under a running agent, from the pinned release to the distribution's."""

import json
import re
import shlex
from pathlib import Path

import psycopg
import pytest

from harness.products import Product
from harness.wait import wait_until

from .binaries import OLD, installed
from .cluster import ASYNCHRONOUS, UpgradeCluster, UpgradeNode
from .test_rolling_restart import RESTART, change_max_connections, start_order

# Added in 15.19.
NEW_PARAMETER, VALUE = "output_plugin_libraries", "pgoutput, wal2json"
# From 15.19 on, these need symbols that the server of 15.18 lacks.
INCOMPATIBLE_LIBRARIES = ("plpgsql", "libpqwalreceiver", "hstore")
DISTRIBUTION = Path(f"/usr/lib/postgresql/{OLD}")


def install_old_release(node: UpgradeNode) -> None:
    """A package upgrade deletes the file of the running server, so that must be a copy."""
    binary = node.binaries.directory(OLD) / "postgres"
    prefix = binary.parents[1]
    binary.unlink()
    # The binary contains the path of its libraries, which conda has padded to at least 255 bytes.
    old_path, new_path = (bytes(directory / "lib").ljust(200, b"\0") for directory in (installed(OLD).parent, prefix))
    binary.write_bytes((installed(OLD) / "postgres").read_bytes().replace(old_path, new_path))
    binary.chmod(0o755)
    (prefix / "share").symlink_to(installed(OLD).parent / "share")
    (prefix / "lib").mkdir()
    for library in (installed(OLD).parent / "lib").iterdir():
        (prefix / "lib" / library.name).symlink_to(library)


def install_new_release(node: UpgradeNode) -> None:
    is_recent = NEW_PARAMETER.encode() in (DISTRIBUTION / "bin/postgres").read_bytes()
    assert is_recent, f"{DISTRIBUTION} is older than 15.19; hint: run sh scripts/install-deps --current-postgres"
    for name in ("bin/postgres", *(f"lib/{library}.so" for library in INCOMPATIBLE_LIBRARIES)):
        path = node.binaries.directory(OLD).parent / name
        path.with_suffix(".new").symlink_to(DISTRIBUTION / name)
        path.with_suffix(".new").replace(path)


def host_problems(cluster: UpgradeCluster) -> list[dict]:
    problems = json.loads(cluster.cli("status", "--format", "json").stdout)["problems"]
    return [problem for problem in problems if problem["id"].endswith("host_unfit")]


@pytest.mark.smoke
@pytest.mark.parametrize("is_set_first", [True, False], ids=["before_the_installation", "after_the_installation"])
def test_a_new_parameter_applies_from_the_restart_and_blocks_no_reload(scratch_dir: Path, pgherd: Product, is_set_first: bool) -> None:
    cluster = UpgradeCluster(scratch_dir, pgherd, ASYNCHRONOUS, size=1)
    (node,) = cluster.nodes
    install_old_release(node)

    def configure() -> None:
        cluster.patch_config({"postgresql": {"parameters": {NEW_PARAMETER: VALUE, "work_mem": "7MB"}}})
        wait_until("the old release has reloaded its configuration", lambda: node.scalar("SHOW work_mem") == "7MB", 30)

    def install() -> None:
        install_new_release(node)

    with cluster:
        cluster.bootstrap()
        for step in (configure, install) if is_set_first else (install, configure):
            step()
        cluster.run("restart", cluster.scope, "--force")
        assert cluster.wait_settled(OLD).scalar(f"SHOW {NEW_PARAMETER}") == VALUE


def test_the_status_reports_replaced_libraries_and_its_hint_repairs_them(scratch_dir: Path, pgherd: Product) -> None:
    cluster = UpgradeCluster(scratch_dir, pgherd)
    for node in cluster.nodes:
        install_old_release(node)
    with cluster:
        primary = cluster.bootstrap()
        assert host_problems(cluster) == []
        for node in cluster.nodes:
            install_new_release(node)
        with pytest.raises(psycopg.Error, match="undefined symbol"):
            primary.query("DO 'BEGIN END'")

        def reported_commands() -> set[str]:
            problems = host_problems(cluster)
            for node in cluster.nodes:
                for library in INCOMPATIBLE_LIBRARIES:
                    assert any(it["member"] == node.name and f"library {library} " in it["text"] for it in problems), problems
            assert all(it["text"].endswith("--rolling") for it in problems), problems
            return {re.sub(".*; run pgherd ", "", it["text"]) for it in problems}

        (command,) = wait_until("every member reports the libraries", reported_commands, 60, 1)
        assert cluster.cli("status").stdout.startswith("CRITICAL")
        cluster.run(*shlex.split(command), "--force")
        cluster.wait_settled(OLD).query("DO 'BEGIN END'")
        wait_until("no host is unfit", lambda: not host_problems(cluster), interval=1)


def test_a_standby_without_a_wal_receiver_is_restarted_first(scratch_dir: Path, pgherd: Product) -> None:
    cluster = UpgradeCluster(scratch_dir, pgherd)
    for node in cluster.nodes:
        install_old_release(node)
    with cluster:
        primary = cluster.bootstrap()
        streaming, disconnected = cluster.others(primary)
        for node in cluster.nodes:
            install_new_release(node)
        primary.query(f"SELECT pg_terminate_backend(pid) FROM pg_stat_replication WHERE application_name = '{disconnected.name}'")
        wait_until("the standby is disconnected", lambda: "replication_state" not in cluster.json_key(f"members/{disconnected.name}"))
        with cluster.writers() as writers:
            cluster.run(*RESTART)
            cluster.wait_settled(OLD)
            assert start_order(cluster) == [disconnected, streaming, primary]
            cluster.wait_for_writes(writers)
            assert writers.failures() == []
            cluster.assert_same_data(writers)


def test_a_standby_that_cannot_reconnect_to_the_restarted_primary_is_restarted(scratch_dir: Path, pgherd: Product) -> None:
    """A lowered limit restarts the primary first. The only standby that reconnects then waits for the other."""
    cluster = UpgradeCluster(scratch_dir, pgherd)
    for node in cluster.nodes:
        install_old_release(node)
    with cluster:
        primary = cluster.bootstrap()
        install_new_release(cluster.others(primary)[-1])
        change_max_connections(cluster, -20)
        postmasters = cluster.postmasters()
        cluster.run(*RESTART)
        assert cluster.wait_settled(OLD) is primary
        assert not set(cluster.postmasters().items()) & set(postmasters.items())
