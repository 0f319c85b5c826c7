"""A server and its clients compute the same next model, and a client rejects each invalid change."""

from __future__ import annotations

import sys
from dataclasses import replace
from types import SimpleNamespace

import numpy as np
import pytest

from roleml.library.models.arrays import as_array
from roleml.library.models.entries import Entries, digest_of
from roleml.library.updates.downloads import Downloads, read_downloads, with_lost
from roleml.library.updates.model_change import changed_model, why_not_for_downloads
from roleml.library.updates.pipeline import STEPS, StepSpec, read_steps
from roleml.library.updates.rows import MOST_IN_ONE_PIECE
from roleml.library.updates.step import Stage, Step
from roleml.messaging.codec import Codec

ROLE = SimpleNamespace(ctx=SimpleNamespace(seed=0))
SMALL = [{"top-k": {"share": 0.1}}, "int8"]
ENTRIES = Entries({"mean": "statistics", "frozen": "other", "notes": "other"})


class Grid(Step):
    stage = Stage.ROUND

    def __init__(self, width=0.5):
        self.width = width

    def encode(self, values, transfer):
        return np.round(values / self.width).astype(np.int8), None

    def decode(self, values, extra, transfer):
        return values * np.float32(self.width)


GRID = f"{__name__}.Grid"


def params_of(number, dtype=np.float32, size=1000):
    draws = np.random.default_rng(number)
    return {
        "weight": draws.normal(size=(size // 10, 10)).astype(dtype),
        "mean": draws.normal(size=5).astype(dtype),
        "count": np.array(number),
        "frozen": np.ones(500, dtype),
        "mask": np.array([0, -np.inf], dtype),
        "notes": ["seen"] * number,
    }


def advance(steps, model, proposed, lost=None, number=0):
    """Return a server's next model, the numbers that it has lost, and the change as a client receives it."""
    changes = []
    specs = read_downloads(steps, read_steps([GRID]))
    downloads = Downloads(ROLE, specs, lambda before, change, after: changes.append(change))
    after, lost = downloads.next_model(model, proposed, lost or {}, ENTRIES, number)
    return after, lost, Codec().decode(Codec().encode(changes[0]))


@pytest.mark.parametrize(
    ("steps", "dtype", "size"),
    [
        *((SMALL, dtype, 1000) for dtype in (np.float16, np.float32, np.float64)),
        (SMALL, np.float32, MOST_IN_ONE_PIECE + 10),
        (["delta", "half"], np.float32, 1000),
        (["random-k", "int4"], np.float32, 1000),
        (["int4", "zstd"], np.float32, 1000),
    ],
)
def test_a_client_gets_the_bits_of_the_server_and_no_part_of_a_change_vanishes(steps, dtype, size):
    model = at_client = params_of(0, dtype, size)
    uncompressed, lost = model["weight"].astype(float), {}
    for number in range(1, 4):
        proposed = params_of(number, dtype, size)
        uncompressed += proposed["weight"].astype(float) - model["weight"]
        model, lost, change = advance(steps, model, proposed, lost, number)
        at_client = changed_model(at_client, change, ROLE)
        assert digest_of(at_client) == digest_of(model)
        assert digest_of(model | {"weight": 0}) == digest_of(proposed | {"weight": 0})
        assert model["weight"].dtype == dtype
        assert change.nbytes < 0.51 * 4 * size
    (rest,) = lost.values()
    tolerance = 1e-12 if dtype is np.float64 else 1e-5
    np.testing.assert_allclose(model["weight"].ravel() + rest, uncompressed.ravel(), rtol=0, atol=tolerance)


@pytest.mark.extra
def test_the_rounding_of_a_model_in_bfloat16_joins_the_next_change():
    import torch

    model, proposed = ([torch.tensor(params_of(number)["weight"]).bfloat16()] for number in (0, 1))
    after, lost, change = advance(["int4"], model, proposed)
    assert after[0].dtype == torch.bfloat16
    assert torch.equal(changed_model(model, change, ROLE)[0], after[0])
    np.testing.assert_allclose(as_array(with_lost(after, lost, ENTRIES)[0]), as_array(proposed[0]), atol=1e-6)


def test_an_array_keeps_its_lost_numbers_while_others_travel():
    zeros, proposed = np.zeros(2), np.array([1.0, 2.0])
    half = [{"top-k": {"share": 0.5}}]
    first, lost, _ = advance(half, {"a": zeros}, {"a": proposed})
    assert first["a"].tolist() == [0, 2]
    second, lost, _ = advance(half, first, {"b": proposed}, lost)
    assert second["b"].tolist() == [1, 2]
    assert advance(half, first, first, lost)[0]["a"].tolist() == [1, 2]


def step(name, version=1, **options):
    return {"name": name, "options": options, "version": version}


GAPS, SCALES = np.zeros(100, np.uint8), np.ones(1, np.float32)


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"steps": [step("this.Step")]}, "not permitted"),
        ({"steps": [step("noise")]}, "not for downloads"),
        ({"steps": [step("low-rank")]}, "not for downloads"),
        ({"steps": [step("int8", version=2)]}, "version 2"),
        ({"steps": [step("int8"), step("top-k")]}, "cannot follow"),
        ({"steps": [step("top-k", colour=1)]}, "colour"),
        ({"steps": None}, "cannot be applied"),
        ({"values": np.ones((100, 1), np.int8)}, "not a row"),
        ({"values": np.ones(1, np.int8)}, "as many ascending positions"),
        ({"steps": [], "extras": [], "values": SCALES}, "has 1 numbers"),
        ({"extras": [GAPS]}, "1 extras for 2 steps"),
        ({"extras": [GAPS + 200, SCALES]}, "positions below 1000"),
        ({"extras": [np.full(100, -2), SCALES]}, "ascending positions"),
        ({"extras": [GAPS, SCALES * np.nan]}, "not finite"),
        ({"extras": [GAPS, SCALES * 3e38]}, "not finite"),
        ({"others": []}, "0 values beside"),
        ({"others": [np.ones(6), 1, None, None, []]}, "'mean' has the shape"),
        ({"others": [np.full(5, np.inf), 1, None, None, []]}, "'mean' has values that are not finite"),
        ({"steps": [step("zstd")], "extras": [["<f4", 1 << 40]]}, "too large"),
        (
            {"steps": [step("top-k"), step("zstd")], "extras": [[{"type": "<f8", "size": 1000}] * 5, None]},
            "arrays of 40000 bytes are too large",
        ),
    ],
)
def test_an_invalid_change_is_rejected(fields, reason):
    model = params_of(0)
    change = advance(SMALL, model, params_of(1))[2]
    with pytest.raises(ValueError, match=reason):
        changed_model(model, replace(change, **fields), ROLE)
    assert digest_of(model) == digest_of(params_of(0))
    assert "this" not in sys.modules


def test_an_own_step_decodes_only_as_the_client_permits_it():
    model = params_of(0)
    after, _, change = advance([GRID], model, params_of(1))
    assert digest_of(changed_model(model, change, ROLE, read_steps([GRID]))) == digest_of(after)
    with pytest.raises(ValueError, match="is not permitted"):
        changed_model(model, change, ROLE)
    with pytest.raises(ValueError, match="permitted only as"):
        changed_model(model, change, ROLE, read_steps([{GRID: {"width": 2}}]))


@pytest.mark.parametrize(("method", "is_refused"), [("tell", True), ("merged", True), ("encode", False)])
def test_a_step_that_takes_part_in_merging_is_not_for_downloads(method, is_refused):
    cls = type("Own", (STEPS["int8"],), {method: lambda *_: None})
    reason = why_not_for_downloads(StepSpec("own", cls, {}))
    assert ("a receiver that merges" in reason) is is_refused
