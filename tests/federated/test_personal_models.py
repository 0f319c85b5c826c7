"""The layers that stay at the clients, and the personal models that a simulation stores."""

from __future__ import annotations

from collections import OrderedDict
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import nn

from roleml import federated, runs
from roleml.cli.main import main
from roleml.federated.training import experiment_of
from roleml.hub.at_user.packing import Draft
from roleml.library.algorithms import ALGORITHMS, Algorithm, Ditto, FedBN, make_algorithm
from roleml.library.algorithms.names import WITH_PERSONAL_LAYERS, WITH_PERSONAL_MODELS
from roleml.library.algorithms.registry import has_personal_models, may_set_personal
from roleml.library.rounds.results import personal_models
from roleml.shared.usage import CommandError
from tests.federated.personal_algorithms import Declared, Undeclared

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


def line():
    return nn.Linear(1, 3)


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
        (Undeclared, {"per_round": 1, "rounds": 1, "validation": 0}),
        (Undeclared, {"architecture": "hierarchy", "rounds": 1}),
        (Undeclared, {"architecture": "gossip", "rounds": 1}),
        (Undeclared, {"separate_actors": True, "updates": "secure-sum", "rounds": 1}),
    ],
)
def test_the_stored_models_have_the_reported_test_score(algorithm, options):
    run = train(algorithm, network(), **options)
    assert run.result["clients.test_loss"] == loss_of_own_models(run, "test")


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("algorithm", [keeping("head"), "ditto", Declared])
def test_without_a_test_they_are_those_of_the_chosen_round_also_after_a_resume(algorithm):
    options = {"test": 0, "metric": "loss", "metric_mode": "max", "checkpoint": "saved", "resume": True}
    for rounds in (2, 4, 4):
        run = train(algorithm, rounds=rounds, **options)
        assert run.result["round"] < 3
        assert run.result["clients.val_loss"] == loss_of_own_models(run, "validation")
        assert "warning" not in str(run)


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
    with pytest.raises(ValueError, match="only for east, north"):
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


@pytest.mark.parametrize("algorithm", ["ditto", Declared])
def test_a_run_with_noise_says_that_it_stores_no_personal_models(algorithm):
    run = train(algorithm, nn.Linear(6, 3), rounds=1, epsilon=8)
    assert "stores no personal models" in " ".join(str(run).split())
    with pytest.raises(ValueError, match="noise rules out"):
        run.for_client("east")


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("algorithm", [keeping("head"), "ditto"])
def test_start_from_says_that_the_personal_models_begin_anew(algorithm, caplog, capsys):
    first = train(algorithm, rounds=1)
    assert "personal models would restart from scratch" in capsys.readouterr().out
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


def test_the_lines_before_a_run_say_that_the_metric_chooses_among_personal_layers(capsys):
    train("fedbn", rounds=1)
    assert "by the clients' validation accuracy" in " ".join("".join(capsys.readouterr()).split())


def test_another_client_is_not_suggested_for_one_without_samples():
    first, _, third = CLIENTS.values()
    empty = (first[0][:0], first[1][:0])
    run = federated.train(network(), [first, empty, third], algorithm="ditto", rounds=1, quiet=True)
    with pytest.raises(ValueError, match=r"only for client1, client3$"):
        run.for_client("client2")


class Plain(Algorithm):
    def train(self, local, state):
        return super().train(local, state)


class Weights(Algorithm):
    def train(self, local, state):
        local.train()
        self.personal = local.weights()
        return local.weights(), None


class DeclaredWeights(Weights):
    has_personal_model = True


class LoadedWeights(Weights):
    def train(self, local, state):
        if self.personal is not None:
            local.model.load_state_dict(self.personal)
        return super().train(local, state)


class InheritingDitto(Ditto):
    pass


def test_a_declaration_gives_an_algorithm_the_results_of_ditto():
    ditto, declared = (train(algorithm, rounds=2) for algorithm in ("ditto", Declared))
    assert declared.result == ditto.result
    (row, _) = runs.compare(declared, ditto).rows()
    assert row["test_own_accuracy"] == ditto.result["clients.test_accuracy"]
    assert row["test_mean_model_accuracy"] == ditto.result["test_accuracy"]


@pytest.mark.parametrize("algorithm", [Undeclared, InheritingDitto])
def test_without_a_declaration_the_server_chooses_the_round_and_the_personal_models_are_kept(algorithm):
    plain, run = (train(each, rounds=2, shuffle=False) for each in ("fedavg", algorithm))
    assert run.result.keys() == plain.result.keys()
    assert (run.result["round"], run.result["test_loss"]) == (
        plain.result["round"],
        plain.result["test_loss"],
    )
    assert run.result["clients.test_loss"] == loss_of_own_models(run, "test")
    assert "are for their personal models, from round 2 (the last)" in " ".join(str(run).split())
    assert "client='east'" in str(run)


@pytest.mark.parametrize(("algorithm", "options"), [(Plain, {}), (Undeclared, {"epsilon": 8})])
def test_nothing_is_collected_without_personal_models_or_with_noise(algorithm, options):
    run = train(algorithm, nn.Linear(6, 3), rounds=1, **options)
    assert not list(run.folder.glob("*-models.npz"))
    assert "their test scores" not in " ".join(str(run).split())


@pytest.mark.parametrize("algorithm", [DeclaredWeights, LoadedWeights])
def test_a_personal_model_in_the_wrong_form_is_rejected_with_the_right_one(algorithm):
    with pytest.raises(Exception, match=r"write 'self\.personal = local\.model\.state_dict\(\)'"):
        train(algorithm, rounds=2, validation=0)


def test_a_run_that_ended_with_such_a_model_still_ends_and_names_the_right_form():
    summary = " ".join(str(train(Weights, rounds=1)).split())
    assert "write 'self.personal = local.model.state_dict()'" in summary
    assert "KeyError" not in summary


class OwnBias(Algorithm):
    def travelling(self, params):
        return {"weight": params["weight"]}


class DeclaredOwnBias(OwnBias):
    partial = True


class LaterBias(OwnBias):
    partial = False


@pytest.mark.parametrize("algorithm", [OwnBias, DeclaredOwnBias, LaterBias])
def test_layers_that_stay_at_the_clients_without_a_declaration_get_a_warning(algorithm, caplog):
    train(algorithm, nn.Linear(6, 3), rounds=1)
    assert caplog.text.count("travelling leaves out 'bias', so") == (algorithm is OwnBias)


class NeverPersonal(Plain):
    has_personal_model = True


@pytest.mark.parametrize("algorithm", [NeverPersonal, Declared])
def test_a_declared_personal_model_that_is_not_set_gets_a_warning(algorithm):
    summary = " ".join(str(train(algorithm, rounds=1)).split())
    assert ("has not set 'self.personal'" in summary) == (algorithm is NeverPersonal)


def test_a_declared_personal_model_has_the_refusals_of_ditto():
    x, y = CLIENTS["east"]
    rows = "".join(
        f"{value},{label},town{at % 10}\n" for at, (value, label) in enumerate(zip(x[:, 0], y, strict=True))
    )
    Path("rows.csv").write_text("a,label,town\n" + rows)
    options = {"model": f"{__name__}.line", "data": "rows.csv", "target": "label"}
    with pytest.raises(Exception, match="the clients that are held out have none"):
        federated.train(**options, by="town", group="town", validation=0, algorithm=Declared)
    name = f"{Declared.__module__}.Declared"
    experiment = experiment_of(**options, ignore=["town"], algorithm=name, per_round=2)
    draft = Draft(experiment.path, experiment.short, from_python=True)
    for fleet in ({"open": True}, {"deliver_as": "wear"}):
        with pytest.raises(CommandError, match="a personal model"):
            draft.with_fleet(fleet).submission()


def test_the_table_of_names_agrees_with_the_declarations():
    algorithms = {name: make_algorithm(name) for name in ALGORITHMS}
    assert {name for name, each in algorithms.items() if each.partial} == set(WITH_PERSONAL_LAYERS)
    assert {name for name, each in algorithms.items() if has_personal_models(each)} == set(
        WITH_PERSONAL_MODELS
    )
    assert not any(map(may_set_personal, algorithms.values()))
