"""The numbers of runs without a server, and of baselines, belong to the models that their names say."""

from __future__ import annotations

import html
from itertools import accumulate

import numpy as np
import pytest
import torch  # noqa: F401  # `make unit` leaves this file out

from roleml import federated
from roleml.core.role.exceptions import HandlerError
from roleml.library.architectures import Architecture, ClientNames
from roleml.library.architectures.local import LocalObserver
from roleml.library.updates.step import Stage, Step
from tests.library.architectures.softmax import (
    BATCH,
    DATA,
    FIRST,
    LR,
    Softmax,
    epoch,
    fedavg,
    own_weights,
    weight_of,
)

#: each client's parts: its samples to train, half of them to validate, and a neighbour's to test
PARTS = [(own, (own[0][::2], own[1][::2]), DATA[i - 1]) for i, own in enumerate(DATA)]
WHOLE = [tuple(np.concatenate([each[part][side] for each in PARTS]) for side in (0, 1)) for part in range(3)]


def train(**options):
    usual = {"normalize": False, "shuffle": False, "batch_size": BATCH, "lr": LR, "metric": "loss"}
    return federated.train(Softmax, PARTS, rounds=4, quiet=True, **usual | options)


def loss(weight, x, y):
    scores = x @ weight.T
    return np.mean(np.log(np.exp(scores).sum(axis=1)) - scores[np.arange(len(y)), y])


def best_alone(training, validation):
    models = [FIRST]
    for _ in range(4):
        models.append(epoch(models[-1], *training))
    return min(models[1:], key=lambda weight: loss(weight, *validation))


def tiles_below(caption, trained):
    page = (trained.folder / "report.html").read_text(encoding="utf-8")
    return page.partition(f"<h3>{html.escape(caption)}")[2].partition("</ul>")[0]


def test_gossip_reports_its_mean_model_and_the_spread_of_the_own_ones():
    trained = train(architecture="gossip")
    losses = [loss(weight, *WHOLE[2]) for weight in own_weights(trained)]
    assert weight_of(trained) == pytest.approx(own_weights(trained).mean(axis=0), abs=1e-6)
    expected = {"test_loss": loss(weight_of(trained), *WHOLE[2]), "test_own_loss": np.mean(losses)}
    expected |= {"test_own_loss.best": min(losses), "test_own_loss.worst": max(losses)}
    assert {name: trained.result[name] for name in expected} == pytest.approx(expected, rel=1e-5)


def test_the_result_of_many_peers_tests_a_sample_of_their_models(monkeypatch):
    monkeypatch.setattr("roleml.library.architectures.observer.LAST_SAMPLE", 4)
    trained = train(architecture="gossip")
    losses = [loss(weight, *WHOLE[2]) for weight in own_weights(trained)[::2]]
    assert trained.result["test_own_loss.count"] == 3
    assert trained.result["test_own_loss"] == pytest.approx(np.mean(losses), rel=1e-5)
    assert "test_own_loss" in tiles_below("mean over the clients' models, on test data", trained)


def test_local_reports_the_own_models_of_the_chosen_round(monkeypatch):
    monkeypatch.setattr("tests.library.architectures.test_results.LR", 8.0)  # the last round is not the best
    trained = train(architecture="local")
    own, result = own_weights(trained), trained.result
    assert result["round"] < 3
    assert result["val_loss"] == pytest.approx(np.mean([loss(each, *WHOLE[1]) for each in own]), rel=1e-4)
    assert result["test_loss"] == pytest.approx(np.mean([loss(each, *WHOLE[2]) for each in own]), rel=1e-4)
    assert result["test_mean_model_loss"] == pytest.approx(loss(own.mean(axis=0), *WHOLE[2]), rel=1e-4)
    at_home = [loss(weight, *parts[2]) for weight, parts in zip(own, PARTS, strict=True)]
    assert result["clients.test_loss.worst"] == pytest.approx(max(at_home), rel=1e-4)
    assert "test_loss" in tiles_below("mean over the clients' models, on all test data", trained)
    assert "test_mean_model_" in tiles_below("the model that predicts", trained)


def test_baselines_test_three_models_on_the_data_of_each_client():
    trained = train(baselines=True)
    common, pooled = fedavg(FIRST, range(6), trained.result["round"] + 1), best_alone(*WHOLE[:2])
    found = trained.result["baselines"]
    assert list(found["clients"]) == [f"client{i + 1}" for i in range(6)]
    expected = [
        [loss(weight, *test) for weight in (best_alone(own, validation), common, pooled)]
        for own, validation, test in PARTS
    ]
    kinds, sizes = ("local", "common", "pooled"), [len(parts[2][1]) for parts in PARTS]
    table = [[row[kind]["loss"] for kind in kinds] for row in found["clients"].values()]
    assert np.array(table) == pytest.approx(np.array(expected), rel=1e-4)
    means = [found["mean"][kind]["loss"] for kind in kinds]
    assert means == pytest.approx(np.average(expected, axis=0, weights=sizes), rel=1e-4)
    verdict = f"federated beats local-only training for {sum(row[1] < row[0] for row in expected)} of 6"
    assert verdict in str(trained)
    assert verdict in (trained.folder / "report.html").read_text(encoding="utf-8")


def test_a_client_alone_breaks_ties_of_its_accuracy_by_the_loss():
    found, expected = train(baselines=True, metric="accuracy").result["baselines"]["clients"], []
    for own, (x, y), test in PARTS:
        models = list(accumulate(range(4), lambda weight, _, own=own: epoch(weight, *own), initial=FIRST))[1:]
        ranks = [(np.sum((x @ each.T).argmax(axis=1) != y), loss(each, x, y)) for each in models]
        expected.append(loss(models[ranks.index(min(ranks))], *test))
    assert [row["local"]["loss"] for row in found.values()] == pytest.approx(expected, rel=1e-4)


def test_baselines_train_as_many_epochs_in_a_round_as_the_run():
    def best_of_rounds(training, validation):
        models = [FIRST]
        for _ in range(4 * 3):
            models.append(epoch(models[-1], *training))
        return min(models[3::3], key=lambda weight: loss(weight, *validation))

    rows = train(baselines=True, epochs=3).result["baselines"]["clients"].values()
    pooled = best_of_rounds(*WHOLE[:2])
    for row, (own, validation, test) in zip(rows, PARTS, strict=True):
        assert row["local"]["loss"] == pytest.approx(loss(best_of_rounds(own, validation), *test), rel=1e-4)
        assert row["pooled"]["loss"] == pytest.approx(loss(pooled, *test), rel=1e-4)


class InPairs(LocalObserver):
    def train_round(self, this):
        clients = self.clients()
        pairs = [clients[i : i + 2] for i in range(0, len(clients), 2)]
        groups = [(self.models().get(pair[0], self.first_params), pair) for pair in pairs]
        for pair, params in zip(pairs, self.train_groups(this, groups), strict=True):
            self.models().update(dict.fromkeys(pair, params))


class Pairs(Architecture):
    supports = frozenset({"optimizer"})

    def build(self, setup):
        trainers = {ClientNames.ALL: {"trainer": setup.trainer("server")}}
        return {
            "profiles": [{"name": "server"}],
            "roles": {**trainers, "server": {"coordinator": InPairs.configured(setup)}},
            "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
        }


def test_baselines_test_the_model_that_the_run_has_given_each_client():
    result = train(architecture=Pairs, baselines=True).result
    models = [fedavg(FIRST, pair, result["round"] + 1) for pair in ((0, 1), (2, 3), (4, 5))]
    found = [row["common"]["loss"] for row in result["baselines"]["clients"].values()]
    assert found == pytest.approx([loss(models[i // 2], *PARTS[i][2]) for i in range(6)], rel=1e-4)


def test_groups_do_not_share_the_momentum_of_one_optimiser():
    with pytest.raises(HandlerError, match="has the state of one model"):
        train(architecture=Pairs, algorithm="fedadam")


class Halved(Step):
    stage = Stage.ROUND

    def encode(self, values, transfer):
        return values / 2, None


def test_the_short_form_permits_its_own_step_at_the_trainers():
    trained, expected = train(architecture="hierarchy", updates=f"{__name__}.Halved"), FIRST
    for _ in range(trained.result["round"] + 1):
        expected = (expected + fedavg(expected, range(6))) / 2
    assert weight_of(trained) == pytest.approx(expected, abs=1e-5)
