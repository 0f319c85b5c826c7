"""A pytest plugin with the marks that move tests from `make test` to `make test-long`.

| mark | what stays in `make test` |
|---|---|
| `long` | nothing. For a single row, write `pytest.param(..., marks=pytest.mark.long)` |
| `first_rows(3)` | the first three rows of the test's parameters |
| `each_value` | as few rows as have each value of each parameter |
| `each_value("architecture")` | as few rows as have each value of the named parameters |

Four kinds of test belong to `make test-long`:

- mixed runs with releases before the last one;
- the stored hubs of releases before the two latest ones;
- the further rows of a large matrix, including one scenario with another model, fault or broker;
- single long scenarios, if a shorter test of their subject stays.

These always stay in `make test`: privacy guards, all other stored samples, comparisons with independent
calculations or with the last release, the README's commands, and a test of each value of an option.
A direct call of pytest runs both sets.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence, Set

import pytest


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "long: runs in `make test-long` instead of `make test`")
    config.addinivalue_line("markers", "first_rows(count): the further rows get the mark `long`")
    config.addinivalue_line("markers", "each_value(*names): rows without a new value get the mark `long`")


def with_each_value[Row](rows: Sequence[Row], values_of: Callable[[Row], Set]) -> list[Row]:
    """Return a few of the rows, which together have all values that any row has."""
    missing = set().union(*map(values_of, rows))
    chosen = []
    while missing:
        chosen.append(max(rows, key=lambda row: len(missing & values_of(row))))
        missing -= values_of(chosen[-1])
    return chosen


def quick_rows(rows: Sequence[pytest.Function]) -> Sequence[pytest.Function]:
    """Return the rows of one test function that stay in `make test`."""
    if mark := rows[0].get_closest_marker("first_rows"):
        return rows[: mark.args[0]]
    if mark := rows[0].get_closest_marker("each_value"):
        names = mark.args or list(rows[0].callspec.params)
        return with_each_value(rows, lambda row: {(name, repr(row.callspec.params[name])) for name in names})
    return rows


@pytest.hookimpl(wrapper=True)  # before `-k` and `-m` select the tests, and before anything sorts them
def pytest_collection_modifyitems(items: list[pytest.Function]):
    rows_by_function = defaultdict(list)
    for test in items:
        if not test.get_closest_marker("long"):
            rows_by_function[test.parent, test.originalname].append(test)
    for rows in rows_by_function.values():
        for row in set(rows) - set(quick_rows(rows)):
            row.add_marker("long")
    return (yield)
