"""Options can name the index of a table of pandas, as they can after it is saved as Parquet."""

from __future__ import annotations

import numpy as np
import pandas as pd
import pytest

from roleml import federated
from roleml.library.data.data import read

VISITS = pd.DataFrame(
    {
        "patient": np.arange(120) // 4,
        "day": pd.date_range("2024-01-01", periods=120)[::-1],
        "dose": np.sin(np.arange(120)),
        "sick": ["a", "b", "b"] * 40,
    }
)


@pytest.mark.parametrize("option", [{"group": "patient"}, {"time_column": "day"}, {"by": "Patient"}])
def test_an_index_gives_the_parts_of_the_same_column(option) -> None:
    frame = VISITS.set_index(["patient", "day"])
    data, plain = read(frame, **option), read(VISITS, **option)
    assert (data.source.inputs, data.source.target, data.clients) == (["dose"], ["sick"], plain.clients)
    assert data.indices("test").tolist() == plain.indices("test").tolist()
    assert list(frame.columns) == ["dose", "sick"]


def test_an_index_of_dates_gets_a_note_whose_advice_works() -> None:
    frame = VISITS.drop(columns="patient").set_index("day").rename_axis(None)
    (note,) = read(frame).leaks
    assert note.endswith("'time_column: index'")
    assert sorted(read(frame, time_column="index").indices("test")) == list(range(24))


def test_a_column_is_preferred_to_an_index_with_its_name() -> None:
    frame = VISITS.set_axis(pd.Index([0, 1] * 60, name="patient"))
    assert len(read(frame, by="patient").clients) == 30


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_an_index_is_an_input_of_training_and_prediction(model, tmp_path) -> None:
    frame = VISITS.set_index("dose")
    run = federated.train(
        model, frame, columns=["dose"], clients=2, rounds=1, output=tmp_path / "r", quiet=True
    )
    np.testing.assert_array_equal(run.predict_proba(frame), run.predict_proba(VISITS))


@pytest.mark.parametrize("columns", [[0, 1], pd.MultiIndex.from_tuples([("x", "a"), ("y", "b")])])
def test_an_index_of_dates_is_not_guessed_with_any_kind_of_columns(columns) -> None:
    frame = VISITS.drop(columns="patient").set_index("day").set_axis(columns, axis=1)
    data, plain = read(frame).source, read(frame.reset_index(drop=True)).source
    assert (data.inputs, data.target) == (plain.inputs, plain.target)
