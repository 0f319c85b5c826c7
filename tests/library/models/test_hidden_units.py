"""Under `min_count`, no unit of an `mlp` has a row in its weights."""

from __future__ import annotations

import numpy as np
import pytest

from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.models.sklearn import MLPClassifierModel

ROWS = np.random.default_rng(0).normal(size=(160, 6))
LABELS = (ROWS[:, 1] > 0).astype(int)


@pytest.fixture
def set_min_count(tmp_path, monkeypatch):
    monkeypatch.setenv(FLOORS, "")
    return lambda least: impose(Floors(least_rows=least), tmp_path / "floors.json")


def readable_rows(hidden, shift, scale, lr, classes):
    """Count the rows that equal the change of a unit's weights, divided by the change of its bias."""
    x = (ROWS + shift) * scale
    model = MLPClassifierModel(6, classes, hidden=hidden, lr=lr, seed=1)
    before = model.get_params()
    model.train(zip(np.split(x, 5), np.split(LABELS, 5), strict=True))
    weights, bias = (model.get_params()[name].astype(float) - before[name] for name in ("weight_0", "bias_0"))
    found = (weights[:, bias != 0] / bias[bias != 0]).T
    return int((np.abs(found[:, None] - x).max(axis=2, initial=0) < 0.01 * scale).any(axis=0).sum())


@pytest.mark.parametrize(
    "way",
    [
        pytest.param(([2048], 2, 1, 0.01, 2), id="shifted means"),
        pytest.param(([2048, 1], 1, 1, 0.01, 2), id="a narrow layer behind a wide one"),
        pytest.param(([2048], 2, 30, 0.003, 2), id="saturated outputs"),
        pytest.param(([], 0, 300, 0.001, 500), id="classes that no row has"),
    ],
)
def test_no_row_can_be_read_from_a_unit(set_min_count, way):
    assert readable_rows(*way) > 0
    set_min_count(5)
    assert readable_rows(*way) == 0


@pytest.mark.parametrize("least", [2, 5, 10])
def test_rare_units_learn_nothing_and_the_others_as_usual(set_min_count, least):
    x = ROWS[:20] + 1
    plain, guarded = (MLPClassifierModel(6, 2, hidden=[256]) for _ in range(2))
    before = plain.get_params()
    is_rare = (x @ before["weight_0"] + before["bias_0"] > 0).sum(axis=0) < least
    plain.train([(x, LABELS[:20])])
    set_min_count(least)
    guarded.train([(x, LABELS[:20])])

    usual = plain.get_params()
    assert (usual["bias_0"] != before["bias_0"])[is_rare].any()
    masks = {"weight_0": is_rare, "bias_0": is_rare, "weight_1": is_rare[:, None], "bias_1": False}
    for name, found in guarded.get_params().items():
        np.testing.assert_array_equal(found, np.where(masks[name], before[name], usual[name]))


def test_a_guarded_model_still_learns(set_min_count):
    set_min_count(5)
    model = MLPClassifierModel(6, 2)
    for _ in range(20):
        model.train(zip(np.split(ROWS[:128], 4), np.split(LABELS[:128], 4), strict=True))
    assert model.test([(ROWS[128:], LABELS[128:])])["accuracy"] > 0.9
