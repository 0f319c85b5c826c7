"""The wrong changes of `make mutants`."""

from __future__ import annotations

import ast
from pathlib import Path

from tests.mutants.changes import mutants_of
from tests.mutants.survey import Survey, digest, with_probes
from tests.mutants.trial import chosen_tests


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
        reached: dict[int, int] = {}
        names = {"_reach": reached.__setitem__}
        exec(with_probes(source, mutants), names)
        assert (names["f"](value), set(reached)) == (result, places)


def test_the_tests_that_reach_a_place_run_and_those_of_its_module_first() -> None:
    source = "def f():\n    old()\n    new()\ndef g():\n    new()\n"
    old, new, elsewhere = mutants_of(Path("roleml/shared/deadline.py"), ast.parse(source))
    survey = Survey("")
    survey.add("a.py::two", 2.0, map(digest, old.places))
    survey.add("a.py::one", 1.0, map(digest, old.places))
    survey.add("b.py::function", 0.5, map(digest, old.places[1:]))
    survey.add("b.py::file", 0.4, map(digest, old.places[2:]))
    survey.add("b.py::other", 0.1, [])
    survey.add("test_deadline.py::own", 3.0, map(digest, old.places))
    assert list(chosen_tests(old, [survey], 60)) == ["test_deadline.py::own", "a.py::one", "a.py::two"]
    assert chosen_tests(old, [survey], 1) == {"test_deadline.py::own": 3.0}
    assert list(chosen_tests(new, [survey], 3.1)) == ["test_deadline.py::own", "b.py::function"]
    assert list(chosen_tests(elsewhere, [survey], 3.1)) == ["test_deadline.py::own", "b.py::file"]


def test_a_survey_is_kept_until_its_tests_change(tmp_path: Path) -> None:
    file, survey = tmp_path / "test_it.py", Survey(digest("old"), {"one": 1.0}, {"place": 1})
    file.write_text("old", encoding="utf-8")
    assert Survey.load(tmp_path, file) is None
    survey.save(tmp_path, file)
    assert Survey.load(tmp_path, file) == survey
    file.write_text("new", encoding="utf-8")
    assert Survey.load(tmp_path, file) is None
    assert Survey.load(tmp_path, file, outdated=True) == survey
