"""The wrong changes of `make mutants`."""

from __future__ import annotations

import ast
from pathlib import Path

from tests.mutants import mutants_of, nearby_tests


def test_each_mutant_changes_one_place_of_a_function() -> None:
    source = 'A = 1 + 1\ndef f(x):\n    logger.info(x + 1)\n    if "é" < x:\n        g(\n            x)\n'
    mutants = mutants_of(Path("f.py"), ast.parse(source))
    assert [mutant.applied_to(source.encode()).decode() for mutant in mutants] == [
        source.replace('"é" < x', "False"),
        source.replace('"é" < x', "('é' <= x)"),
        source.replace("g(\n            x)", "pass"),
    ]


def test_the_tests_with_the_name_of_a_module_run_first() -> None:
    first, *others = nearby_tests(Path("roleml/shared/deadline.py"))
    assert first == "tests/shared/test_deadline.py"
    assert "tests/shared/test_waiting.py" in others
