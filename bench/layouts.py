"""Failover time and data loss after a power loss in each cluster layout, for pgherd and Patroni."""

from bench.outage import layout_page
from bench.outage.layouts import LAYOUTS
from bench.outage.main import Table, main
from harness.processes import clear_dcs_environment

if __name__ == "__main__":
    clear_dcs_environment()
    main(Table("layouts", __doc__, LAYOUTS, layout_page.render))
