"""The measurement of one outage."""

import contextlib
import time
from typing import Any

from bench.cli import log
from bench.outage.backlog import build_backlog
from bench.outage.cluster import OutageCluster
from bench.outage.observers import Observers, error_episodes, error_span, longest_pause
from bench.outage.outages import Outage
from bench.outage.setups import DYNAMIC, PRODUCTION
from harness.clients import Writer
from harness.wait import WaitTimeout, wait_until

# A line of the file with the raw values.
Record = dict[str, Any]

# A client has recovered after this many commits.
RECOVERY_COMMITS = 20
# The measurement window after recovery, in which a second interruption can occur.
AFTER_RECOVERY_S = 1
# The write load before a fault that does not wait for the lease. Each round adds its lease age,
# which varies the phase of the probes.
WARM_UP_S = 1.5


def wait_for_commits(observers: Observers) -> None:
    since = time.monotonic()
    wait_until("all clients commit", lambda: observers.all_committed(RECOVERY_COMMITS, since), 60)


def client_record(client: Writer, outage: Outage, start: float, end: float, forced_repair: float | None) -> Record:
    """`forced_repair` is the time of the repair if the clients had not recovered by then."""
    since, until = longest_pause(client, start, end)
    if outage.intermittent:
        since, until = max((since, until), error_span(client, start, end), key=lambda span: span[1] - span[0])
    until_repair = False
    if forced_repair is not None and since < forced_repair < until:
        until, until_repair = forced_repair, True
    episodes = error_episodes(client, start)
    messages = [failure.message for failure in client.failures if failure.at > start]
    return {
        "pause_s": until - since,
        "pause_began_s": since - start,
        "until_repair": until_repair,
        "disturbed": len(episodes),
        "disturbed_at_s": episodes,
        "failures": len(messages),
        "errors": sorted(set(messages))[:10],
    }


def lost_commits(cluster: OutageCluster, acknowledged: set[int]) -> int:
    rows = cluster.wait_recovered().query(f"SELECT id FROM ledger WHERE id >= {min(acknowledged)}")
    return len(acknowledged - {row_id for (row_id,) in rows})


def measure(cluster: OutageCluster, outage: Outage, lease_age: float, rows: int) -> Record:
    """`lost` and `whole_s` (from repair to recovery) are None if the cluster did not recover."""
    primary = cluster.wait_recovered()
    wal_bytes = build_backlog(cluster, primary, rows) if outage.setup is PRODUCTION else None
    # The fault spares the node whose PgBouncer is used.
    pooler = cluster.others(primary)[0]
    with Observers(cluster, pooler) as observers, contextlib.ExitStack() as precondition:
        precondition.enter_context(outage.precondition(cluster, primary))
        wait_for_commits(observers)
        if cluster.product in outage.early_for:
            time.sleep(WARM_UP_S + lease_age)
        elif outage.depends_on_lease:
            cluster.wait_for_lease_age(lease_age)
        outage.prepare(cluster, primary)
        start = time.monotonic()

        def clients_recovered() -> bool:
            outage.sustain(cluster, primary)
            since = observers.new_primary_time(start) if outage.duration_s is None else start + outage.duration_s
            return since is not None and observers.all_committed(RECOVERY_COMMITS, since)

        with precondition, outage.fault(cluster, primary):
            try:
                wait_until("the end of the outage", clients_recovered, start + outage.limit_s - time.monotonic())
                time.sleep(AFTER_RECOVERY_S)
                forced_repair = None
            except WaitTimeout:
                forced_repair = time.monotonic()
            repaired = time.monotonic()

        try:
            cluster.wait_recovered()
            wait_for_commits(observers)
            recovery_s = time.monotonic() - repaired
        except WaitTimeout as error:
            log(f"{cluster.product}: {error}")
            recovery_s = None
        end = time.monotonic()
    return {
        "clients": {client.name: client_record(client, outage, start, end, forced_repair) for client in observers.clients},
        "failover_s": observers.failover_seconds(primary, start, repaired),
        "ttl": (DYNAMIC | cluster.dynamic)["ttl"],
        "lost": None if recovery_s is None else lost_commits(cluster, observers.acknowledged_ids()),
        "two_primaries_s": observers.two_primaries_seconds(start),
        "two_writable_s": observers.two_writable_seconds(),
        "lasted_s": repaired - start,
        "whole_s": recovery_s,
        "wal_bytes": wal_bytes,
    }
