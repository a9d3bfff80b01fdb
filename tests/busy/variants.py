"""The layouts and PostgreSQL versions on which a test runs."""

import itertools

import pytest

from .cluster import LAYOUTS

VERSIONS = (15, 18)


def variants(*layouts: str, **marks: pytest.MarkDecorator) -> pytest.MarkDecorator:
    """Parametrizes the fixture `cluster` over these layouts (default: all) and all versions.

    A variant has an id such as `quorum_pg15`. A keyword argument of that name marks it.
    """
    by_id = {f"{layout}_pg{version}": (layout, version) for layout, version in itertools.product(layouts or LAYOUTS, VERSIONS)}
    assert marks.keys() <= by_id.keys(), f"unknown variant in {list(marks)}"
    return pytest.mark.parametrize("cluster", [pytest.param(value, id=name, marks=marks.get(name, ())) for name, value in by_id.items()], indirect=True)
