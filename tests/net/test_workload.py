"""A failover under the realistic workload, in a cluster from `pgherd init`."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from harness.clients import Pacing, Writers, create_ledger, longest_gap, missing_rows
from harness.init_cluster import InitCluster
from harness.network import Network
from harness.products import Product
from harness.wait import wait_until
from harness.workload import Workload, configure_for_workload

from .support import wait_for_early_failover_support, wait_for_new_leader, wait_for_writes


@pytest.fixture
def cluster(scratch_dir: Path, pgherd: Product) -> Iterator[InitCluster]:
    with Network() as network:
        cluster = InitCluster(scratch_dir, pgherd, 3, network)
        # The reports and the lease outlast the test's waits, so a failover that needs either to end fails on any machine.
        configure_for_workload(cluster, max_standby_streaming_delay=-1)
        cluster.dynamic["ttl"] = 300
        with cluster:
            cluster.start()
            create_ledger(cluster.wait_healthy().conninfo())
            yield cluster


@pytest.mark.smoke
def test_a_failover_waits_neither_for_reports_nor_for_the_lease(cluster: InitCluster) -> None:
    with Workload(cluster) as workload, Writers(cluster.local_targets(), pacing=Pacing(0.02, 0.1, 0.5)) as writers:
        old = cluster.wait_healthy()
        cluster.wait_store_healthy()
        wait_for_early_failover_support(cluster)
        wait_for_writes(writers, old)

        with workload.peak(cluster.others(old)), old.vanished():
            recovered = workload.two_phase.recovered
            new = wait_for_new_leader(cluster, old)
            wait_for_writes(writers, new)
            counts = workload.counts()

        before, after = longest_gap(writers.acks())
        print(f"\nthe longest write gap was {after.at - before.at:.1f} s")
        summaries = wait_until("the failover summary", lambda: [event for event in new.events("failover.completed") if event["leader"] == new.name])
        assert [summary["cause"] for summary in summaries] == ["early_failover"]
        workload.verify(since=counts)
        assert workload.two_phase.recovered > recovered, "the prepared transaction was lost"
        assert cluster.wait_healthy() is new
        assert missing_rows(new.conninfo(), writers.acks()) == set()
