"""Failover time and data loss after a power loss in each cluster layout, for pgherd and Patroni."""

from collections.abc import Sequence

from bench.outage import page
from bench.outage.layouts import LAYOUTS
from bench.outage.main import Table, main
from bench.outage.measure import Record
from harness.processes import clear_dcs_environment


def render(header: Record, records: Sequence[Record]) -> str:
    return "\n".join([*page.title("layouts", header), *page.table("layout", LAYOUTS, records), "", *page.safety_notes(LAYOUTS, records)])


if __name__ == "__main__":
    clear_dcs_environment()
    main(Table("layouts", __doc__, LAYOUTS, render))
