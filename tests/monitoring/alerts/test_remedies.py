"""Every alert and every condition leads to a remedy. tests/tidy.rs checks that the links resolve."""

import os
import re

import pytest
import yaml

from harness.paths import REPOSITORY

pytestmark = pytest.mark.smoke

TROUBLESHOOTING = "docs/operate/troubleshooting.md"


def rows(page: str, header: str) -> list[list[str]]:
    """The rows of the page's only table with this header."""
    (table,) = re.findall(rf"^{re.escape(header)}\n\| ---.*\n((?:\|.*\n)+)", (REPOSITORY / page).read_text(), re.MULTILINE)
    return [line[2:-2].split(" | ") for line in table.splitlines()]


def test_every_alert_has_a_remedy_and_the_runbook_that_the_manual_lists() -> None:
    groups = yaml.safe_load((REPOSITORY / "config/prometheus/alerts.yml").read_text())["groups"]
    alerts = {rule["alert"]: rule["annotations"] for group in groups for rule in group["rules"]}
    listed = {
        name: TROUBLESHOOTING + link if link.startswith("#") else os.path.normpath(f"docs/operate/{link}")
        for names, remedy in rows(TROUBLESHOOTING, "| Alert | Remedy |")
        for name in re.findall(r"\w+", names)
        for link in re.findall(r"\]\((.+?)\)", remedy)
    }
    assert {name: annotations.get("runbook") for name, annotations in alerts.items()} == listed
    assert [name for name, annotations in alerts.items() if not annotations.get("remedy")] == []


def test_every_condition_has_a_remedy_and_quotes_only_existing_headings() -> None:
    """tests/reference.rs generates the table from the declarations."""
    remedies = {row[0]: row[3].strip() for row in rows("docs/reference/conditions.md", "| id | severity | meaning | remedy |")}
    assert remedies
    assert [name for name, remedy in remedies.items() if not remedy] == []
    manual = "".join(page.read_text() for page in (REPOSITORY / "docs").rglob("*.md"))
    headings = re.findall(r'see "(.+?)"', "\n".join(remedies.values()))
    assert [heading for heading in headings if f"# {heading}\n" not in manual] == []
