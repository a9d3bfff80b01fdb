"""pg_cron in a cluster from `pgherd init`."""

from pathlib import Path

import pytest

from harness.impact import running, wait_ready
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.products import Product
from harness.wait import wait_until

pytestmark = pytest.mark.smoke


def test_the_job_of_an_ordinary_role_needs_no_password(scratch_dir: Path, pgherd: Product) -> None:
    with Network() as network:
        cluster = InitCluster(scratch_dir, pgherd, 3, network)
        cluster.dynamic["postgresql"]["parameters"]["shared_preload_libraries"] = "pg_cron"
        with running(cluster, {}):
            node = wait_ready(cluster)
            node.query("CREATE EXTENSION pg_cron; CREATE USER scheduler; GRANT USAGE ON SCHEMA cron TO scheduler")
            node.query("SET ROLE scheduler; SELECT cron.schedule('@reboot', 'SELECT 1')")
            cluster.rest_with_credentials(node).post("/restart", {}).expect(200)
            runs = "SELECT status, return_message FROM cron.job_run_details WHERE end_time IS NOT NULL OR status = 'failed'"
            status, message = wait_until("the job has run", lambda: node.query(runs))[0]
            assert status == "succeeded", message
