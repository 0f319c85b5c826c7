"""A pytest plugin with the option `--shard=2/3`, which runs the second third of the tests."""

from __future__ import annotations

import pytest


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--shard", default="1/1", help="the share of the tests to run, such as 2/3")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Keep consecutive tests, after pytest has put those together that share a fixture."""
    number, count = map(int, config.getoption("shard").split("/"))
    items[:] = items[(number - 1) * len(items) // count : number * len(items) // count]
