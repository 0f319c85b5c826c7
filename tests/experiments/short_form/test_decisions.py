"""A continued run uses the decisions with which it began, also if RoleML would now guess differently."""

from __future__ import annotations

import json
import logging
import shutil
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
import yaml
from torch.nn.utils.rnn import pad_sequence
from torch.utils.data import DataLoader

from roleml import federated, simulation
from roleml.experiments.experiment import Experiment
from roleml.experiments.lifecycle import begin_run
from roleml.experiments.validation import require_valid
from roleml.library.data import data as data_module
from roleml.library.data.common.decisions import decisions_as_text, indices_as_text, indices_from_text
from roleml.library.data.common.schema import Schema
from roleml.library.data.data import read
from roleml.library.data.splits import parts as parts_module
from roleml.library.floors import Floors
from roleml.library.rounds.results import stored_scores
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.shared.usage import CommandError
from roleml.simulation.sweep.plan import planned

DECISIONS = Path("saved/decisions.json")


@pytest.fixture(autouse=True)
def in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def arrays():
    inputs = np.random.default_rng(0).normal(size=(120, 3)).astype(np.float32)
    return inputs, (inputs[:, 0] > 0).astype(int)


def table():
    rows = [f"{x:.3f},{y:.3f},{label}" for (x, y, _), label in zip(*arrays(), strict=True)]
    Path("table.csv").write_text("\n".join(["x,y,label", *rows]))
    return "table.csv"


def train(source, rounds, checkpoint="saved", **options):
    options = {"clients": 2, "metric": "loss", "resume": True, "quiet": True, **options}
    return federated.train("mlp", source, rounds=rounds, checkpoint=checkpoint, **options)


def guess_other_parts(monkeypatch):
    """Act as a later version that holds out other samples."""
    split = parts_module.split_for_test

    def from_the_other_end(labels, share):
        return tuple(len(labels) - 1 - each for each in split(labels[::-1], share))

    monkeypatch.setattr(parts_module, "split_for_test", from_the_other_end)
    monkeypatch.setattr(data_module, "_data_cache", data_module.Cache())


def guess_other_scales(monkeypatch):
    """Act as a later version that scales the columns differently."""
    measure = data_module.Data._infer_schema

    def on_other_numbers(data):
        schema = measure(data).to_dict()
        for column in schema["inputs"]:
            column["mean"] += 1
        return Schema.of(schema)

    monkeypatch.setattr(data_module.Data, "_infer_schema", on_other_numbers)
    monkeypatch.setattr(data_module, "_data_cache", data_module.Cache())


@pytest.mark.parametrize(
    ("source", "upgrade", "options"),
    [
        (table, guess_other_parts, {"architecture": "hierarchy", "clients": 4}),
        (table, guess_other_scales, {}),
        (arrays, guess_other_parts, {}),
        (table, guess_other_parts, {"seed": 3, "alpha": 0.5}),
    ],
)
@pytest.mark.first_rows(2)
def test_a_run_continues_as_if_the_guesses_had_not_changed(source, upgrade, options, monkeypatch):
    whole = train(source(), 4, "whole", **options).result["test_loss"]
    train(source(), 2, **options)
    upgrade(monkeypatch)
    assert train(source(), 4, **options).result["test_loss"] == whole
    assert train(source(), 4, "new", **options).result["test_loss"] != whole


class Shrinker(torch.nn.Linear):
    """A module that returns its own loss for sequences of any length."""

    def forward(self, sequences):
        return super().forward(sequences.reshape(-1, 1)).square().mean()


@pytest.mark.parametrize("lengths", [[2, 3, 4], [3]])
@pytest.mark.first_rows(1)
def test_raw_items_without_a_target_stay_raw_with_a_stored_schema(lengths, monkeypatch):
    items = [torch.full((lengths[at % len(lengths)],), at / 60) for at in range(60)]

    def loss_after(rounds, checkpoint):
        torch.manual_seed(0)
        loader = DataLoader(items, 4, collate_fn=partial(pad_sequence, batch_first=True))
        options = {"target": False, "clients": 2, "resume": True, "quiet": True}
        run = federated.train(Shrinker(1, 1), loader, rounds=rounds, checkpoint=checkpoint, **options)
        return run.result["test_loss"]

    whole = loss_after(2, "whole")
    loss_after(1, "saved")
    guess_other_parts(monkeypatch)
    assert loss_after(2, "saved") == whole != loss_after(2, "new")


@pytest.mark.parametrize("of_release", [{}, {"has_first_guesses": False}])
def test_a_continued_run_still_tells_whether_an_earlier_release_began_it(of_release):
    train(table(), 1)
    stored = json.loads(DECISIONS.read_text()) | of_release
    DECISIONS.write_text(json.dumps(stored))
    train(table(), 2)
    assert json.loads(DECISIONS.read_text()) == stored


@pytest.mark.parametrize("is_validated", [True, False])
@pytest.mark.first_rows(1)
def test_an_experiment_that_runs_again_sees_the_settings_of_its_checkpoints_as_they_are_now(is_validated):
    train(table(), 1)
    options = {"clients": 2, "metric": "loss", "rounds": 2, "checkpoint": "saved", "resume": True}
    experiment = Experiment(
        Path("x.yaml").absolute(), {"federated": {"model": "mlp", "data": table(), **options}}
    )
    if is_validated:
        experiment = require_valid(experiment)
    simulation.run(experiment)
    train(table(), 3)
    with pytest.raises(CommandError, match="rounds was 3, and is 2"):
        simulation.run(experiment)
    with pytest.raises(CommandError, match="rounds was 3, and is 2"):
        begin_run(experiment)


class Samples:
    """A dataset whose order a program has chosen."""

    def __init__(self, order):
        positions = list(order)
        self.inputs, self.labels = (each[positions] for each in arrays())

    def __len__(self):
        return len(self.labels)

    def __getitem__(self, index):
        return self.inputs[index], self.labels[index]


def test_samples_in_another_order_are_refused_and_nothing_is_lost():
    train(Samples(range(120)), 2)
    stored = DECISIONS.read_text()
    with pytest.raises(CommandError, match=r"cannot be continued.*order.*'start_from'"):
        train(Samples(reversed(range(120))), 4)
    assert DECISIONS.read_text() == stored
    assert train(Samples(range(120)), 4).result["round"] == 3


def test_training_samples_in_another_order_continue_if_none_are_held_out(caplog):
    own = {"validation": Samples(range(80, 100)), "test": Samples(range(100, 120))}
    train(Samples(range(80)), 2, **own)
    assert train(Samples(reversed(range(80))), 4, **own).result["round"] == 3
    assert "the clients may have other samples than before" in caplog.text


def test_a_function_with_other_samples_is_called_once_and_gets_a_warning(caplog):
    def train_with_step(step, rounds):
        calls = []

        def samples_of(client):
            calls.append(client)
            return tuple(each[client::2][::step] for each in arrays())

        train(samples_of, rounds)
        return calls

    assert train_with_step(1, 2) == train_with_step(-1, 4) == [0, 1]
    assert "its test set may have samples that it has trained on" in caplog.text


def test_a_changed_option_of_the_data_is_named():
    train(table(), 2)
    with pytest.raises(CommandError, match=r"other settings: .*alpha.*Restore"):
        train(table(), 4, alpha=0.5)


def remove_generated_key(config):
    """Act as an earlier version, which did not derive the coordinator's `test_at_clients`."""
    del config["roles"]["server"]["coordinator"]["options"]["test_at_clients"]


@pytest.mark.parametrize("options_in", ["checkpoints", "run"])
def test_a_key_that_nobody_has_set_does_not_stop_a_run_but_an_added_option_does(options_in):
    first = train(table(), 1)
    file = Path("saved/settings.json")
    stored = json.loads(file.read_text())
    remove_generated_key(stored["given"])
    remove_generated_key(stored["settings"])
    if options_in == "run":
        del stored["options"]
    else:
        shutil.rmtree(first.folder)
    file.write_text(json.dumps(stored))
    with pytest.raises(CommandError, match="patience was"):
        train(table(), 2, patience=3)
    assert [row["round"] for row in train(table(), 2).metrics] == [2]


def test_a_sweep_keeps_a_run_that_lacks_a_key_which_nobody_has_set():
    def plan(**changes):
        options = {"model": "mlp", "data": table(), "clients": 2, "rounds": 1, **changes}
        (run,) = planned(Experiment(Path("x.yaml").absolute(), {"federated": options}), {}, 1, Path("sweep"))
        return run

    first = plan()
    first.prepare()
    file = first.folder / "config.yaml"
    simulation.run(Experiment.load(file), record=first.folder)
    first.save_options()
    stored = yaml.safe_load(file.read_text())
    remove_generated_key(stored)
    file.write_text(yaml.safe_dump(stored))
    plan().refuse_other_results()
    for option in ("patience", "rounds"):
        with pytest.raises(CommandError, match=f"{option} was"):
            plan(**{option: 3}).refuse_other_results()


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("{", "is damaged"),
        ("[]", "is damaged"),
        (json.dumps({"format": 1, "start_file": "other.npz"}), "is damaged"),
        (json.dumps({"format": 2}), "later version"),
    ],
)
def test_decisions_that_cannot_be_read_are_refused(content, reason):
    train(arrays(), 1)
    DECISIONS.write_text(content)
    with pytest.raises(CommandError, match=reason):
        train(arrays(), 2)


@pytest.mark.parametrize("indices", [[], [0], [7, 3, 2**40, 3]])
def test_indices_survive_their_text(indices):
    assert indices_from_text(indices_as_text(indices)).tolist() == indices


def test_a_site_refuses_parts_that_a_submitter_has_chosen(monkeypatch):
    chosen = decisions_as_text(read(arrays()).decisions)
    monkeypatch.setattr(data_module, "floors", lambda: Floors(active=True))
    with pytest.raises(ValueError, match="a site divides its own data"):
        read(arrays(), stored_decisions=chosen)


class TestStoredScores:
    """Round 0 is the best one in a checkpoint, with the loss 0.5. This version measures the loss 50."""

    def loaded(self, measured_by):
        goal, progress = Goal("loss"), Progress(rounds_done=1)
        goal.record(progress, {"loss": 0.5}, {"weight": 1.0})
        scores = stored_scores.StoredScores()
        scores.load_state_dict({"progress": {}, "measured_by": measured_by})
        return scores, goal, progress

    def test_the_score_of_another_version_is_replaced_with_a_warning(self, caplog):
        scores, goal, progress = self.loaded("another")
        scores.measure_again(progress, goal, lambda _: ({"loss": 50.0}, {}), logging.getLogger("test"))
        assert progress.best.value == 50
        assert "round 1 with the loss 0.5, and this version measures 50" in caplog.text

    def test_the_score_of_this_version_is_kept(self):
        scores, goal, progress = self.loaded(stored_scores.build_id())
        scores.measure_again(progress, goal, lambda _: ({"loss": 50.0}, {}), logging.getLogger("test"))
        assert progress.best.value == 0.5

    def test_a_round_that_nobody_can_measure_now_is_measured_later(self):
        scores, goal, progress = self.loaded("another")
        scores.measure_again(progress, goal, lambda _: None, logging.getLogger("test"))
        assert scores.state_dict() == {"measured_by": None}
        scores.measure_again(progress, goal, lambda _: ({"loss": 50.0}, {}), logging.getLogger("test"))
        assert progress.best.value == 50
        assert scores.state_dict() == {"measured_by": stored_scores.build_id()}
