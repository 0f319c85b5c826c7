"""The state of a sender between requests, and the updates that a merger passes on."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.mergers.numpy import ArrayDictAverager
from roleml.library.updates.merger import UnpackingMerger
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.sender import Sender
from tests.actors import at
from tests.library.conftest import Host

SERVER, KNOWN, TRAINED = at("server/r"), {"w": np.zeros(2)}, {"w": np.array([3.0, 2])}
CLIP = ["delta", {"clip": {"norm": 1.0}}]


@pytest.fixture
def role(host: Host) -> rml.Role:
    host("client", {"r": (role := rml.Role())})
    return role


@pytest.mark.parametrize(
    ("steps", "private", "summed"),
    [
        (CLIP, False, False),
        ([*CLIP, {"noise": {"multiplier": 1}}], True, False),
        (["secure-sum"], False, True),
    ],
)
def test_a_step_protects_a_sender_if_either_end_wants_it(
    role: rml.Role, steps: Any, private: bool, summed: bool
) -> None:
    (asked := Sender(role)).prepare(SERVER, Pipeline(steps).request())
    for sender in (asked, Sender(role, steps)):
        assert (sender.private, sender.summed, sender.threshold) == (private, summed, 2)


def test_steps_need_the_model_of_the_server(role: rml.Role) -> None:
    sender = Sender(role)
    assert sender.pack(TRAINED, None) is TRAINED
    sender.prepare(SERVER, Pipeline(["delta"]).request())
    with pytest.raises(rml.CallerError, match="need the server's model"):
        sender.pack(TRAINED, None)


def test_a_resumed_sender_sends_what_it_had_left_out(role: rml.Role) -> None:
    request = Pipeline(["delta", {"top-k": {"share": 0.5}}]).request()
    first, resumed = Sender(role), Sender(role)
    first.prepare(SERVER, request)
    assert first.pack(TRAINED, KNOWN).values.tolist() == [3]
    assert first.metrics == {"update_norm": pytest.approx(13**0.5), "model_bytes": 16, "update_bytes": 9}
    resumed.load_state_dict(first.state_dict())
    resumed.prepare(SERVER, request)
    assert resumed.pack(TRAINED, KNOWN).values.tolist() == [4]


def test_the_steps_of_a_merger_know_how_many_updates_it_got(role: rml.Role) -> None:
    steps = ["delta", {"clip": {"norm": 10.0, "quantile": 0.5}}]
    merger = UnpackingMerger(ArrayDictAverager(), pipeline := Pipeline(steps), KNOWN, role)
    for name, params in {"a/r": TRAINED, "b/r": KNOWN}.items():
        merger.push(at(name), Pipeline(steps).pack(params, KNOWN, role)[0])
    assert merger.merge()["w"].tolist() == [1.5, 1]
    assert pipeline.request()[1]["told"] == pytest.approx(10 * np.exp(-0.1))
