"""The table of outages: one row per outage and product, with the medians of all rounds."""

import json
import math
import statistics
from collections.abc import Callable, Iterable, Sequence

from bench import report
from bench.outage.cluster import RECOVERY_TIMEOUT_S
from bench.outage.measure import Record
from bench.outage.observers import CLIENT_TIMEOUT_S, ROUTES
from bench.outage.outages import OUTAGES, Outage
from bench.outage.setups import DYNAMIC, PRODUCTION_PARAMETERS
from harness.products import PATRONI

# The root of the manual, relative to the page with the table.
MANUAL = ".."
SETUP_LABELS = {"production": "production size", "asynchronous": "asynchronous"}


def label_of(outage: Outage) -> str:
    return f"{SETUP_LABELS[outage.setup.name]}: {outage.label}" if outage.setup.name in SETUP_LABELS else outage.label


def median_downtime(records: Sequence[Record], route: str) -> str:
    """The downtime of a client that only recovered through the repair is a lower bound."""
    clients = [record["clients"][route] for record in records]
    median = statistics.median_low(math.inf if client["until_repair"] else client["pause_s"] for client in clients)
    if math.isinf(median):
        return f"> {min(client['pause_s'] for client in clients if client['until_repair']):.0f}"
    return f"{median:.2f}" if median < 10 else f"{median:.0f}"


def worst(records: Sequence[Record], key: str, digits: int) -> str:
    known = [record[key] for record in records if record[key] is not None]
    return f"{max(known):.{digits}f}" if known else "unknown"


def cells(records: Sequence[Record]) -> list[str]:
    routes = [route for route in ROUTES if route in records[0]["clients"]]
    errors = ", ".join(f"{statistics.median(record['clients'][route]['disturbed'] for record in records):g}" for route in routes)
    downtimes = [median_downtime(records, route) if route in routes else "-" for route in ROUTES]
    safety = [worst(records, "lost", 0), worst(records, "two_primaries_s", 2), worst(records, "two_writable_s", 2)]
    return [str(len(records)), *downtimes, errors, *safety]


def rows(outages: Sequence[Outage], products: Iterable[str], records: Sequence[Record], cells: Callable[[Sequence[Record]], list[str]]) -> list[str]:
    lines = []
    for outage in outages:
        label = label_of(outage)
        for product in products:
            if measured := [record for record in records if (record["outage"], record["product"]) == (outage.name, product)]:
                lines.append(report.row([label, product, *cells(measured)]))
                label = ""
    return lines


def failed_recoveries(outages: Sequence[Outage], records: Sequence[Record]) -> list[str]:
    labels = {outage.name: label_of(outage) for outage in outages}
    return [
        f"- {record['product']}, {labels[record['outage']]}, round {record['round'] + 1}: "
        f"the cluster did not recover within {RECOVERY_TIMEOUT_S} s after the repair."
        for record in records
        if record["whole_s"] is None
    ]


def production_size(header: Record, records: Sequence[Record]) -> list[str]:
    sizes = [record["wal_bytes"] / 1e9 for record in records if record["wal_bytes"] is not None]
    if not sizes:
        return []
    parameters = ", ".join(f"`{name} = {value}`" for name, value in PRODUCTION_PARAMETERS.items())
    return [
        f"- Production size: {parameters}. Before each outage, an update of {header['rows']:,} rows leaves at least {min(sizes):.1f} GB of WAL "
        "since the last checkpoint, and the standbys replay it. All nodes share one disk."
    ]


def title(name: str, header: Record) -> str:
    return f"Measured by `make bench NAME={name}`" + (f" against Patroni {header['versions'][PATRONI]}" if PATRONI in header["versions"] else "")


def render(header: Record, records: Sequence[Record]) -> str:
    return "\n".join([
        f"{title('outage', header)}: medians of the stated number of rounds. The last three columns show the worst round.", "",
        f"Machine: {header['machine']}.", "",
        *report.header(["outage", "product", "rounds", *(f"{route}, s" for route in ROUTES), "errors", "commits lost", "two primaries, s", "split-brain, s"]),
        *rows(OUTAGES, header["versions"], records, cells), "",
        "- Direct, PgBouncer, HAProxy, virtual IP: the longest write downtime of a client on each route, with the "
        f"[recommended connection strings]({MANUAL}/operate/clients.md) and the samples in `config/`. The direct client lists all hosts.",
        "- PgBouncer runs on a node that the fault spares. pgherd pauses and redirects it; with Patroni, it connects through HAProxy. "
        "Patroni has no virtual IP address.",
        "- On a full disk, the downtime lasts from the first failed commit to the last.",
        "- `>`: writes did not resume until the fault was repaired after that time.",
        f"- Errors: failures on each route, counting consecutive ones once. Queries time out after {CLIENT_TIMEOUT_S} s.",
        "- Commits lost: acknowledged rows missing after recovery.",
        "- Two primaries: two servers are out of recovery and respond to an application's queries. Split-brain: both acknowledge writes.",
        "- Faults are injected half of `loop_wait` after a lease renewal, and in further rounds earlier and later.",
        f"- Dynamic configuration: `{json.dumps(DYNAMIC)}`; no watchdog. The asynchronous rows have `synchronous_mode: false`.",
        *production_size(header, records), *failed_recoveries(OUTAGES, records),
    ])
