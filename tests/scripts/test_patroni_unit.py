"""The drop-in for Patroni's units takes its values from pgherd.service."""

import pytest

from harness.paths import REPOSITORY

pytestmark = pytest.mark.smoke


def directives(name):
    return {line for line in (REPOSITORY / "config" / name).read_text().splitlines() if "=" in line and not line.startswith("#")}


def test_the_drop_in_has_every_directive_that_the_unit_does_not_decide():
    unit, drop_in = directives("pgherd.service"), directives("patroni-unit.conf")
    assert drop_in - unit == {"RuntimeDirectoryPreserve=yes"}
    left_to_the_unit = {"AmbientCapabilities", "Description", "ExecReload", "ExecStart", "LimitNOFILE", "Type", "User", "WantedBy", "WatchdogSec"}
    assert {line.partition("=")[0] for line in unit - drop_in} == left_to_the_unit
