"""The steps one by one: their accuracy, their size, and hostile inputs."""

from __future__ import annotations

import subprocess
import sys
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.core.context import RoleInstanceID
from roleml.library.updates.pipeline import STEPS, Packed, Pipeline, read_steps
from roleml.messaging.codec import Codec

CLIENT, SERVER = RoleInstanceID("client", "trainer"), RoleInstanceID("server", "coordinator")
SHAPES = {"first": (60, 100), "bias": (100,), "kernel": (8, 4, 5, 5), "last": (100, 10)}
SIZE = sum(int(np.prod(shape)) for shape in SHAPES.values())
codec = Codec()


def role(name: RoleInstanceID) -> Any:
    return SimpleNamespace(id=name, ctx=SimpleNamespace(seed=3))


def model(seed: int, size: float = 1.0) -> dict[str, Any]:
    """Return a model with weights of very different sizes, like after a training."""
    random = np.random.default_rng(seed)
    return {
        name: (size * random.standard_t(3, shape)).astype(np.float32) for name, shape in SHAPES.items()
    } | {"count": 7}


def row(params: Any) -> Any:
    return np.concatenate([np.ravel(params[name]) for name in SHAPES])


def send(sender: Pipeline, receiver: Pipeline, params: Any, known: Any) -> tuple[Any, Packed]:
    """Send an update through both pipelines and the codec."""
    packed, _ = sender.pack(params, known, role(CLIENT))
    arrived = codec.decode(codec.encode(packed).snapshot())
    return receiver.unpack(arrived, known, role(SERVER), CLIENT), packed


#: step -> the size of an update, as a share of the model's, and the relative error of a single update
EXPECTED = {
    "delta": (1.0, 1e-6),
    "top-k": (0.02, 0.95),
    "random-k": (0.02, 1.0),
    "low-rank": (0.35, 0.95),
    "half": (0.51, 1e-3),
    "int8": (0.27, 0.04),
    "int4": (0.15, 0.45),
    "zstd": (0.96, 1e-6),
}
#: steps that send more than the numbers
WITH_EXTRAS = ["top-k", "random-k", "half", "int8", "int4", "zstd"]


@pytest.mark.parametrize("name", EXPECTED)
def test_an_update_becomes_smaller_and_arrives_nearly_unchanged(name: str) -> None:
    steps = [*dict.fromkeys(["delta", name])]
    known, change = model(1), model(2, size=1e-4)
    trained = {name: known[name] + change[name] for name in known}
    arrived, packed = send(Pipeline(steps), Pipeline(steps), trained, known)
    share, error = EXPECTED[name]
    assert packed.nbytes <= share * 4 * SIZE
    wanted = row(trained) - row(known)
    assert np.linalg.norm(row(arrived) - row(known) - wanted) <= (error + 1e-3) * np.linalg.norm(wanted)
    assert arrived["count"] == trained["count"]


@pytest.mark.first_rows(2)
@pytest.mark.slow
@pytest.mark.parametrize("name", ["top-k", "random-k", "low-rank", "int4"])
def test_parts_left_out_of_an_update_are_sent_with_later_ones(name: str) -> None:
    rounds, change, known = 300, model(2), model(1)
    steps = ["delta", {name: {"rank": 4} if name == "low-rank" else {}}]
    sender, receiver, total = Pipeline(steps), Pipeline(steps), 0.0
    trained = {name: known[name] + change[name] for name in known}
    for number in range(rounds):
        if number == rounds // 2:  # the client continues from a checkpoint
            state = codec.decode(codec.encode(sender.state_dict()).snapshot())
            sender = Pipeline(steps)
            sender.load_state_dict(state)
        total = total + row(send(sender, receiver, trained, known)[0]) - row(known)
    error = np.linalg.norm(total / rounds - row(change)) / np.linalg.norm(row(change))
    assert error < 0.45


@pytest.mark.slow
def test_without_feedback_the_mean_of_random_updates_is_right() -> None:
    steps = ["delta", {"random-k": {"share": 0.2, "feedback": False}}, "int8"]
    known, trained = model(1, 0.0), model(2)
    sender, receiver = Pipeline(steps), Pipeline(steps)
    mean = sum(row(send(sender, receiver, trained, known)[0]) for _ in range(400)) / 400
    assert np.linalg.norm(mean - row(trained)) < 0.2 * np.linalg.norm(row(trained))


def test_top_k_sends_exactly_the_largest_changes_of_a_large_model() -> None:
    values = np.random.default_rng(1).standard_t(3, 300_000).astype(np.float32)
    steps = ["delta", {"top-k": {"share": 0.001}}]
    known = {"w": np.zeros_like(values)}
    arrived, _ = send(Pipeline(steps), Pipeline(steps), {"w": values}, known)
    threshold = np.sort(np.abs(values))[-300]
    np.testing.assert_array_equal(arrived["w"], np.where(np.abs(values) >= threshold, values, 0))


@pytest.mark.parametrize(
    ("steps", "text"),
    [
        (["delta", "int8", "top-k"], r"'top-k' cannot follow 'int8'; write \[delta, top-k, int8\]"),
        (["int8", "top-k"], r"'top-k' cannot follow 'int8'; write \[top-k, int8\]"),
        (["top-k"], r"'top-k' is for changes, and not for models; write \[delta, top-k\]"),
        (["half", "int8"], "'half' and 'int8' have the same purpose; remove one of them"),
        (["topk"], "there is no step 'topk'; did you mean 'top-k'"),
        ([{"top-k": {"shar": 0.1}}], "options of step 'top-k' are wrong: .*'shar'; it has: share, feedback"),
        (["delta", {"top-k": {"share": 2}}], "'share' is 2; write a number from 0 to 1"),
        ([{"type": "top-k", "options": {}}], "is not a step; write a name, or options as in {top-k: "),
        ("int8", r"'updates' is 'int8'; write a list of steps"),
        (["collections.OrderedDict"], "collections.OrderedDict is not a subclass of Step"),
    ],
)
def test_invalid_steps_are_refused(steps: Any, text: str) -> None:
    with pytest.raises((ValueError, TypeError), match=text):
        Pipeline(steps)


def test_gradients_need_no_difference() -> None:
    gradients, steps = model(1), [{"low-rank": {"rank": 8}}]
    ends = [Pipeline(steps, of_changes=True) for _ in range(2)]
    arrived, _ = send(*ends, gradients, gradients)
    np.testing.assert_allclose(arrived["bias"], gradients["bias"])


def test_steps_can_have_options() -> None:
    specs = read_steps(["delta", {"top-k": {"share": 0.1}}])
    assert [str(spec) for spec in specs] == ["delta", "{top-k: {share: 0.1}}"]
    assert specs[1].arguments == {"share": 0.1, "feedback": True}


@pytest.mark.parametrize(
    ("name", "damage"),
    [
        *((name, "values") for name in EXPECTED),
        *((name, "others") for name in EXPECTED),
        *((name, "extras") for name in WITH_EXTRAS),
    ],
)
def test_a_hostile_update_is_refused(name: str, damage: str) -> None:
    known = model(1)
    steps = [*dict.fromkeys(["delta", name])]
    packed, _ = Pipeline(steps).pack(model(2), known, role(CLIENT))
    wrong = {"values": packed.values[:-3], "extras": [None] * (len(steps) - 1) + ["x"], "others": []}
    hostile = Packed(**{**vars(packed), damage: wrong[damage]})
    with pytest.raises(ValueError, match="the update cannot be unpacked"):
        Pipeline(steps).unpack(hostile, known, role(SERVER), CLIENT)


def test_a_small_update_does_not_become_a_huge_array() -> None:
    known, steps = model(1), ["delta", "zstd"]
    packed, _ = Pipeline(steps).pack(model(2), known, role(CLIENT))
    hostile = Packed(steps, packed.values, [None, ["<f4", 10**12]], packed.others)
    with pytest.raises(ValueError, match="4000000000000 bytes is too large for this model"):
        Pipeline(steps).unpack(hostile, known, role(SERVER), CLIENT)


@pytest.mark.cold_starts
def test_a_python_without_libzstd_lacks_only_that_step() -> None:
    program = (
        "import sys; sys.modules['_zstd'] = None\n"
        "from roleml.library.updates.pipeline import Pipeline\n"
        "Pipeline(['int8']); print('imported'); Pipeline(['zstd'])"
    )
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.stdout == "imported\n"
    assert "needs a Python that was built with libzstd" in done.stderr


def test_each_step_of_the_library_is_tested_here() -> None:
    assert set(EXPECTED) <= set(STEPS)


KINDS: Any = {"variance": "statistics", "frozen": "other"}


@pytest.mark.parametrize(
    "steps",
    [
        ["delta", {"random-k": {"share": 0.1}}],
        ["delta", {"top-k": {"share": 0.1}}, "int8"],
        ["delta", {"clip": {"norm": 0.1}}, "int4"],
        ["delta", {"low-rank": {"rank": 1}}, "half"],
    ],
)
def test_steps_change_trained_entries_only(steps: Any) -> None:
    """Statistics and counters arrive whole. Frozen weights travel only if a client has changed them."""
    known = {**model(1), "variance": np.ones(5, np.float32), "frozen": np.ones(400, np.float32)}
    trained = {**model(2), "variance": np.full(5, 0.25, np.float32), "frozen": np.ones(400, np.float32)}
    sender, receiver = Pipeline(steps), Pipeline(steps)
    sender.hear(codec.decode(codec.encode(receiver.request(KINDS)).snapshot()))
    arrived, packed = send(sender, receiver, trained, known)
    np.testing.assert_array_equal(arrived["variance"], trained["variance"])
    np.testing.assert_array_equal(arrived["frozen"], known["frozen"])
    assert arrived["count"] == 7
    assert packed.nbytes < 4 * SIZE + 400, "the frozen weights do not travel"
    assert not np.array_equal(arrived["last"], trained["last"]), "the steps have an effect"
    thawed = {**trained, "frozen": np.zeros(400, np.float32)}
    np.testing.assert_array_equal(send(sender, receiver, thawed, known)[0]["frozen"], thawed["frozen"])


def test_a_protected_client_keeps_its_statistics() -> None:
    known = {**model(1), "variance": np.ones(5, np.float32)}
    trained = {**model(2), "variance": np.full(5, 0.25, np.float32), "count": 8}
    steps = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]
    sender, receiver = Pipeline(steps), Pipeline(steps)
    sender.hear(receiver.request(KINDS))
    arrived, _ = send(sender, receiver, trained, known)
    np.testing.assert_array_equal(arrived["variance"], known["variance"])
    assert arrived["count"] == known["count"]


@pytest.mark.parametrize("step", [name for name in STEPS if name not in ("noise", "secure-sum")])
@pytest.mark.parametrize("shape", [(), (0,), (1,), (1, 1)])
def test_entries_keep_their_shape(step: str, shape: tuple[int, ...]) -> None:
    known = {"w": np.zeros(300, np.float32), "scale": np.ones(shape, np.float32), "on": np.array(True)}
    options = {"clip": {"norm": 100.0}, "top-k": {"share": 1.0}, "random-k": {"share": 1.0}}
    steps = ["delta", {step: options.get(step, {})}] if step != "delta" else ["delta"]
    arrived, _ = send(Pipeline(steps), Pipeline(steps), {**known, "scale": known["scale"] * 3}, known)
    assert (arrived["scale"].shape, arrived["scale"].dtype) == (shape, np.float32)
    np.testing.assert_allclose(arrived["scale"], known["scale"] * 3, rtol=0.2)
    assert (arrived["on"].dtype, arrived["on"].shape) == (np.bool_, ())


def test_a_clipped_update_stays_just_below_the_norm() -> None:
    steps = ["delta", {"clip": {"norm": 2.0}}]
    arrived, _ = send(Pipeline(steps), Pipeline(steps), model(2), model(1, 0.0))
    assert 1.99 < np.linalg.norm(row(arrived).astype(np.float64)) < 2.0
