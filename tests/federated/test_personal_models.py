"""The layers that stay at the clients, and the personal models that a simulation stores."""

from __future__ import annotations

from collections import OrderedDict

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated
from roleml.cli.main import main
from roleml.federated.training import experiment_of
from roleml.hub.at_user.packing import Draft
from roleml.library.algorithms import FedBN
from roleml.library.rounds.results import personal_models

pytestmark = pytest.mark.extra

X = np.random.default_rng(0).normal(size=(3, 100, 6)).astype("float32")
CLIENTS = {
    name: (X[at], (X[at, :, :3].argmax(1) + at) % 3) for at, name in enumerate(["east", "north", "west"])
}


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def network():
    return nn.Sequential(OrderedDict(body=nn.Linear(6, 8), norm=nn.BatchNorm1d(8), head=nn.Linear(8, 3)))


def keeping(*local):
    return {"type": "fedbn", "options": {"local": list(local)}}


def train(algorithm, model=network, **options):
    return federated.train(model, CLIENTS, algorithm=algorithm, **{"lr": 0.3, "rounds": 3, **options})


def loss_of_own_models(run, part):
    predictors = {name: run.for_client(name) for name in CLIENTS}
    losses = []
    for name, predictor in predictors.items():
        x, y = run.data.arrays(part, name)
        losses.extend(-np.log(predictor.predict_proba(x)[range(len(y)), y]))
    return pytest.approx(np.mean(losses), rel=1e-4)


@pytest.mark.parametrize(
    ("algorithm", "options"),
    [
        (keeping("head"), {}),
        (keeping("head"), {"separate_actors": True, "updates": "secure-sum"}),
        ("fedbn", {"per_round": 1, "rounds": 1}),
        ("ditto", {"per_round": 1, "rounds": 2}),
        ("ditto", {"architecture": "hierarchy"}),
        ("ditto", {"architecture": "async"}),
        ("ditto", {"architecture": "gossip"}),
        ("fedavg", {"architecture": "local"}),
    ],
)
def test_the_stored_models_have_the_reported_test_score(algorithm, options):
    run = train(algorithm, network(), **options)
    assert run.result["clients.test_loss"] == loss_of_own_models(run, "test")


@pytest.mark.parametrize("algorithm", [keeping("head"), "ditto"])
def test_without_a_test_they_are_those_of_the_chosen_round_also_after_a_resume(algorithm):
    options = {"test": 0, "metric": "loss", "metric_mode": "max", "checkpoint": "saved", "resume": True}
    for rounds in (2, 4, 4):
        run = train(algorithm, rounds=rounds, **options)
        assert run.result["round"] < 3
        assert run.result["clients.val_loss"] == loss_of_own_models(run, "validation")


def test_a_named_client_predicts_from_the_folder(capsys):
    run = train(keeping("head"))
    assert "client='east'" in str(run)
    heads = [
        federated.load(run, network, client=name).model.head.weight for name in ("north", "client2", "west")
    ]
    assert [torch.equal(heads[0], head) for head in heads] == [True, True, False]
    with pytest.raises(ValueError, match="did you mean 'north'"):
        run.for_client("nort")
    np.savez("new.npz", x=X[0], y=CLIENTS["east"][1])
    capsys.readouterr()
    assert (
        main(["predict", str(run.folder), "new.npz", "--client", "west", "--model", f"{__name__}.network"])
        == 0
    )
    printed = [int(line[-1]) for line in capsys.readouterr().out.splitlines()[1:]]
    assert printed == run.for_client("west").predict(X[0])


def test_a_run_with_very_many_clients_says_which_models_it_keeps(monkeypatch):
    monkeypatch.setattr(personal_models, "MOST_CLIENTS", 2)
    run = train("ditto", rounds=1)
    assert "only the first 2 of 3 clients" in " ".join(str(run).split())
    with pytest.raises(ValueError, match="only those of east, north"):
        run.for_client("west")


def test_the_name_of_a_layer_covers_its_parameters_and_no_others():
    names = ["head.weight", "head.0.bias", "head/kernel", "header.weight", "body.head.weight"]
    assert list(FedBN(["head"]).travelling(dict.fromkeys(names))) == names[3:]
    by_name, by_pattern = (train(keeping(name), rounds=1) for name in ("head", "head.*"))
    assert by_name.metrics[-1]["total_bytes"] == by_pattern.metrics[-1]["total_bytes"]


def test_a_name_without_a_match_is_never_passed_over(caplog):
    with pytest.raises(Exception, match=r"'haed', which keeps nothing.*did you mean 'head'"):
        train(keeping("haed"))
    train(keeping("head", "tail"), rounds=1, quiet=True)
    assert "'tail', which keeps nothing" in caplog.text
    with pytest.raises(Exception, match=r"fedbn, options: \{local: \[head\]"):
        train("FedPer")


@pytest.mark.parametrize(
    ("name", "is_needed"), [("head", True), ("head.*", False), ("norm.running_var", False)]
)
def test_only_the_name_of_a_layer_needs_current_sites(tmp_path, name, is_needed):
    np.savez("sample.npz", x=X[0], y=CLIENTS["east"][1])
    experiment = experiment_of(model=f"{__name__}.network", data="sample.npz", algorithm=keeping(name))
    study = Draft(experiment.path, experiment.short, from_python=True).with_fleet({}).submission().study
    assert ("local layers" in study.needs) == is_needed


def test_a_run_with_noise_says_that_it_stores_no_personal_models():
    run = train("ditto", nn.Linear(6, 3), rounds=1, epsilon=8)
    assert "stores no personal models" in " ".join(str(run).split())
    with pytest.raises(ValueError, match="noise rules out"):
        run.for_client("east")


@pytest.mark.parametrize("algorithm", [keeping("head"), "ditto"])
def test_start_from_says_that_the_personal_models_begin_anew(algorithm, caplog, capsys):
    first = train(algorithm, rounds=1)
    assert "personal models would begin anew" in capsys.readouterr().out
    for resume in (False, True):
        caplog.clear()
        train(algorithm, rounds=1 + resume, start_from=first, checkpoint="saved", resume=resume, quiet=True)
        assert ("loads only the shared model" in caplog.text) == (not resume)


def test_evaluate_says_how_to_test_a_personal_model():
    run = train(keeping("head"), rounds=1)
    for tested in (run, run.for_client("east")):
        with pytest.raises(Exception, match="test a personal model, score the results"):
            federated.evaluate(tested, CLIENTS)


def test_the_name_of_an_inner_layer_leads_to_its_pattern():
    model = nn.Sequential(network())
    with pytest.raises(Exception, match=r"write '\*\.head'"):
        train(keeping("head"), model)
    run = train(keeping("*.head"), model, rounds=1)
    assert not torch.equal(*(run.for_client(name).model[0].head.bias for name in ("east", "west")))


@pytest.mark.parametrize(
    ("algorithm", "options", "is_last"),
    [("fedbn", {}, True), ("fedbn", {"test": 0}, False), ("ditto", {}, False)],
)
def test_the_lines_before_a_run_say_if_the_last_round_is_the_result(algorithm, options, is_last, capsys):
    federated.train(network(), CLIENTS, algorithm=algorithm, rounds=1, **options)
    printed = "".join(capsys.readouterr())
    assert ("the last model is the result" in printed) == is_last
    assert ("chooses the model" in printed) != is_last


def test_another_client_is_not_suggested_for_one_without_samples():
    first, _, third = CLIENTS.values()
    empty = (first[0][:0], first[1][:0])
    run = federated.train(network(), [first, empty, third], algorithm="ditto", rounds=1, quiet=True)
    with pytest.raises(ValueError, match=r"only those of client1, client3$"):
        run.for_client("client2")
