"""Each combination of a sweep has its own run and row. A sweep can be a file."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest
from hypothesis import assume, example, given
from hypothesis import strategies as st

from roleml.cli.main import main
from roleml.runs.compare.comparison import compare
from roleml.runs.compare.recorded_run import RecordedRun
from roleml.runs.compare.table import to_text
from roleml.runs.finding import runs_in
from roleml.simulation import Experiment
from roleml.simulation.sweep.plan import columns_of, planned
from roleml.simulation.sweep.search import random_combinations
from tests.runs.application import TOY

pytestmark = pytest.mark.usefixtures("project")

VALUES = st.recursive(
    st.none()
    | st.booleans()
    | st.integers()
    | st.floats(allow_nan=False, allow_infinity=False)
    | st.text()
    | st.sampled_from(["none", "default", "True", "1", "a", "A", "a ", "a/b", "a_b"]),
    lambda inner: (
        st.lists(inner, max_size=3) | st.dictionaries(st.sampled_from(["a", "type", "options"]), inner)
    ),
    max_leaves=5,
)


@pytest.mark.long
@given(VALUES, VALUES)
@example("hospital1.csv", "hospital2.csv")
@example("one.Net", "two.Net")
@example(0.1000001, 0.1000002)
@example(1, 1.0)
@example(1, "1")
@example("a", "A")
@example({}, {"a": {}})
@example("a" + "ü" * 300, "b" + "ü" * 300)
@example([0, *range(50)], [1, *range(50)])
def test_two_different_values_are_two_runs_two_rows_and_two_labels(one: Any, other: Any) -> None:
    assume(json.dumps(one, sort_keys=True) != json.dumps(other, sort_keys=True))
    sweep = planned(Experiment.load("toy.yaml"), {"note": [one, other, one]}, 1, Path("runs"))
    assert len(sweep) == len({each.folder.name.lower() for each in sweep}) == 2
    for each in sweep:
        each.prepare()
    recorded = [
        RecordedRun(each.folder, Experiment.load(each.folder / "config.yaml").config, {"x": {1: 1}}, ["x"])
        for each in sweep
    ]
    for comparison in (compare(recorded), compare(recorded, labels=columns_of(sweep))):
        _, *rows = to_text(comparison).split("\n")
        assert len(rows) == len(set(rows)) == len({group.label for group in comparison.groups}) == 2


def test_labels_are_complete() -> None:
    sweep = planned(Experiment.load("toy.yaml"), {"note": ["a.csv", 0.1234567, list(range(30))]}, 1, Path())
    assert [each["note"] for each in columns_of(sweep).values()] == [
        "a.csv",
        "0.1234567",
        str(list(range(30))),
    ]


@pytest.mark.extra
def test_a_random_search_can_be_extended() -> None:
    space = {"lr": {"low": 1e-4, "high": 1, "log": True}, "n": {"low": 1, "high": 3}, "h": [[8], [8, 8]]}
    drawn = random_combinations(space, 40, 0)
    assert drawn[:5] == random_combinations(space, 5, 0) != random_combinations(space, 5, 1)
    assert 10 < sum(1e-4 <= each["lr"] < 1e-2 for each in drawn) < 30
    assert {each["n"] for each in drawn} == {1, 2, 3}
    assert len(random_combinations({"a": [1, 2]}, 5, 0)) == 2


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.slow
def test_a_bad_run_ends_early_and_the_validation_ranks(capsys: pytest.CaptureFixture[str]) -> None:
    """The run with the value 0 has the best `accuracy`, and would never end by itself."""
    Path("search.yaml").write_text(
        "sweep: {config: toy.yaml, settings: {value: [0.5, 0.9, 0.7, 0]}, metric: accuracy, end_bad_after: 2}"
    )
    for told in ("value=0,seed=0 ended early", "4 of 4 runs are complete already"):
        assert main(["sweep", "search.yaml", "-j", "2"]) == 0
        table, text = capsys.readouterr()
        assert told in text
        assert "best by val_accuracy (0.9): value=0.9\n" in text
        assert "ended early: val_accuracy was worse than the median in round 2" in table
    assert main(["sweep", "search.yaml", "--set", "value=0.9,0", "--seeds", "2"]) == 0
    assert [each.name for each in Path("runs/sweep-search").glob("*seed=1")] == ["value=0.9,seed=1"]
    Path("toy_runs.py").write_text(f"{TOY}# changed\n")
    assert main(["sweep", "search.yaml", "--set", "value=0"]) == 2  # its only run has ended early
    assert "toy_runs.py has been edited" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("keys", "text"),
    [
        ("trails: 3", "did you mean 'trials'"),
        ("settings: {value: []}", "the list is empty"),
        ("settings: {value: {low: 0, high: 1}}", "a range needs a random search"),
        ("trials: 2, settings: {value: {low: 0, high: 1, log: true}}", "'low' must be above 0"),
        ("metric: test_loss", "write val_loss"),
    ],
)
def test_mistakes_in_the_file_are_found_before_the_first_run(
    capsys: pytest.CaptureFixture[str], keys: str, text: str
) -> None:
    Path("search.yaml").write_text(f"sweep: {{config: toy.yaml, {keys}}}")
    assert main(["sweep", "search.yaml"]) == 2
    assert text in capsys.readouterr().err
    assert runs_in() == []
