"""Which tests reach which places of the package. As a plugin of pytest, this module finds it out.

A probe at each place sets one byte of a file that is mapped into memory, also in the programs of a test.
The result is kept for each file of tests, until that file changes.
"""

from __future__ import annotations

import ast
import json
import mmap
import os
import re
import zlib
from collections import defaultdict
from collections.abc import Generator, Iterable, Mapping
from dataclasses import asdict, dataclass, field
from itertools import groupby
from pathlib import Path
from typing import Any

import pytest

from tests.mutants.changes import Mutant

FUTURE = b"from __future__ import annotations\n"
#: the first statements of the package, if it has probes
PREAMBLE = """
with open(__import__("os").environ.get("REACHED_PLACES", {spare!r}), "r+b") as _file:
    __import__("builtins")._reach = __import__("mmap").mmap(_file.fileno(), 0).__setitem__
"""


def digest(text: str) -> str:
    return f"{zlib.crc32(text.encode()):x}"


@dataclass
class Survey:
    """The places that the passing tests of one file reach."""

    #: the digest of that file
    source: str
    seconds: dict[str, float] = field(default_factory=dict)
    #: the digest of a place -> a bit for each test, in the order of `seconds`
    places: dict[str, int] = field(default_factory=dict)

    @classmethod
    def load(cls, folder: Path, file: Path, *, outdated: bool = False) -> Survey | None:
        """Return the survey of a file of tests. If the file has changed, it needs `outdated`."""
        kept = _path(folder, file)
        survey = cls(**json.loads(kept.read_bytes())) if kept.exists() else None
        is_current = survey and survey.source == digest(file.read_text(encoding="utf-8"))
        return survey if is_current or outdated else None

    def save(self, folder: Path, file: Path) -> None:
        _path(folder, file).write_text(json.dumps(asdict(self)), encoding="utf-8")

    def add(self, test: str, seconds: float, places: Iterable[str]) -> None:
        bit = 1 << len(self.seconds)
        self.seconds[test] = seconds
        for place in places:
            self.places[place] = self.places.get(place, 0) | bit

    def reaching(self, place: str) -> dict[str, float]:
        """Return the tests that reach a place, with their seconds."""
        bits = self.places.get(digest(place), 0)
        return {test: seconds for at, (test, seconds) in enumerate(self.seconds.items()) if bits >> at & 1}


def _path(folder: Path, file: Path) -> Path:
    return folder / f"{file.as_posix().replace('/', '.')}.json"


def with_probes(source: bytes, mutants: Mapping[int, Mutant]) -> bytes:
    """Return a source that behaves as before, and reports the number of each place that it reaches."""
    insertions = []
    for number, mutant in mutants.items():
        node, call = mutant.node, f"_reach({number}, 1)"
        if isinstance(node, ast.stmt):
            insertions.append((node.lineno, node.col_offset, 0, number, f"{call}; "))
        else:  # of two nodes that begin together, the outer one has the lower number
            insertions.append((node.lineno, node.col_offset, 1, number, f"({call} or ("))
            insertions.append((node.end_lineno, node.end_col_offset, 0, number, "))"))
    lines = source.splitlines(keepends=True)
    for line, column, _, _, text in sorted(insertions, reverse=True):
        lines[line - 1] = lines[line - 1][:column] + text.encode() + lines[line - 1][column:]
    return b"".join(lines)


def add_probes(project: Path, mutants: list[Mutant]) -> None:
    """Add a probe for each change to a copy of the project, and list their places for the plugin."""
    for file, group in groupby(enumerate(mutants), lambda each: each[1].file):
        (project / file).write_bytes(with_probes((project / file).read_bytes(), dict(group)))
    spare, first = project / "reached", project / "roleml" / "__init__.py"
    spare.write_bytes(bytes(len(mutants)))
    preamble = PREAMBLE.format(spare=str(spare)).encode()
    first.write_bytes(first.read_bytes().replace(FUTURE, FUTURE + preamble, 1))
    places = [[digest(place) for place in mutant.places] for mutant in mutants]
    (project / "places.json").write_text(json.dumps(places), encoding="utf-8")


class Surveyor:
    """The hooks for one process of pytest. It must exist before the package is imported."""

    def __init__(self, project: Path, folder: Path) -> None:
        self._folder = folder
        self._project = project
        self._places = json.loads((project / "places.json").read_bytes())
        os.environ["REACHED_PLACES"] = str(project / f"reached-{os.getpid()}")
        with open(os.environ["REACHED_PLACES"], "w+b") as file:
            file.truncate(len(self._places))
            self._bytes = mmap.mmap(file.fileno(), 0)
        #: what the import of a file and its shared fixtures reach, which counts for all its tests
        self._shared: dict[Path, set[str]] = defaultdict(set)
        self._surveys: dict[Path, Survey] = {}
        self._reports: list[pytest.TestReport] = []

    def _take(self) -> set[str]:
        """Return the places that were reached since the last call."""
        reached, self._bytes[:] = self._bytes[:], bytes(len(self._places))
        return {place for found in re.finditer(b"\x01", reached) for place in self._places[found.start()]}

    @pytest.hookimpl(wrapper=True)
    def pytest_make_collect_report(self, collector: pytest.Collector) -> Generator[None, Any, Any]:
        report = yield
        self._shared[collector.path] |= self._take()
        return report

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, Any, Any]:
        value = yield
        if request.scope == "module":
            self._shared[request.path] |= self._take()
        return value

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._reports.append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, Any, Any]:
        self._reports.clear()
        result = yield
        if item.path not in self._surveys:
            self._surveys[item.path] = Survey(digest(item.path.read_text(encoding="utf-8")))
        survey, places = self._surveys[item.path], self._take() | self._shared[item.path]
        if all(report.passed for report in self._reports):
            survey.add(item.nodeid, sum(report.duration for report in self._reports), places)
        if nextitem is None or nextitem.path != item.path:
            survey.save(self._folder, item.path.relative_to(self._project))
        return result


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    """Begin the survey. This is the first hook that pytest calls."""
    pluginmanager.register(Surveyor(Path.cwd(), Path(os.environ["SURVEYS"])))
