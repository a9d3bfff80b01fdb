"""A background worker that waits for a missing synchronous standby."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.node import Node
from harness.products import Product
from harness.wait import wait_until

pytestmark = pytest.mark.smoke

DYNAMIC = {"synchronous_mode": True, "synchronous_mode_strict": True, "postgresql": {"parameters": {"shared_preload_libraries": "pg_cron"}}}
LAUNCHER = "FROM pg_stat_activity WHERE backend_type = 'pg_cron launcher'"
# When the launcher starts, it marks such a run as failed.
INTERRUPTED_RUN = "INSERT INTO cron.job_run_details (status) VALUES ('running')"
LOCAL_COMMIT = "-c synchronous_commit=local"


def restart_with_waiting_launcher(primary: Node) -> None:
    primary.query(INTERRUPTED_RUN, options=LOCAL_COMMIT)
    primary.rest.post("/restart", {}).expect(200)
    wait_until("the launcher waits for a standby", lambda: primary.scalar(f"SELECT count(*) {LAUNCHER} AND wait_event = 'SyncRep'"))


@pytest.fixture
def primary(scratch_dir: Path, pgherd: Product) -> Iterator[Node]:
    """Its launcher is waiting, and an immediate shutdown would empty the table `cache`."""
    with Network() as network, NetworkCluster(scratch_dir, [pgherd], DYNAMIC, network) as cluster:
        cluster.start()
        node = cluster.wait_healthy()
        wait_until("commits need a standby", lambda: node.scalar("SHOW synchronous_standby_names"))
        node.query("CREATE EXTENSION pg_cron; CREATE UNLOGGED TABLE cache AS SELECT 1", options=LOCAL_COMMIT)
        restart_with_waiting_launcher(node)
        yield node


def test_a_restart_is_clean_while_pg_cron_waits_for_a_standby(primary: Node) -> None:
    restart_with_waiting_launcher(primary)
    assert primary.scalar("SELECT count(*) FROM cache") == 1


def test_a_worker_that_cannot_be_released_causes_an_immediate_shutdown(primary: Node) -> None:
    # The agent needs a file of this name to release the worker.
    (primary.data_dir / "pgsql_tmp.pgherd_shutdown.conf").mkdir()
    restart_with_waiting_launcher(primary)
    assert "none is connected; switching to an immediate shutdown" in primary.log_file.read_text()
    assert primary.scalar("SELECT count(*) FROM cache") == 0
