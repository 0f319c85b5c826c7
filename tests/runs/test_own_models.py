"""Scores that can be compared: the clients' own models, and the number of trained samples."""

from __future__ import annotations

import copy
import re

import numpy as np
import pytest

from roleml import federated, runs
from roleml.cli.main import main
from roleml.library.rounds.results.stopping import Progress
from roleml.runs.compare.recorded_run import read_run
from roleml.shared.intervals import ENDS

OPTIONS = {"clients": 4, "classes_per_client": 3, "rounds": 2, "epochs": 2, "quiet": True}


@pytest.fixture(scope="module")
def trained(tmp_path_factory):
    folder = tmp_path_factory.mktemp("runs")
    return {
        name: federated.train("mlp", "digits", architecture=name, output=folder / name, **OPTIONS)
        for name in ("gossip", "local", "server", "hierarchy", "pooled")
    }


def own_accuracy(run, part):
    """Test each client's stored model in a plain loop, and return the mean."""
    model = copy.deepcopy(run.model)
    accuracies = []
    with np.load(run.folder / "own-models.npz") as stored:
        for number in range(1, 5):
            model.set_params({name: stored[f"client{number}/{name}"] for name in model.get_params()})
            accuracies.append(model.test(run.data.batches(part))["accuracy"])
    return np.mean(accuracies)


def test_the_command_explains_the_two_columns_only_if_it_shows_them(trained, capsys):
    for names, is_explained in ((["gossip", "server"], True), (["server"], False)):
        assert main(["compare", *(str(trained[name].folder) for name in names)]) == 0
        out, err = capsys.readouterr()
        assert ("(local models)" in out) == ("local models: the average score" in err) == is_explained


def test_the_first_column_has_the_models_that_the_clients_hold(trained):
    table = runs.compare(trained["gossip"], trained["local"], trained["server"])
    columns = [name for name in re.split(" {2,}", str(table).splitlines()[0]) if "accuracy" in name]
    assert columns == ["test_accuracy (local models)", "test_accuracy (mean model)"]
    for name, row in zip(("gossip", "local", "server"), table.rows(), strict=True):
        run = trained[name]
        mean = run.model.test(run.data.batches("test"))["accuracy"]
        own = mean if name == "server" else own_accuracy(run, "test")
        assert row["test_own_accuracy"] == pytest.approx(own)
        assert f" {own:.3f} " in str(table)
        assert row["test_mean_model_accuracy"] == pytest.approx(mean)
        assert row["test_accuracy"] == run.result["test_accuracy"]
        assert list(row)[2] == "test_accuracy"
    result = trained["gossip"].result
    low, high = (result[f"test_own_accuracy{end}"] for end in ENDS)
    assert low < result["test_own_accuracy"] < high


def test_the_own_models_have_a_curve_which_neither_ranks_runs_nor_chooses_the_round(trained):
    run = trained["gossip"]
    recorded = read_run(run.folder)
    curve = recorded.curves["val_own_accuracy"]
    assert list(curve) == [1, 2]
    assert curve[run.result["round"] + 1] == pytest.approx(own_accuracy(run, "validation"))
    assert recorded.ranking_metric() == "val_accuracy"
    assert run.result["round"] == np.argmax([row["val_accuracy"] for row in run.metrics])
    panel = runs.compare(run, trained["server"]).plot(x="samples").axes[0]
    assert panel.get_ylabel() == "validation accuracy (local models)"
    assert list(panel.lines[0].get_ydata()) == list(curve.values())
    assert list(panel.lines[0].get_xdata()) == [row["total_samples"] for row in run.metrics]


def test_named_metrics_and_runs_with_one_model_get_no_further_column(trained):
    assert "model" not in str(runs.compare(trained["gossip"], trained["server"], metrics="test_accuracy"))
    assert "model" not in str(runs.compare(trained["hierarchy"], trained["server"]))


def test_with_a_server_the_own_models_are_the_common_one(trained):
    (row,) = runs.compare(trained["server"], metrics="test_own_accuracy").rows()
    assert row["test_own_accuracy"] == trained["server"].result["test_accuracy"]


def test_personal_models_are_own_models(trained, tmp_path):
    from torch import nn

    model = nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
    ditto = federated.train(model, "digits", algorithm="ditto", output=tmp_path, **OPTIONS)
    row = runs.compare(ditto, trained["server"]).rows()[0]
    assert row["test_own_accuracy"] == ditto.result["clients.test_accuracy"]
    assert row["test_mean_model_accuracy"] == ditto.result["test_accuracy"]


def test_each_architecture_counts_each_sample_once_in_an_epoch(trained):
    for run in trained.values():
        size = run.data.size("train")
        assert [row["total_samples"] for row in run.metrics] == [2 * size, 4 * size]


@pytest.mark.parametrize("options", [{"architecture": "async"}, {"per_round": 2}, {"updates": "secure-sum"}])
def test_the_trained_samples_are_those_of_the_merged_updates(options, tmp_path):
    run = federated.train("mlp", "digits", output=tmp_path, **OPTIONS, **options)
    sizes = {f"client{index + 1}": len(run.data.parts.indices("train", index)) for index in range(4)}
    expected = sum(2 * sizes[client] * count for client, count in run.contributions.items())
    assert run.metrics[-1]["total_samples"] == expected


def test_a_run_whose_clients_hide_their_sizes_has_no_count(tmp_path):
    run = federated.train("mlp", "digits", output=tmp_path, epsilon=8, **OPTIONS)
    assert "total_samples" not in run.metrics[-1]


def test_a_checkpoint_keeps_the_count_and_one_of_an_earlier_release_has_none():
    state = Progress(rounds_done=3, samples=30).to_state()
    assert Progress.of_state(state).samples == 30
    del state["samples"]
    continued = Progress.of_state(state)
    continued.add_samples(10)
    assert continued.samples is None


def test_a_target_says_if_it_is_for_the_mean_model_and_one_for_the_own_models_is_drawn(trained):
    assert "name val_own_accuracy" in str(runs.compare(trained["gossip"], trained["server"], target=0.1))
    table = runs.compare(trained["gossip"], trained["server"], target="val_own_accuracy=0.1")
    assert "warning" not in str(table)
    assert [len(panel.texts) for panel in table.plot(x="rounds").axes[:2]] == [1, 0]
