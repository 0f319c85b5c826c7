"""The state in checkpoints of format 2, whose rows and means have another form than today's."""

from __future__ import annotations

from types import SimpleNamespace

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.federated.algorithm import Scaffold
from roleml.library.updates.pipeline import Pipeline

KINDS = {"mean": "statistics", "w": "trained", "same": "tied", "frozen": "other", "v": "trained"}
SIZES = {"mean": 2, "w": 3, "same": 3, "frozen": 1, "v": 2}


class Model:
    def __init__(self, names):
        self.names = names

    def param_kinds(self):
        return {name: KINDS[name] for name in self.names}

    def get_params(self):
        return {name: np.zeros(SIZES[name]) for name in self.names}


def role_with(model):
    def element():
        return model

    element.implemented = True
    identity = rml.RoleInstanceID("client", "trainer")
    return SimpleNamespace(id=identity, ctx=SimpleNamespace(seed=0), model=element)


def sent_without_training(names, lost):
    """Return the update of a client that learns nothing, and only sends what it still owes."""
    role, steps = role_with(Model(names)), ["delta", {"top-k": {"share": 1.0}}]
    sent = {name: value for name, value in role.model().get_params().items() if name != "same"}
    server, client = Pipeline(steps), Pipeline(steps)
    client.load_state_dict({"steps": [{}, {}], "lost": lost, "sent": 1})
    client.hear(server.request({name: KINDS[name] for name in sent if KINDS[name] != "trained"}))
    return server.unpack(client.pack(sent, sent, role)[0], sent, role, role.id)


@pytest.mark.parametrize("names", [["mean", "w", "v"], ["w", "same", "v"], list(KINDS)])
def test_the_error_feedback_of_the_trained_entries_is_still_sent(names):
    owed = {name: np.arange(SIZES[name]) + 10.0 * i + 1 for i, name in enumerate(names)}
    update = sent_without_training(names, np.concatenate(list(owed.values())))
    for name, value in update.items():
        np.testing.assert_array_equal(value, owed[name] if KINDS[name] == "trained" else 0 * value)


def test_the_error_feedback_of_another_model_is_dropped_with_a_warning(caplog):
    assert not sent_without_training(["w"], np.ones(7))["w"].any()
    assert "drops its error feedback" in caplog.text


def test_the_matrices_of_low_rank_stay_with_their_arrays():
    model = {"mean": np.zeros(2), "w": np.zeros((9, 9))}
    role, right = role_with(Model([])), np.eye(9)[:, 4:5]
    server, client = (Pipeline(["delta", {"low-rank": {"rank": 1}}]) for _ in range(2))
    client.load_state_dict({"steps": [{}, {"last": {1: right}}], "lost": np.zeros(83), "sent": 1})
    client.hear(server.request({"mean": "statistics"}))
    update = server.unpack(client.pack({**model, "w": np.eye(9)}, model, role)[0], model, role, role.id)
    np.testing.assert_allclose(update["w"], right @ right.T, atol=1e-12)


def test_the_mean_of_scaffold_continues_without_weights():
    """The control variates of three clients were 3, 6 and 0. The second becomes 12, and then the third 3."""
    state = {"control": {"w": np.array([3.0])}, "counted": {"a": "1", "b": "2"}, "own": {}}
    for client, change, weight, right in (("b", 6.0, 50, (3 + 12) / 3), ("c", 3.0, 7, (3 + 12 + 3) / 3)):
        (server := Scaffold()).load_state_dict(state)
        told = {"id": "3", "change": {"w": np.array([change])}}
        server.next_model({}, {}, {client: {"state": told, "weight": weight}}, 3)
        assert server.state()["control"]["w"] == pytest.approx([right])
        state = server.state_dict()
