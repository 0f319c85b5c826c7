"""The steps and masks of a large model work block by block."""

from __future__ import annotations

import tracemalloc
from dataclasses import replace

import numpy as np
import pytest
import torch

from roleml.library.secure.vector import Vector, checked, fields_of
from roleml.library.updates import Pipeline
from roleml.library.updates.rounding import Int8
from roleml.library.updates.selection import RandomK
from tests.released.update_bytes import CLIP, COHORT, ROLE, model, streams

SHAPES = [(400, 500)] * 20
MODEL_BYTES = 4 * 400 * 500 * 20


@pytest.fixture(scope="module")
def models():
    return model(1, SHAPES), model(0, SHAPES)


def with_copies(function):
    """Return a function's result, and the peak of its new memory in copies of the model."""
    tracemalloc.start()
    try:
        return function(), tracemalloc.get_traced_memory()[1] / MODEL_BYTES
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(("step", "size"), [("int8", 0.25), ("half", 0.5)])
def test_compression_needs_memory_only_for_its_result(models, step, size):
    pipeline = Pipeline(["delta", CLIP, step])
    (packed, _), copies = with_copies(lambda: pipeline.pack(*models, ROLE))
    assert size <= copies < size + 0.2
    assert with_copies(lambda: pipeline.unpack(packed, models[1], ROLE, ROLE.id))[1] < 1.2


@pytest.mark.parametrize("feedback", [False, True])
@pytest.mark.parametrize("step", ["top-k", "random-k", "low-rank"])
def test_a_selection_needs_a_copy_only_for_its_error_feedback(models, step, feedback):
    pipeline = Pipeline(["delta", {step: {"feedback": feedback}}])
    (packed, _), copies = with_copies(lambda: pipeline.pack(*models, ROLE))
    assert copies < feedback + 0.3
    assert with_copies(lambda: pipeline.unpack(packed, models[1], ROLE, ROLE.id))[1] < 1.3


def test_zstd_needs_one_copy_besides_the_buffers_of_its_result(models):
    pipeline = Pipeline(["delta", "zstd"])
    assert with_copies(lambda: pipeline.pack(*models, ROLE))[1] < 3.2


def test_positions_beyond_a_long_row_are_refused(models):
    pipeline = Pipeline(["delta", "top-k"])
    packed, _ = pipeline.pack(*models, ROLE)
    gaps = np.full(len(packed.values), 200, np.uint8)
    with pytest.raises(ValueError, match="cannot be unpacked"):
        pipeline.unpack(replace(packed, extras=[None, gaps]), models[1], ROLE, ROLE.id)


def test_masks_need_no_copy_and_never_repeat(models):
    pipeline = Pipeline(["delta", "secure-sum"])
    pipeline.end(COHORT)
    zeros, copies = with_copies(lambda: checked(pipeline.terms(models[0], models[0], ROLE, 1)))
    assert copies < 2.2
    own, total = (Vector(fields_of(zeros), 48) for _ in range(2))
    assert with_copies(lambda: (own.fill(zeros, 2), own.mask(streams(1)), total.add(*own.packed())))[1] < 0.2
    mask = np.sort(total.arrays(1)["update"])
    assert np.count_nonzero(mask[1:] == mask[:-1]) < 3


def test_clipping_keeps_the_norm_of_the_whole_model(models):
    trained, known = models
    change = np.concatenate([(trained[name] - known[name]).ravel() for name in known]).astype(float)
    packed, metrics = Pipeline(["delta", CLIP]).pack(*models, ROLE)
    assert metrics["update_norm"] == pytest.approx(np.linalg.norm(change))
    assert np.allclose(packed.values, 0.999 * change / np.linalg.norm(change), rtol=1e-6, atol=0)


def test_a_client_adds_noise_to_each_block(models):
    pipeline = Pipeline(["delta", CLIP, {"noise": {"multiplier": 2, "at": "clients"}}])
    packed, _ = pipeline.pack(models[0], models[0], ROLE)
    assert packed.values.reshape(100, -1).std(axis=1) == pytest.approx(2, rel=0.05)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_transposed_tensors_give_the_update_of_their_arrays(models, dtype):
    tensors = [{name: torch.tensor(each).to(dtype).T for name, each in params.items()} for params in models]
    pipeline = Pipeline(["delta"])
    packed, _ = pipeline.pack(*tensors, ROLE)
    changes = [(new.float() - tensors[1][name].float()).flatten() for name, new in tensors[0].items()]
    assert np.array_equal(packed.values, torch.cat(changes).numpy())
    torch.testing.assert_close(pipeline.unpack(packed, tensors[1], ROLE, ROLE.id), tensors[0])


class Doubled(Int8):
    def encode(self, values, transfer):
        return super().encode(values * 2, transfer)

    def decode(self, values, extra, transfer):
        return super().decode(values, extra, transfer) / 2


def test_a_subclass_of_a_step_gets_arrays(models):
    def received(step):
        pipeline = Pipeline(["delta", step])
        return pipeline.unpack(pipeline.pack(*models, ROLE)[0], models[1], ROLE, ROLE.id)

    np.testing.assert_equal(received(f"{__name__}.Doubled"), received("int8"))


@pytest.mark.parametrize(
    "steps", [["delta"], ["delta", "int8"], ["half"], ["delta", "top-k"], ["delta", "low-rank"]]
)
def test_a_long_row_of_another_length_is_refused(models, steps):
    pipeline = Pipeline(steps)
    packed, _ = pipeline.pack(*models, ROLE)
    with pytest.raises(ValueError, match="cannot be unpacked"):
        pipeline.unpack(replace(packed, values=packed.values[:-1]), models[1], ROLE, ROLE.id)


class Unsorted(RandomK):
    def _positions(self, seed, size):
        return np.array([size - 1, 0])


def test_a_subclass_may_select_unsorted_positions(models):
    pipeline = Pipeline(["delta", f"{__name__}.Unsorted"])
    packed, _ = pipeline.pack(*models, ROLE)
    trained, sent = (np.concatenate([array.ravel() for array in model.values()]) for model in models)
    np.testing.assert_array_equal(packed.values, (trained - sent)[[-1, 0]])
