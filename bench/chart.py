"""Draws the chart of write downtime in docs/reference/performance.md from the tables of that page."""

import argparse
import sys
from html import escape

from bench import report
from bench.cli import log
from bench.outage.layouts import LAYOUTS, SWITCHOVER_WITH_DEFAULTS
from bench.outage.outages import OUTAGES
from bench.outage.page import NO_ERROR, label_of
from harness.paths import REPOSITORY
from harness.products import PATRONI, PGHERD

IMAGE = REPOSITORY / "docs/images/downtime.svg"
TITLE = "Write downtime through HAProxy"
# The two lines of each caption, by the name of the outage or layout.
CAPTIONS = {
    "init_switchover": ("Planned switchover", "three databases"),
    "large_postgres": ("PostgreSQL crashes", "2 GB of WAL to replay"),
    "init": ("The primary loses power", "three databases"),
    "witness": ("The primary loses power", "two databases and a witness"),
    "cut_all": ("Network partition", "the primary is isolated"),
    "async_node": ("The primary's node fails", "asynchronous replication"),
}
COLORS = {PGHERD: "#0969da", PATRONI: "#9aa4af"}
TEXT_COLOR, DETAIL_COLOR = "#1f2328", "#59636e"
WIDTH, MARGIN, TOP, ROW_HEIGHT = 760, 20, 76, 52
BAR_LEFT, BAR_MAX_WIDTH, BAR_HEIGHT = 230, 455, 17

# The text of a table cell, such as "0.53" or "> 45", by product.
Figures = dict[str, str]


class MissingFigure(Exception):
    """The page lacks a figure that the chart shows."""


def read_figures() -> dict[str, Figures]:
    """Returns the figures for each name in CAPTIONS."""
    rows: dict[str, Figures] = {}
    for part, outages in (("outage", OUTAGES), ("layouts", LAYOUTS), ("switchover", [SWITCHOVER_WITH_DEFAULTS])):
        lines = [line.strip("| ").replace(NO_ERROR, "").split(" | ") for line in report.split_page(part)[1].splitlines() if line.startswith("|")]
        by_label = {cells[0]: dict(zip(lines[0], cells, strict=True)) for cells in lines}
        rows |= {outage.name: {product: by_label.get(label_of(outage), {}).get(product, "-") for product in COLORS} for outage in outages}
    if missing := [name for name in CAPTIONS if "-" in rows[name].values()]:
        raise MissingFigure(f"{IMAGE.name} was not redrawn: {report.PAGE.name} needs figures of both products for {', '.join(missing)}")
    return {name: rows[name] for name in CAPTIONS}


def seconds(figure: str) -> float:
    return float(figure.removeprefix(">"))


def text(x: float, y: int, content: str, size: int = 13, color: str = TEXT_COLOR) -> str:
    return f'<text x="{x:.0f}" y="{y}" font-size="{size}" fill="{color}">{escape(content, quote=False)}</text>'


def bar(x: int, y: int, width: float, product: str, label: str) -> list[str]:
    return [f'<rect x="{x}" y="{y}" width="{width:.1f}" height="{BAR_HEIGHT}" rx="2" fill="{COLORS[product]}"/>', text(x + width + 6, y + 13, label)]


def draw(rows: dict[str, Figures]) -> str:
    height = TOP + ROW_HEIGHT * len(rows) + 4
    scale = BAR_MAX_WIDTH / max(seconds(figure) for figures in rows.values() for figure in figures.values())
    elements = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}" role="img" '
        'font-family="Helvetica, Arial, sans-serif">',
        f"<title>{TITLE}</title>",
        # An image cannot detect the color of the page, so it has its own background.
        f'<rect x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="8" fill="#f6f8fa" stroke="#d1d9e0"/>',
        text(MARGIN, 34, TITLE, 18),
        text(MARGIN, 54, "Medians, with ttl: 30. Replication is synchronous unless stated otherwise.", color=DETAIL_COLOR),
    ]
    for index, product in enumerate(COLORS):
        elements += bar(WIDTH - 180 + 88 * index, MARGIN, BAR_HEIGHT, product, product)
    for number, (name, figures) in enumerate(rows.items()):
        top, (caption, detail) = TOP + ROW_HEIGHT * number, CAPTIONS[name]
        elements += [text(MARGIN, top + 14, caption, 15), text(MARGIN, top + 32, detail, color=DETAIL_COLOR)]
        for index, (product, figure) in enumerate(figures.items()):
            elements += bar(BAR_LEFT, top + (BAR_HEIGHT + 2) * index, seconds(figure) * scale, product, f"{figure} s")
    return "\n".join([*elements, "</svg>", ""])


def save() -> None:
    IMAGE.parent.mkdir(exist_ok=True)
    IMAGE.write_text(draw(read_figures()))
    log(f"wrote {IMAGE}")


if __name__ == "__main__":
    argparse.ArgumentParser(prog="bench/run", description=__doc__).parse_args()
    try:
        save()
    except MissingFigure as error:
        sys.exit(f"bench: {error}")
