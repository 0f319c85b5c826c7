"""A simulation with `downloads` counts the bytes and the time that real clients would need."""

from __future__ import annotations

import numpy as np
import pytest

from roleml import federated
from roleml.runs.account.stored import StoredAccount
from tests.faults.counting_model import Model

#: With the step int8, a change has a little over a quarter of these.
MODEL_BYTES = 400_000
ROUNDS = 6
DATA = (np.random.default_rng(0).normal(size=(400, 4)).astype("f"), np.arange(400) % 2)
VALIDATED = {"validation": 0.2, "metric": "clients.loss"}


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def train(model=Model, **options):
    usual = {"clients": 4, "rounds": ROUNDS, "downloads": "int8", "validation": 0, "quiet": True}
    return federated.train(model, DATA, model_args={"nbytes": MODEL_BYTES, "spread": 0.1}, **usual | options)


def quarters_received(run, kind="client"):
    """Return the downloads of each actor of a kind, in quarters of the model."""
    return {
        receiver: round(4 * nbytes / MODEL_BYTES)
        for (sender, receiver), nbytes in StoredAccount.read(run.folder).links.items()
        if receiver.startswith(kind) and not sender.startswith("client") and nbytes
    }


@pytest.mark.parametrize(
    "options", [{}, VALIDATED, {"separate_actors": True}, {"workers": 2, "separate_actors": True}], ids=str
)
def test_a_client_counts_the_changes_since_its_last_training_or_else_the_model(options):
    run = train(per_round=1, rounds=12, **options)
    calls = [each for each in StoredAccount.read(run.folder).samples if each.channel == "train2"]
    chosen = [each.target.partition("/")[0] for each in calls if each.kind == "call"]
    assert len(chosen) == 12
    expected = dict.fromkeys(chosen, 0)
    last = {}
    for number, client in enumerate(chosen):
        expected[client] += min(number - last.get(client, -4), 4)
        last[client] = number
    assert quarters_received(run) == expected


@pytest.mark.each_value
@pytest.mark.parametrize(("aggregators", "steps"), [(2, 1), (2, 2), ([2, 1], 1), ([2, 1], [1, 2])], ids=str)
@pytest.mark.parametrize("options", [{}, VALIDATED], ids=["untested", "validated"])
def test_a_client_in_a_hierarchy_gets_only_its_first_model_whole(aggregators, steps, options):
    hierarchy = {"type": "hierarchy", "options": {"aggregators": aggregators, "steps": steps}}
    run = train(architecture=hierarchy, **options)
    assert list(quarters_received(run).values()) == [4 + ROUNDS - 1] * 4


def test_a_simulated_link_takes_the_time_of_the_changes_and_a_crash_loses_the_model():
    line = {"down_mbps": 8 * MODEL_BYTES / 40e6}  # ten seconds for each quarter
    crashing = line | {"running": [[0, 55], [56, 1000]]}
    run = train(clock="virtual", devices={"client1": crashing, "client.*": line})
    seconds = [round(each.seconds / 10) for each in StoredAccount.read(run.folder).rounds]
    assert seconds == [4, 1, 1, 2 + 4, 1, 1]  # it refuses the two changes that it has missed


class WithNumbers(Model):
    bias, scale = 0.5, np.float32(2)

    def get_params(self):
        return {**super().get_params(), "bias": float(self.bias), "scales": (np.float32(self.scale),)}

    def set_params(self, params):
        super().set_params(params)
        self.bias, (self.scale,) = params["bias"], params["scales"]


class Shrinking(Model):
    def set_params(self, params):
        self.weights = params["weights"] * np.float32(0.9)


@pytest.mark.parametrize(("model", "is_whole"), [(WithNumbers, False), (Shrinking, True)])
def test_a_model_travels_as_changes_or_a_warning_tells_why_not(model, is_whole, capsys, caplog):
    quarters = 4 * ROUNDS if is_whole else 4 + ROUNDS - 1
    assert list(quarters_received(train(model)).values()) == [quarters] * 4
    assert ("its model changes between the rounds" in capsys.readouterr().err + caplog.text) == is_whole


def test_an_aggregator_that_crashes_within_its_steps_continues_with_the_same_models():
    hierarchy = {"type": "hierarchy", "options": {"aggregators": 2, "steps": 3}}
    options = {"architecture": hierarchy, "clock": "virtual", "metric": None}
    lines = {"client.*": {"down_mbps": 8 * MODEL_BYTES / 40e6}}
    # the second task of each aggregator has its steps after 60, 70 and 80 seconds
    crashes = {
        "aggregator1": {"running": [[0, 65], [66, 1000]]},
        "aggregator2": {"running": [[0, 75], [76, 1000]]},
    }
    whole = train(devices=lines, **options)
    crashed = train(devices=lines | crashes, checkpoint="saved", **options)
    assert crashed.metrics[-1]["total_seconds"] > whole.metrics[-1]["total_seconds"] + 1
    np.testing.assert_array_equal(crashed.model.weights, whole.model.weights)
