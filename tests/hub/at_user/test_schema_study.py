"""The schema from a study of all sites, compared with that of their rows in one table."""

from __future__ import annotations

import itertools
import random
from collections import ChainMap
from typing import Any

import numpy as np
import pytest

from roleml.hub.at_user.schema_study import schema_from_study, study_options
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.data import read
from roleml.library.statistics.roles import StatisticsServer
from roleml.runs.config_reader import has_noise
from roleml.shared.usage import CommandError
from tests.library.analytics.clinics import Clinics, patients, together, with_classes

pytestmark = pytest.mark.slow


def tables() -> list[dict[str, Any]]:
    """Return two tables, of which only the second has the ward z and the class C."""
    first, second = with_classes(patients(60, 1), 1), with_classes(patients(80, 2), 0, 2)
    second["ward"][:20] = "z"
    return [first, second]


def studied(
    own: list[dict[str, Any]], min_count: int = 1, notes: ShownNotes | None = None, **options: Any
) -> dict[str, Any]:
    reading = study_options(options, min_count)
    study = Clinics(
        StatisticsServer({"min_count": reading.pop("min_count")}), own, **{"target": False, **reading}
    )
    try:
        return schema_from_study(study.run(), options, notes or ShownNotes(print))
    finally:
        study.actors.stop()


@pytest.mark.parametrize(
    "options",
    [
        {"target": "risk"},
        {"target": "Age", "columns": ["ward", "sugar"], "types": {"ward": list("zedcba")}},
        {"target": ["age", "sugar"], "task": "regression", "ignore": ["risk"]},
        {"target": "risk", "classes": list("CBA"), "ignore": ["ward"]},
    ],
)
def test_the_schema_is_that_of_all_rows_in_one_table(options: dict[str, Any]) -> None:
    own = tables()
    if "task" in options:
        own = [{**each, "sugar": np.nan_to_num(each["sugar"], nan=5.5)} for each in own]
    found, pooled = (
        studied(own, **options),
        read(together(own), test=0, validation=0, **options).schema.to_dict(),
    )
    for mine, theirs in zip(found.pop("inputs"), pooled.pop("inputs"), strict=True):
        assert mine == theirs | {key: pytest.approx(theirs[key], rel=1e-6) for key in ("mean", "std")}
    for key in ("target_mean", "target_std"):
        assert found.pop(key) == pytest.approx(pooled.pop(key), rel=1e-6)
    found.pop("class_counts", None)  # only a study has them
    assert found == pooled


def log(seed: int) -> dict[str, Any]:
    """Return the readings of three machines, with each kind of column that an option may set aside."""
    draw = np.random.default_rng(seed)
    hours = np.arange(90)
    return {
        "time": (np.datetime64("2026-01-01T00:00") + hours * np.timedelta64(1, "h")).astype(str).tolist(),
        "cycle": hours + 0.5,
        "line": [f"L{seed}{hour // 30}" for hour in hours],
        "heat": draw.normal(60, 8, 90),
        "load": draw.normal(20, 4, 90),
        "mode": draw.choice(["eco", "boost"], 90).tolist(),
        "odd": draw.integers(0, 2, 90),
        "state": draw.choice(["fine", "worn"], 90).tolist(),
    }


#: A set of options has one entry of each list.
CHOICES = [
    [
        {"target": "state"},
        {"target": "state", "window": 3},
        {"target": "load", "window": 3, "horizon": 2, "latest": 80, "bad_lines": "skip"},
        {"target": ["load", "heat"], "window": 3, "horizon": 2},
        {"target": False, "reconstruct": True},
        {"target": False, "reconstruct": True, "anomalies": "odd"},
        {"target": False, "window": 3, "anomalies": "odd"},
    ],
    [{}, {"time_column": "time"}, {"time_column": "cycle"}],
    [{}, {"group": "line"}, {"series": "line"}],
    [
        {},
        {"ignore": ["mode"]},
        {"ignore": ["time"]},
        {"columns": ["mode", "heat"]},
        {"columns": ["cycle", "line"]},
    ],
]


def option_sets() -> list[Any]:
    """Return all valid combinations in a fixed random order. The first 30 are not `long`."""
    sets = [dict(ChainMap(*parts)) for parts in itertools.product(*CHOICES)]
    sets = [each for each in sets if "window" in each or "series" not in each]
    random.Random(0).shuffle(sets)
    return [*sets[:30], *(pytest.param(each, marks=pytest.mark.long) for each in sets[30:])]


@pytest.mark.first_rows(10)
@pytest.mark.parametrize("options", option_sets(), ids=str)
def test_a_study_and_a_simulation_choose_the_same_inputs(options: dict[str, Any]) -> None:
    own = [log(1), log(2)]
    schemas = studied(own, **options), read(own, **options).schema.to_dict()
    found, simulated = (
        (each["task"], each["target"], each["shape"], [(at["name"], at["kind"]) for at in each["inputs"]])
        for each in schemas
    )
    assert found == simulated


def test_the_study_skips_bad_lines_and_reads_more_than_the_latest() -> None:
    options = {"target": "state", "window": 3, "resample": "120min", "latest": 9, "bad_lines": "skip"}
    assert study_options(options, 1) == {"target": "state", "bad_lines": "skip", "min_count": 1}
    schema = studied([log(1), log(2)], **options)
    assert (schema["samples"], schema["resample"]) == (180, "2h")


def test_columns_that_not_all_devices_can_show_are_named_and_left_out() -> None:
    notes = ShownNotes(print)
    own = tables()
    own[0]["ward"][0], own[0]["weight"] = "rare", own[0]["age"] + 0.5
    for each in own:  # the mean of this column would reveal its one other value, so the study hides it
        each["stage"] = np.append(np.full(len(each["age"]) - 1, 3.0), 4)
    inputs = {each["name"]: each for each in studied(own, 5, notes, target="risk")["inputs"]}
    assert (sorted(inputs), inputs["ward"]["categories"]) == (
        ["age", "stage", "sugar", "ward"],
        list("abcdez"),
    )
    assert inputs["stage"]["mean"] == pytest.approx(3, abs=0.6)
    assert notes.caveats == [Caveat(CaveatKind.COLUMNS_LEFT_OUT, ("weight",), ("c1",))]
    assert "rare categories of 'ward' count as missing" in str(notes.lines)


def test_the_study_keeps_the_secure_sum_and_the_reading_of_the_training() -> None:
    updates = ["delta", {"secure-sum": {"threshold": 3, "bits": 16}}]
    options = {
        "data": "patients",
        "target": "y",
        "model": "mlp",
        "missing": [-9],
        "test": 0.3,
        "group": "stay",
        "updates": updates,
    }
    assert study_options(options, 7) == {
        **{key: options[key] for key in ("data", "target", "missing")},
        "ignore": ["stay"],
        "updates": [{"secure-sum": {"threshold": 3}}],
        "min_count": 7,
    }
    assert [has_noise(each) for each in (options, {"epsilon": 1}, {"updates": [{"noise": {}}]})] == [
        False,
        True,
        True,
    ]


@pytest.mark.parametrize(
    ("options", "error"),
    [({}, "name its 'target'"), ({"target": "y", "text": "note"}, "only describes tables"),
     ({"target": "y", "task": "multilabel"}, "labels in lists")],
)  # fmt: skip
def test_data_that_a_study_cannot_describe_need_a_schema(options: dict[str, Any], error: str) -> None:
    with pytest.raises(CommandError, match=f"{error}.*schema: !include"):
        study_options(options, 5)


def test_a_rare_amount_that_is_taken_for_a_class_needs_the_option_task() -> None:
    own = [{"age": np.arange(40.0), "bleeding": np.zeros(40, int)} for _ in range(2)]
    own[0]["bleeding"][7] = 350
    with pytest.raises(CommandError, match=r"fewer than two classes.*'task: regression'"):
        studied(own, 5, target="bleeding")
    assert studied(own, 5, target="bleeding", task="regression")["task"] == "regression"
