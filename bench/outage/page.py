"""The table of outages: one row per outage, with the medians of all rounds."""

import math
import statistics
from collections.abc import Iterator, Sequence

from bench import report
from bench.outage.cluster import RECOVERY_TIMEOUT_S
from bench.outage.measure import Record
from bench.outage.observers import DIRECT, HAPROXY, PGBOUNCER, VIP
from bench.outage.outages import OUTAGES, Outage
from bench.outage.setups import PRODUCTION_PARAMETERS
from harness.products import PATRONI, PGHERD

# Marks the downtime of a client that only waited.
NO_ERROR = "†"
# A round that exceeds the median by this factor and by a second is reported.
OUTLIER_FACTOR = 1.5
SETUP_LABELS = {"production": "production size", "asynchronous": "asynchronous", "workload": "realistic workload"}


def label_of(outage: Outage) -> str:
    return f"{SETUP_LABELS[outage.setup.name]}: {outage.label}" if outage.setup.name in SETUP_LABELS else outage.label


def median_downtime(records: Sequence[Record], route: str) -> str:
    """The downtime of a client that only recovered through the repair is a lower bound."""
    if not records:
        return "-"
    clients = [record["clients"][route] for record in records]
    median = statistics.median_low(math.inf if client["until_repair"] else client["pause_s"] for client in clients)
    if math.isinf(median):
        return f"> {min(client['pause_s'] for client in clients if client['until_repair']):.0f}"
    mark = "" if any(client["disturbed"] for client in clients) else NO_ERROR
    return f"{median:.{2 if median < 10 else 0}f}{mark}"


def measured(outages: Sequence[Outage], records: Sequence[Record]) -> Iterator[tuple[str, list[Record], list[Record]]]:
    """The label of each measured outage, and the rounds of pgherd and of Patroni."""
    for outage in outages:
        ours, theirs = ([record for record in records if (record["outage"], record["product"]) == (outage.name, name)] for name in (PGHERD, PATRONI))
        if ours or theirs:
            yield label_of(outage), ours, theirs


def table(subject: str, outages: Sequence[Outage], records: Sequence[Record], other_routes: Sequence[str] = ()) -> list[str]:
    """Compares the products through HAProxy. The chart reads the columns that have their names."""
    lines = report.header([subject, PATRONI, PGHERD, *(f"{PGHERD}, {route}" for route in other_routes), "rounds (Patroni/pgherd)"])
    for label, ours, theirs in measured(outages, records):
        downtimes = [median_downtime(theirs, HAPROXY), *(median_downtime(ours, route) for route in (HAPROXY, *other_routes))]
        lines.append(report.row([label, *downtimes, f"{len(theirs)}/{len(ours)}"]))
    return lines


def incidents(rounds: Sequence[Record]) -> list[str]:
    """What the median downtime does not show, from the worst round."""
    lost, writable, readable = (max(record[key] or 0 for record in rounds) for key in ("lost", "two_writable_s", "two_primaries_s"))
    pauses = [record["clients"][HAPROXY]["pause_s"] for record in rounds]
    median = statistics.median_low(pauses)
    checks = {
        f"**acknowledged commits lost: {lost}**": lost,
        f"**two servers acknowledged writes for {writable:.3f} s**": writable,
        f"**the cluster did not recover within {RECOVERY_TIMEOUT_S} s after the repair**": any(record["whole_s"] is None for record in rounds),
        f"stale reads from the old primary for {readable:.2f} s": round(readable, 2),
        f"the slowest round took {max(pauses):.1f} s": max(pauses) > max(median * OUTLIER_FACTOR, median + 1),
    }
    return [text for text, occurred in checks.items() if occurred]


def safety_notes(outages: Sequence[Outage], records: Sequence[Record]) -> list[str]:
    notes = [
        f"  - {rounds[0]['product']}, {label}: {'; '.join(found)}."
        for label, *products in measured(outages, records)
        for rounds in products
        if rounds and (found := incidents(rounds))
    ]
    is_safe = all(record["lost"] == 0 and not record["two_writable_s"] for record in records)
    return (["- No round lost an acknowledged commit or had split-brain."] if is_safe else []) + (["- In the worst rounds:", *notes] if notes else [])


def production_size(header: Record, records: Sequence[Record]) -> list[str]:
    sizes = [record["wal_bytes"] / 1e9 for record in records if record["wal_bytes"] is not None]
    if not sizes:
        return []
    return [
        f"- Production size: `shared_buffers = {PRODUCTION_PARAMETERS['shared_buffers']}`, and an update of {header['rows']:,} rows "
        f"has written at least {min(sizes):.1f} GB of WAL since the last checkpoint."
    ]


def title(name: str, header: Record) -> list[str]:
    against = f" against Patroni {header['versions'][PATRONI]}" if PATRONI in header["versions"] else ""
    return [f"Measured by `make bench NAME={name}`{against}: median write downtime in seconds.", "", f"Machine: {header['machine']}.", ""]


def render(header: Record, records: Sequence[Record]) -> str:
    return "\n".join([
        *title("outage", header),
        *table("outage", OUTAGES, records, (PGBOUNCER, VIP, DIRECT)), "",
        f"- {NO_ERROR}: the client got no error. `>`: writes did not resume until the fault was repaired after that time.",
        *production_size(header, records), *safety_notes(OUTAGES, records),
    ])
