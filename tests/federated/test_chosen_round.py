"""Each algorithm returns a model that has existed: that of the round which its summary names."""

from __future__ import annotations

import re
from collections import OrderedDict

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated
from roleml.experiments.short_form.choices import methods
from roleml.library.algorithms import ALGORITHMS, Algorithm
from roleml.library.caveats import CaveatKind
from roleml.library.rounds.results.stopping import Goal
from roleml.runs.reading.reader import Reader

pytestmark = pytest.mark.extra

ROUNDS = 3
X = np.random.default_rng(0).normal(size=(5, 40, 4)).astype("float32")
#: The more a model learns, the worse it fits the labels for validation. So an early round is the best.
CLIENTS = [
    {
        "train": (x, x.argmax(1)),
        "validation": (x[:10], x[:10].argmin(1)),
        "test": (x[:10] * 2, x[:10].argmax(1)),
    }
    for x in X
]
UNTESTED = [{"train": each["train"], "validation": each["validation"]} for each in CLIENTS]
FEDPER = {"type": "fedbn", "options": {"local": ["head"]}}


class OwnHead(Algorithm):
    partial = True

    def travelling(self, params):
        return {name: value for name, value in params.items() if not name.startswith("head")}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def network():
    return nn.Sequential(OrderedDict(body=nn.Linear(4, 6), norm=nn.BatchNorm1d(6), head=nn.Linear(6, 4)))


def train(algorithm, rounds, clients=CLIENTS, **options):
    options = {"metric": "loss", "lr": 0.5, "batch_size": 10, **options}
    return federated.train(network, clients, algorithm=algorithm, rounds=rounds, **options)


def named_round(run, phrase):
    return int(re.search(rf"{phrase} (\d+)", " ".join(str(run).split()))[1])


def assert_equal_weights(first, second):
    torch.testing.assert_close(first.model.state_dict(), second.model.state_dict(), rtol=0, atol=0)


def assert_equal_clients(run, stopped):
    for client in run.contributions:
        assert_equal_weights(run.for_client(client), stopped.for_client(client))


def assert_last_round_is_not_the_best(run):
    losses = [each.get("clients.val_loss", each.get("val_loss")) for each in run.metrics]
    assert np.argmin(losses) < len(losses) - 1


@pytest.mark.slow
@pytest.mark.parametrize(
    "algorithm", [*ALGORITHMS, *methods.OPTIMIZERS, *methods.ROBUST, FEDPER, OwnHead], ids=str
)
def test_the_weights_are_those_of_a_run_that_stops_at_the_named_round(algorithm):
    run = train(algorithm, ROUNDS)
    assert_last_round_is_not_the_best(run)
    chosen = named_round(run, "the model of round")
    # in this run, no validation can choose an earlier round
    unchosen = [{"train": each["train"], "test": each["test"]} for each in CLIENTS]
    options = {"clients": unchosen, "validation": 0, "metric": None}
    stopped = train(algorithm, chosen, **options)
    if algorithm in ("fedbn", FEDPER, OwnHead):
        assert_equal_clients(run, stopped)
        assert run.result["clients.val_loss"] == run.metrics[chosen - 1]["clients.val_loss"]
    else:
        assert chosen < ROUNDS
        assert_equal_weights(run, stopped)
        assert run.result["test_loss"] == stopped.result["loss"]
    if algorithm == "ditto":
        stopped = train(algorithm, named_round(run, "of the last round,"), **options)
        assert_equal_clients(run, stopped)
    assert run.result["clients.test_loss"] == stopped.result["clients.test_loss"]
    assert CaveatKind.LAYERS_OF_TWO_ROUNDS not in [caveat.kind for caveat in run.caveats]


@pytest.mark.slow
@pytest.mark.parametrize("options", [{"patience": 2}, {"validate_every": 2, "per_round": 3}], ids=str)
def test_a_resumed_fedbn_returns_the_layers_of_one_round(options):
    whole = train("fedbn", 4, **options)
    for rounds in (2, 4, 4):
        run = train("fedbn", rounds, checkpoint="saved", resume=True, **options)
    assert named_round(run, "the model of round") == whole.metrics[-1]["round"]
    assert_equal_clients(run, whole)
    assert run.result["clients.test_loss"] == whole.result["clients.test_loss"]


def promote_an_earlier_round(monkeypatch):
    """Let round 2 become the best after round 3, like a runner-up if clients are missing in most tests."""
    record = Goal.record
    rounds = []

    def promote_the_second_round(goal, progress, *arguments, **options):
        progress.best = None
        record(goal, progress, *arguments, **options)
        rounds.append(progress.best)
        progress.best = rounds[len(rounds) == ROUNDS]

    monkeypatch.setattr(Goal, "record", promote_the_second_round)


def test_a_round_that_becomes_the_best_later_has_no_stored_layers(monkeypatch):
    last = train("fedbn", ROUNDS, UNTESTED, test=0, metric_mode="max")
    promote_an_earlier_round(monkeypatch)
    run = train("fedbn", ROUNDS, UNTESTED, test=0)
    assert run.result["round"] == last.result["round"] == ROUNDS - 1
    assert_equal_clients(run, last)


def test_ditto_names_the_round_of_its_personal_models_if_another_becomes_the_best(monkeypatch):
    first = train("ditto", ROUNDS, UNTESTED, test=0)
    assert first.result["round"] == 0
    assert CaveatKind.PERSONAL_MODELS_OF_OTHER_ROUND not in [each.kind for each in first.caveats]
    promote_an_earlier_round(monkeypatch)
    run = train("ditto", ROUNDS, UNTESTED, test=0)
    assert run.result["round"] == 1
    assert named_round(run, "personal models are those of round") == 1
    assert_equal_clients(run, first)


def test_a_caveat_marks_a_stored_run_that_has_joined_two_rounds():
    run = train("fedbn", ROUNDS)
    record = run.folder / "record.jsonl"
    record.write_text(re.sub(r'("chosen_step": ?)3', r"\g<1>1", record.read_text()))
    assert CaveatKind.LAYERS_OF_TWO_ROUNDS in [each.kind for each in Reader(run.folder).read().result.caveats]
