"""Each algorithm returns a model that has existed: that of the round which its summary names."""

from __future__ import annotations

import copy
import re
from collections import OrderedDict

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated
from roleml.experiments.short_form.choices import methods
from roleml.library.algorithms import ALGORITHMS, Algorithm
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.federated import FLCoordinator
from roleml.library.rounds.clients.participation import UnreachableQuorumError
from roleml.library.rounds.results.stopping import Goal
from roleml.library.trainers.base import BaseModelMaintainer
from roleml.library.trainers.personal import KeptLayers
from roleml.runs.reading.reader import Reader
from tests.federated.personal_algorithms import Declared, Undeclared
from tests.kills import BETWEEN_ROUNDS, WITHIN_ROUND, copying_checkpoints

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
TRIMMED_MEAN = {"type": "trimmed-mean", "options": {"beta": 0.2}}  # the default needs ten clients
ROBUST = [TRIMMED_MEAN if name == "trimmed-mean" else name for name in methods.ROBUST]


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


def kinds_of(run):
    return [caveat.kind for caveat in run.caveats]


def stopped_at(algorithm, rounds, **options):
    """Return a run in which no validation can choose an earlier round."""
    clients = [{"train": each["train"], "test": each["test"]} for each in CLIENTS]
    return train(algorithm, rounds, clients, validation=0, metric=None, **options)


def assert_last_round_is_not_the_best(run):
    losses = [each.get("clients.val_loss", each.get("val_loss")) for each in run.metrics]
    assert np.argmin(losses) < len(losses) - 1


@pytest.mark.first_rows(3)
@pytest.mark.slow
@pytest.mark.parametrize(
    "algorithm",
    [*ALGORITHMS, *methods.OPTIMIZERS, *ROBUST, FEDPER, OwnHead, Declared, Undeclared],
    ids=str,
)
def test_the_weights_are_those_of_a_run_that_stops_at_the_named_round(algorithm):
    run = train(algorithm, ROUNDS)
    assert_last_round_is_not_the_best(run)
    chosen = named_round(run, "best model, from round")
    assert chosen < ROUNDS
    stopped = stopped_at(algorithm, chosen)
    if algorithm in ("fedbn", FEDPER, OwnHead):
        assert_equal_clients(run, stopped)
        assert run.result["clients.val_loss"] == run.metrics[chosen - 1]["clients.val_loss"]
        assert named_round(run, "their personal models, from round") == chosen
    else:
        assert_equal_weights(run, stopped)
        assert run.result["test_loss"] == stopped.result["loss"]
    if algorithm in ("ditto", Declared, Undeclared):
        personal_round = named_round(run, "their personal models, from round")
        assert f"from round {personal_round} (the last)" in " ".join(str(run).split())
        stopped = stopped_at(algorithm, personal_round)
        assert_equal_clients(run, stopped)
    assert run.result["clients.test_loss"] == stopped.result["clients.test_loss"]
    assert {CaveatKind.LAYERS_OF_TWO_ROUNDS, CaveatKind.BEST_LAYERS_MISSING}.isdisjoint(kinds_of(run))


@pytest.mark.first_rows(1)
@pytest.mark.slow
@pytest.mark.parametrize("options", [{"patience": 2}, {"validate_every": 2, "per_round": 3}], ids=str)
def test_a_resumed_fedbn_returns_the_layers_of_one_round(options):
    whole = train("fedbn", 4, **options)
    for rounds in (2, 4, 4):
        run = train("fedbn", rounds, checkpoint="saved", resume=True, **options)
    assert (
        named_round(run, "best model, from round") == whole.result["round"] + 1 < whole.metrics[-1]["round"]
    )
    assert_equal_clients(run, whole)
    assert run.result["clients.test_loss"] == whole.result["clients.test_loss"]


@pytest.mark.first_rows(1)
@pytest.mark.slow
@pytest.mark.parametrize("algorithm", [FEDPER, Declared], ids=str)
def test_a_killed_run_returns_the_models_of_the_named_rounds(algorithm):
    with copying_checkpoints("saved", after_round=2):
        train(algorithm, ROUNDS, checkpoint="saved")
    stopped = stopped_at(algorithm, 1 if algorithm is FEDPER else ROUNDS)
    for folder in (BETWEEN_ROUNDS, WITHIN_ROUND):
        run = train(algorithm, ROUNDS, checkpoint=folder, resume=True)
        assert run.result["round"] == 0
        assert_equal_clients(run, stopped)
        assert run.result["clients.test_loss"] == stopped.result["clients.test_loss"]


def test_a_run_that_is_killed_in_a_better_round_still_has_the_layers_of_the_saved_one(monkeypatch):
    improving = [{**each, "validation": each["train"]} for each in CLIENTS]
    with copying_checkpoints("saved", after_round=1):
        assert train(FEDPER, 2, improving, checkpoint="saved").result["round"] == 1
    first = stopped_at(FEDPER, 1)
    # The repeated round need not be better again: other clients may take part in it.
    monkeypatch.setattr(Goal, "record", lambda *_, **__: None)
    run = train(FEDPER, 2, improving, checkpoint=WITHIN_ROUND, resume=True)
    assert run.result["round"] == 0
    assert_equal_clients(run, first)


def test_the_layers_of_an_abandoned_round_do_not_join_the_weights_of_the_round_before(monkeypatch):
    train_round = FLCoordinator._train_with_meter

    def abandon_the_second_round(role, *arguments):
        before = copy.deepcopy(role.model().get_params())
        this = train_round(role, *arguments)
        if this.shown == 1:
            return this
        role.model().set_params(before)
        raise UnreachableQuorumError("too few of the clients' updates have arrived")

    monkeypatch.setattr(FLCoordinator, "_train_with_meter", abandon_the_second_round)
    run = train(FEDPER, ROUNDS)
    assert run.result["round"] == 0
    stopped = stopped_at(FEDPER, 1)
    assert_equal_clients(run, stopped)
    assert run.result["clients.test_loss"] == stopped.result["clients.test_loss"]


@pytest.mark.slow
@pytest.mark.parametrize(
    "options",
    [
        {"per_round": 2},
        {"separate_actors": True, "updates": "secure-sum"},
        pytest.param({"workers": 2, "per_round": 2}, marks=pytest.mark.long),
        pytest.param({"downloads": "small"}, marks=pytest.mark.long),
    ],
    ids=str,
)
def test_clients_keep_the_layers_with_which_they_were_validated(options):
    run = train("fedbn", ROUNDS, **options)
    chosen = run.result["round"] + 1
    assert chosen < ROUNDS
    stopped = stopped_at("fedbn", chosen, **options)
    assert_equal_clients(run, stopped)
    assert run.result["clients.test_loss"] == pytest.approx(stopped.result["clients.test_loss"], rel=1e-5)


def test_the_baselines_compare_the_layers_of_the_best_round():
    run = train(FEDPER, ROUNDS, baselines=True)
    assert run.result["round"] < ROUNDS - 1
    assert run.result["baselines"]["mean"]["common"]["loss"] == pytest.approx(run.result["clients.test_loss"])


def forget_layers_at_client2(monkeypatch):
    load = BaseModelMaintainer._receive

    def forget_and_load(role, *arguments):
        if role.id.actor_name == "client2":
            role._kept_personal_layers.by_label.clear()
        return load(role, *arguments)

    monkeypatch.setattr(BaseModelMaintainer, "_receive", forget_and_load)
    return ("client2",)


def keep_layers_too_late_at_client2(monkeypatch):
    """Let client2 miss each request to keep its layers, and make the copy when it has trained further."""
    load = BaseModelMaintainer._receive
    missed = []

    def miss(*request):
        missed.append(request)
        raise TimeoutError

    def catch_up_and_load(role, *arguments):
        if role.id.actor_name == "client2":
            role._kept_personal_layers.keep = miss
            for request in missed:
                KeptLayers.keep(role._kept_personal_layers, *request)
        return load(role, *arguments)

    monkeypatch.setattr(BaseModelMaintainer, "_receive", catch_up_and_load)
    return ("client2",)


def evaluate_without_the_base_class(monkeypatch):
    def evaluate(role, part=None):
        return role._round_tests.at_clients(role.model(), part, goal=role.goal)

    monkeypatch.setattr(FLCoordinator, "_evaluate", evaluate)
    return ()


@pytest.mark.parametrize(
    "obstacle", [forget_layers_at_client2, keep_layers_too_late_at_client2, evaluate_without_the_base_class]
)
def test_without_the_best_layers_the_last_round_is_the_result_with_a_caveat(obstacle, monkeypatch):
    last = stopped_at(FEDPER, ROUNDS)
    sites = obstacle(monkeypatch)
    run = train(FEDPER, ROUNDS)
    assert run.result["round"] == ROUNDS - 1
    assert_equal_clients(run, last)
    assert run.result["clients.test_loss"] == last.result["clients.test_loss"]
    assert Caveat(CaveatKind.BEST_LAYERS_MISSING, ("1",), sites) in run.caveats


def promote_an_earlier_round(monkeypatch):
    """Let round 2 become the best after round 3, like a runner-up if clients are missing in most tests."""
    record = Goal.record
    rounds = []

    def promote_the_second_round(goal, progress, *arguments, **options):
        progress.best = None
        record(goal, progress, *arguments, **options)
        rounds.append(progress.best)
        progress.best = rounds[len(rounds) == ROUNDS]
        progress.runner_up = rounds[1] if len(rounds) == 2 else None

    monkeypatch.setattr(Goal, "record", promote_the_second_round)


@pytest.mark.parametrize("clients", [CLIENTS, UNTESTED], ids=["tested", "untested"])
def test_a_runner_up_that_becomes_the_best_has_its_layers(clients, monkeypatch):
    second = stopped_at("fedbn", 2)
    promote_an_earlier_round(monkeypatch)
    run = train("fedbn", ROUNDS, clients, **({"test": 0} if clients is UNTESTED else {}))
    assert run.result["round"] == 1
    assert_equal_clients(run, second)


def test_ditto_names_the_round_of_its_personal_models_if_another_becomes_the_best(monkeypatch):
    first = train("ditto", ROUNDS, UNTESTED, test=0)
    assert first.result["round"] == 0
    assert CaveatKind.PERSONAL_MODELS_OF_OTHER_ROUND not in [each.kind for each in first.caveats]
    promote_an_earlier_round(monkeypatch)
    run = train("ditto", ROUNDS, UNTESTED, test=0)
    assert run.result["round"] == 1
    assert named_round(run, "personal models are from round") == 1
    assert_equal_clients(run, first)


def test_a_caveat_marks_a_stored_run_that_has_joined_two_rounds():
    run = train("fedbn", ROUNDS)
    record = run.folder / "record.jsonl"
    assert run.result["round"] < ROUNDS - 1
    record.write_text(re.sub(r'.*"personal_models".*\n', "", record.read_text()))  # as 1.0.0 wrote it
    assert CaveatKind.LAYERS_OF_TWO_ROUNDS in [each.kind for each in Reader(run.folder).read().result.caveats]
