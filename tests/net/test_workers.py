"""A background worker that waits for a missing synchronous standby."""

from pathlib import Path

import pytest

from harness.network import Network
from harness.network_cluster import NetworkCluster
from harness.products import Product
from harness.wait import wait_until

pytestmark = [pytest.mark.scenario, pytest.mark.smoke]

DYNAMIC = {"synchronous_mode": True, "synchronous_mode_strict": True, "postgresql": {"parameters": {"shared_preload_libraries": "pg_cron"}}}
LAUNCHER = "FROM pg_stat_activity WHERE backend_type = 'pg_cron launcher'"
# When the launcher starts, it marks such a run as failed.
INTERRUPTED_RUN = "INSERT INTO cron.job_run_details (status) VALUES ('running')"
LOCAL_COMMIT = "-c synchronous_commit=local"


def test_a_restart_is_clean_while_pg_cron_waits_for_a_standby(module_dir: Path, pgherd: Product) -> None:
    with Network() as network, NetworkCluster(module_dir, [pgherd], DYNAMIC, network) as cluster:
        cluster.start()
        primary = cluster.wait_healthy()
        wait_until("commits need a standby", lambda: primary.scalar("SHOW synchronous_standby_names"))
        primary.query("CREATE EXTENSION pg_cron; CREATE UNLOGGED TABLE cache AS SELECT 1", options=LOCAL_COMMIT)
        # The first restart makes the launcher wait, and the second has to release it.
        for _ in range(2):
            primary.query(INTERRUPTED_RUN, options=LOCAL_COMMIT)
            primary.rest.post("/restart", {}).expect(200)
            wait_until("the launcher waits for a standby", lambda: primary.scalar(f"SELECT count(*) {LAUNCHER} AND wait_event = 'SyncRep'"))
        # The immediate shutdown that follows a timeout would have emptied the table.
        assert primary.scalar("SELECT count(*) FROM cache") == 1
