"""The wrong changes of `make mutants`."""

from __future__ import annotations

import ast
from pathlib import Path
from unittest.mock import Mock

from tests.mutants import chosen_tests, mutants_of, with_probes


def test_each_mutant_changes_one_place_of_a_function() -> None:
    source = 'A = 1 + 1\ndef f(x):\n    logger.info(x + 1)\n    if "é" < x:\n        g(\n            x)\n'
    mutants = mutants_of(Path("f.py"), ast.parse(source))
    assert [mutant.applied_to(source.encode()).decode() for mutant in mutants] == [
        source.replace('"é" < x', "False"),
        source.replace('"é" < x', "('é' <= x)"),
        source.replace("g(\n            x)", "pass"),
    ]


def test_probes_report_the_places_that_are_reached_and_change_no_result() -> None:
    source = b"def f(x):\n    if x + 1 < 3:\n        x += 10\n    return x\n"
    mutants = dict(enumerate(mutants_of(Path("f.py"), ast.parse(source))))
    for value, result, places in ((1, 11, {0, 1, 2, 3}), (5, 5, {0, 1, 2})):
        reached: set[int] = set()
        names = {"__import__": Mock(return_value=Mock(_probe=Mock(reach=reached.add)))}
        exec(with_probes(source, mutants), names)
        assert (names["f"](value), reached) == (result, places)


def test_only_passing_tests_that_reach_a_place_run_and_those_of_its_module_first() -> None:
    passed = {"a.py::one": 1.0, "a.py::two": 2.0, "b.py::other": 0.1, "test_deadline.py::own": 3.0}
    reached = ["a.py::one (setup)", "test_deadline.py::own (call)", "b.py::failing (call)"]
    file = Path("roleml/shared/deadline.py")
    assert chosen_tests(file, reached, passed, 60) == ["test_deadline.py::own", "a.py::one", "a.py::two"]
    assert chosen_tests(file, reached, passed, 1) == ["test_deadline.py::own"]
