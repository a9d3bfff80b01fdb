"""The table: for each outage a row of each product, with medians of all rounds."""

import json
import math
import statistics

from nodes import WHOLE_S
from observers import ANSWER_S
from outages import OUTAGES

# as seen from the page with the table
MANUAL = ".."
WAYS = ("direct", "PgBouncer", "HAProxy")


def time_without_writes(records, way):
    """Median. A client that wrote only after the repair would have waited for longer."""
    pauses = [record["clients"][way] for record in records]
    middle = statistics.median_low(sorted((math.inf if pause["until_repair"] else pause["pause_s"]) for pause in pauses))
    if math.isinf(middle):
        return f"> {min(pause['pause_s'] for pause in pauses if pause['until_repair']):.0f}"
    return f"{middle:.2f}" if middle < 10 else f"{middle:.0f}"


def errors(records, way):
    return f"{statistics.median(record['clients'][way]['disturbed'] for record in records):g}"


def worst(records, key, form):
    known = [record[key] for record in records if record[key] is not None]
    return form.format(max(known)) if known else "unknown"


def cells(records):
    return [*(time_without_writes(records, way) for way in WAYS), ", ".join(errors(records, way) for way in WAYS),
            worst(records, "lost", "{}"), worst(records, "two_primaries_s", "{:.2f}"), worst(records, "two_writable_s", "{:.2f}")]


def table(products, records):
    lines = [f"| outage | | {', s | '.join(WAYS)}, s | errors | commits lost | two primaries, s | both writable, s |", "| --- " * (6 + len(WAYS)) + "|"]
    for outage in OUTAGES:
        text = outage.text
        for product in products:
            measured = [record for record in records if (record["outage"], record["product"]) == (outage.name, product)]
            if measured:
                lines.append(f"| {text} | {product} | {' | '.join(cells(measured))} |")
                text = ""
    return lines


def not_whole(records):
    """Clusters that needed help, if there were any."""
    texts = {outage.name: outage.text for outage in OUTAGES}
    return [f"- {record['product']}, {texts[record['outage']]}, round {record['round'] + 1}: the cluster did not recover within {WHOLE_S} s after the repair."
            for record in records if record["whole_s"] is None]


def settings(header):
    """Said once, if all are equal."""
    told = {product: f"`{json.dumps(dynamic)}`" for product, dynamic in header["settings"].items()}
    if len(set(told.values())) == 1:
        return [f"- Dynamic configuration: {next(iter(told.values()))}. Everything else has its default value. There is no watchdog."]
    return [f"- Dynamic configuration of {product}: {text}. Everything else has its default value. There is no watchdog." for product, text in told.items()]


def page(header, records):
    beside = f" beside Patroni {header['versions']['Patroni']}" if "Patroni" in header["versions"] else ""
    rounds = 1 + max(record["round"] for record in records)
    return "\n".join([
        f"Measured by `make outage`{beside}: medians of {rounds} rounds. For lost commits and two primaries it is the worst round.", "",
        f"Machine: {header['machine']}. All nodes, etcd and the clients share its cores and its disk.", "",
        *table(header["versions"], records), "",
        "- The first columns are the longest time without an acknowledged write, for three clients at once. `direct` has the settings of "
        f"[clients]({MANUAL}/operate/clients.md). PgBouncer leads to HAProxy, and both have the samples in `config/`.",
        f"- `>`: no write succeeded until the cause was removed. Each outage is repaired when all clients write again, or after {header['limit_s']} s.",
        "- Errors: how often a client that could write got an error, in the same order. Those that follow until it can write again are not counted. "
        f"A client gives up after {ANSWER_S} s without an answer.",
        "- Commits are lost if a client has an acknowledgement, and the row is missing once the cluster is whole again.",
        "- Two primaries: two servers say at the same time that they are not standbys.",
        "- Both writable: the old primary still acknowledges writes after the new one has. A further client on each node tries that.",
        f"- Patroni replaces a lost leader when its lease ends. pgherd [need not wait for that]({MANUAL}/inside/early-failover.md) in this mode, if "
        "neither its agent nor PostgreSQL answers. Both products are struck at the same ages of the lease.",
        "- pgherd knows PgBouncer (section `pgbouncer` of its settings), and pauses it during planned changes. Patroni has no such setting.",
        *settings(header), *not_whole(records)])
