"""Only the cluster that owns a repository writes into it."""

import json
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.processes import unprivileged
from harness.products import Product
from harness.wait import wait_until
from upgrade.binaries import OLD
from upgrade.cluster import ASYNCHRONOUS, make_directory

from .cluster import FINISH, BackupCluster
from .test_repositories import UpgradableCluster

ONE_BACKUP = ASYNCHRONOUS | {"backup": {"retention": 1}}
REFUSAL = "belongs to another cluster"


@pytest.fixture(params=[BackupCluster, UpgradableCluster], ids=["oldest_pgbackrest", "newest_pgbackrest"])
def sites(request: pytest.FixtureRequest, scratch_dir: Path, pgherd: Product) -> Iterator[tuple[BackupCluster, BackupCluster]]:
    """Production, and a copy of it that has a repository of its own."""
    with request.param(make_directory(scratch_dir / "production"), pgherd, ONE_BACKUP, 1) as production:
        primary = production.bootstrap()
        copy = request.param(make_directory(scratch_dir / "copy"), pgherd, ONE_BACKUP, 1)
        (node,) = copy.nodes
        mapping = {"tablespace-mapping": f"{primary.tablespace}={node.tablespace}"}
        node.overrides = {"bootstrap": {"from_backup": production.backup}, "postgresql": {"basebackup": [mapping]}}
        with copy:
            copy.start()
            copy.wait_settled(OLD)
            copy.run("backup")
            # Only the first member of a copy has `from_backup`.
            node.overrides = {}
            yield production, copy


def pgbackrest(cluster: BackupCluster, *arguments: str) -> str:
    config = f"{cluster.nodes[0].data_dir}.pgherd/backup/pgbackrest.conf"
    command = [cluster.pgbackrest, f"--config={config}", "--stanza=test", *arguments]
    return subprocess.run(unprivileged(command), capture_output=True, text=True, check=True, timeout=60).stdout


def claims(cluster: BackupCluster) -> dict[str, str]:
    """By the label of the backup."""
    backups = json.loads(pgbackrest(cluster, "--output=json", "info"))[0]["backup"]
    return {it["label"]: it["annotation"]["pgherd_owner"] for it in backups if "pgherd_owner" in it["annotation"]}


def remove_claims(cluster: BackupCluster) -> None:
    for label in claims(cluster):
        pgbackrest(cluster, f"--set={label}", "--annotation=pgherd_owner=", "annotate")


def share_repository(production: BackupCluster, copy: BackupCluster) -> None:
    copy.backup = production.backup
    copy.leader().restart_agent()
    copy.wait_settled(OLD)


def assert_copy_is_harmless(production: BackupCluster, copy: BackupCluster) -> None:
    backups = production.leader().full_backups()
    share_repository(production, copy)
    node = copy.leader()
    copy.mark("staging")
    segment = node.write_segment()
    assert REFUSAL in copy.run("backup", "--full", exit_code=1)
    copy.run("backup", "expire", exit_code=1)
    wait_until("the archiver has tried", lambda: node.scalar("SELECT last_failed_wal IS NOT NULL FROM pg_stat_archiver"))
    copy.wait_for_status("--take-over")
    assert not production.is_archived(segment) and not list(production.repository.glob("archive/**/*.history"))
    assert [path.name for path in production.repository.glob("backup/test/*F")] == backups


def test_a_copy_neither_archives_nor_expires_in_the_repository_of_its_source(sites: tuple[BackupCluster, BackupCluster]) -> None:
    production, copy = sites
    assert_copy_is_harmless(production, copy)
    production.mark("a")
    production.run("restore", "--to-latest", "--force", "--keep", "none")
    production.run(*FINISH)
    production.assert_tables("a")
    production.run("backup")


def test_a_repository_without_a_claim_goes_to_the_cluster_that_has_used_it(sites: tuple[BackupCluster, BackupCluster]) -> None:
    """As after an upgrade from a release without IDs."""
    production, copy = sites
    (node,), former = production.nodes, set(claims(production).values())
    production.stop_member(node)
    remove_claims(production)
    (node.data_dir / "pgherd.cluster_id").unlink()
    production.etcd.delete(production.key_path("cluster_id"))
    production.start()
    production.wait_settled(OLD)
    claimed = wait_until("production has claimed its repository", lambda: claims(production))
    assert former and former.isdisjoint(claimed.values())
    production.stop_member(node)
    remove_claims(production)
    (stranger,) = copy.nodes
    copy.stop_member(stranger)
    # A new member records the stanza as known as soon as its leader has backups anywhere.
    shutil.copy(f"{node.data_dir}.pgherd/backup/known_stanza", f"{stranger.data_dir}.pgherd/backup")
    copy.backup = production.backup
    stranger.write_config()
    stranger.start()
    copy.wait_settled(OLD)
    assert REFUSAL in copy.run("backup", exit_code=1)


def test_a_successor_takes_the_repository_over(sites: tuple[BackupCluster, BackupCluster]) -> None:
    production, successor = sites
    share_repository(production, successor)
    successor.mark("a")
    successor.run("backup", "--take-over", "--full")
    assert REFUSAL in production.run("backup", exit_code=1)
    assert "could confuse" in production.run("backup", "--take-over", exit_code=1)
    shutil.rmtree(successor.repository)
    successor.mark("b")
    successor.run("restore", "--to-latest", "--force", "--keep", "none")
    successor.run(*FINISH)
    successor.assert_tables("a", "b")


def test_the_id_outlasts_a_failover_and_the_loss_of_its_key(cluster: BackupCluster) -> None:
    published = cluster.json_key("cluster_id")
    wait_until("every member has the ID", lambda: all((node.data_dir / "pgherd.cluster_id").exists() for node in cluster.nodes))
    cluster.switch_over()
    cluster.etcd.delete(cluster.key_path("cluster_id"))
    wait_until("the key is back", lambda: cluster.json_key("cluster_id") == published)
    cluster.run("backup")
    assert set(claims(cluster).values()) == {f"1-{published['id']}"}
