"""The table of power losses: one row per layout and product."""

import math
import statistics
from collections.abc import Sequence

from bench import report
from bench.outage.layout_clusters import PATRONI_MIN_TTL
from bench.outage.layouts import LAYOUTS
from bench.outage.measure import Record
from bench.outage.observers import HAPROXY
from bench.outage.page import failed_recoveries, median_downtime, rows, title, worst


def failover_time(records: Sequence[Record]) -> str:
    times = [math.inf if record["failover_s"] is None else record["failover_s"] for record in records]
    limit = max(record["lasted_s"] for record in records)
    median, slowest = (f"> {limit:.0f}" if math.isinf(seconds) else f"{seconds:.1f}" for seconds in (statistics.median_low(times), max(times)))
    return f"{median} ({slowest})" if len(records) > 1 else median


def cells(records: Sequence[Record]) -> list[str]:
    safety = [worst(records, "lost", 0), worst(records, "two_writable_s", 2)]
    return [str(len(records)), str(records[0]["ttl"]), failover_time(records), median_downtime(records, HAPROXY), *safety]


def render(header: Record, records: Sequence[Record]) -> str:
    return "\n".join([
        f"{title('layouts', header)}: medians, with the slowest round in parentheses. The last two columns show the worst round.", "",
        f"Machine: {header['machine']}.", "",
        *report.header(["layout", "product", "rounds", "`ttl`", "failover, s", "HAProxy, s", "commits lost", "split-brain, s"]),
        *rows(LAYOUTS, header["versions"], records, cells), "",
        "- Failover: from the power loss of the primary's machine to the first commit on the new primary. The other columns are those of the outage table.",
        "- The `init` rows use the generated files, without a watchdog. Unless the row states otherwise, the benchmark moves etcd's leader off the "
        f"primary's machine. Patroni gets etcd on the same machines and the same modes and timeouts, but no TLS; its minimum `ttl` is {PATRONI_MIN_TTL}.",
        "- The other rows have the dynamic configuration of the outage table. Consul, ZooKeeper and Kubernetes have one server. Kubernetes uses ConfigMaps.",
        "- The member that is already down is the asynchronous replica. It lost power seconds earlier, so its member key still exists.",
        "- Asynchronous replication can lose commits even if these rounds lost none.",
        *failed_recoveries(LAYOUTS, records),
    ])
