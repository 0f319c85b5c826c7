"""A pytest plugin that records how long each test file takes, and begins with the longest files.

If a long file began late, its worker would go on long after the others. To update the record, run
`make test ARGS=--record-durations`.

With `--check`, the record also chooses the tests of `make check`: all of the light files and of new files,
and those with the mark `check`.

The light files are the shortest ones, which together take 22% of the time.
"""

from __future__ import annotations

import itertools
import json
from collections import defaultdict
from pathlib import Path

import pytest

RECORD = Path(__file__).with_name("durations.json")
#: the assumed duration of a file that is newer than the record
UNKNOWN_S = 30.0
#: The light files are the shortest ones that together take this share of the recorded time.
LIGHT_SHARE = 2 / 9


def recorded_seconds() -> dict[str, float]:
    return json.loads(RECORD.read_text(encoding="utf-8"))


def heavy_files(seconds: dict[str, float]) -> set[str]:
    """Return the recorded files that are not light."""
    files = sorted(seconds, key=seconds.get)
    totals = itertools.accumulate(seconds[file] for file in files)
    light_s = LIGHT_SHARE * sum(seconds.values())
    return {file for file, total in zip(files, totals, strict=True) if total > light_s}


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
    parser.addoption("--check", action="store_true", help="run only the marked tests of the heavy files")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "check: `make check` runs it, even if its file is heavy")
    if config.getoption("record_durations") and config.getoption("check"):
        raise pytest.UsageError(
            "--check runs only a part of some files; record the durations with `make test`"
        )
    is_worker = hasattr(config, "workerinput")
    if config.getoption("record_durations") and not is_worker:
        config.pluginmanager.register(DurationRecorder())


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    seconds = recorded_seconds()
    if config.getoption("check"):
        heavy = heavy_files(seconds)
        left_out = {item for item in items if file_of(item) in heavy and not item.get_closest_marker("check")}
        config.hook.pytest_deselected(items=list(left_out))
        items[:] = [item for item in items if item not in left_out]
    items.sort(key=lambda item: -seconds.get(file_of(item), UNKNOWN_S))
