"""A pytest plugin that records how long each test file takes, and begins with the longest files.

If a long file began late, its worker would go on long after the others. To update the record, run
`make test ARGS=--record-durations`.
"""

from __future__ import annotations

import json
from collections import defaultdict
from pathlib import Path

import pytest

RECORD = Path(__file__).with_name("durations.json")
#: the assumed duration of a file that is newer than the record
UNKNOWN_S = 30.0


def recorded_seconds() -> dict[str, float]:
    return json.loads(RECORD.read_text(encoding="utf-8"))


def file_of(test: pytest.Item | pytest.TestReport) -> str:
    return test.nodeid.partition("::")[0]


class DurationRecorder:
    """Adds up the seconds of each file's tests and fixtures. Files that did not run keep their entries."""

    def __init__(self) -> None:
        self.seconds: dict[str, float] = defaultdict(float)

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self.seconds[file_of(report)] += report.duration

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        seconds = recorded_seconds() | self.seconds
        files = sorted(file for file in seconds if (session.config.rootpath / file).exists())
        rounded = {file: round(seconds[file], 1) for file in files}
        RECORD.write_text(json.dumps(rounded, indent=2) + "\n", encoding="utf-8")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record-durations", action="store_true", help="update tests/durations.json")


def pytest_configure(config: pytest.Config) -> None:
    is_worker = hasattr(config, "workerinput")
    if config.getoption("record_durations") and not is_worker:
        config.pluginmanager.register(DurationRecorder())


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    seconds = recorded_seconds()
    items.sort(key=lambda item: -seconds.get(file_of(item), UNKNOWN_S))
