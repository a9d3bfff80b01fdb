"""Switchovers, and the failures whose downtime depends on the same steps, as a share of Patroni's downtime."""

import statistics
from collections.abc import Sequence
from dataclasses import replace

from bench import report
from bench.outage import page
from bench.outage.cluster import OutageCluster
from bench.outage.layouts import SWITCHOVER_WITH_DEFAULTS, THREE, WITNESS
from bench.outage.main import Table, main
from bench.outage.measure import Record
from bench.outage.observers import DIRECT, HAPROXY
from bench.outage.outages import POWER_LOSS, SWITCHOVER, Outage, without_repair
from bench.outage.setups import DYNAMIC, PRODUCTION, Layout
from harness.node import Node
from harness.processes import clear_dcs_environment
from harness.products import PATRONI, PGHERD
from harness.wait import wait_until


def kill_synchronous_standby(cluster: OutageCluster, _: Node) -> None:
    cluster.synchronous_standbys()[0].kill()


def wait_for_safe_slots(cluster: OutageCluster, _: Node) -> None:
    """pgherd refuses a switchover until the candidate has verified its copy of the new logical slot."""
    if cluster.product == PGHERD:
        wait_until("the slot is safe", lambda: cluster.synchronous_standbys()[0].rest.get("/patroni").json()["pgherd"].get("safe_slots"), 120)


MODE_ON = replace(SWITCHOVER, name="on", label="switchover, `synchronous_mode: on`")
HOST_LIST = replace(POWER_LOSS, label="power loss, client with a list of hosts", early_for=(PGHERD,))
ROWS = [
    SWITCHOVER_WITH_DEFAULTS,
    replace(SWITCHOVER, name="witness_switchover", label=f"switchover, {WITNESS.label}", setup=WITNESS.setup),
    MODE_ON,
    replace(MODE_ON, name="large", setup=PRODUCTION),
    replace(MODE_ON, name="busy", setup=Layout("workload", DYNAMIC, "etcd", 3, has_workload=True), prepare=wait_for_safe_slots),
    Outage(
        "standby", "the synchronous standby is killed, and another is available", without_repair(kill_synchronous_standby),
        setup=Layout("etcd", DYNAMIC, "etcd", 3), duration_s=1, depends_on_lease=True, early_for=(PGHERD,), slow_for=(PATRONI,),
    ),
    replace(THREE, name="site", label="loss of the primary's site", setup=replace(THREE.setup, name="sites", sites=("dc1", "dc2", "dc3"))),
    HOST_LIST,
]


def render(header: Record, records: Sequence[Record]) -> str:
    lines = report.header(["event", PATRONI, PGHERD, "ratio", "rounds (Patroni/pgherd)"])
    for label, ours, theirs in page.measured(ROWS, records):
        route = DIRECT if label == HOST_LIST.label else HAPROXY
        medians = [statistics.median_low(record["clients"][route]["pause_s"] for record in rounds) for rounds in (ours, theirs) if rounds]
        ratio = f"{medians[0] / medians[1]:.2f}" if ours and theirs else "-"
        lines.append(report.row([label, page.median_downtime(theirs, route), page.median_downtime(ours, route), ratio, f"{len(theirs)}/{len(ours)}"]))
    return "\n".join([
        *page.title("switchover", header), *lines, "",
        f"- {page.NO_ERROR}: the client got no error.", *page.production_size(header, records), *page.safety_notes(ROWS, records),
    ])


if __name__ == "__main__":
    clear_dcs_environment()
    main(Table("switchover", __doc__, ROWS, render, long_rounds=3))
