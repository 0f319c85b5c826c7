"""Every entrance to a run refuses the same options, and validates once."""

from __future__ import annotations

import contextlib
import copy
import dataclasses
import io
import pickle
from pathlib import Path
from unittest.mock import MagicMock, Mock

import pytest
import yaml

from roleml import federated, simulation
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.core.logs import logged_warnings
from roleml.experiments import experiment as experiment_module
from roleml.experiments.checks import files, trial
from roleml.experiments.checks import runs as run_checks
from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form import prepare

pytestmark = pytest.mark.extra  # scikit-learn, and the plots of a sweep

RIGHT = {"model": "mlp", "data": "t.csv", "target": "label", "clients": 4, "rounds": 1}


@pytest.fixture(autouse=True)
def hub(tmp_path, monkeypatch):
    """Work in a folder with a table. The runs of a sweep do not start, and the hub is a mock."""
    monkeypatch.chdir(tmp_path)
    Path("t.csv").write_text("a,b,label\n" + "".join(f"{n % 7},{n % 3},{'xy'[n % 2]}\n" for n in range(200)))
    connected = MagicMock()
    client = connected.return_value.__enter__.return_value
    client.submit.return_value = None
    monkeypatch.setattr("roleml.cli.hub.submit.connected", connected)
    monkeypatch.setattr("roleml.cli.sweep.command.carry_out", lambda *_: 0)
    yield client
    logged_warnings.clear()


def written(options, **sections):
    Path("study.yaml").write_text(yaml.safe_dump({"federated": options, **sections}))
    return Path("study.yaml")


def command(*words, refusal=2):
    """Return the output of a command that refuses, or None if it succeeds."""
    with contextlib.redirect_stderr(output := io.StringIO()), contextlib.redirect_stdout(output):
        code = main(list(map(str, words)))
    assert code in (0, refusal), output.getvalue()
    return " ".join(output.getvalue().split()) if code else None


def call(function):
    try:
        function()
    except ConfigError as error:
        return str(error)
    return None


def flags(options):
    values = {name: each if isinstance(each, str) else yaml.safe_dump([each], default_flow_style=True)[1:-2]
              for name, each in options.items() if name != "data"}  # fmt: skip
    return [options["data"], *(f"--{name.replace('_', '-')}={each}" for name, each in values.items())]


ENTRANCES = {
    "federated.train": lambda options: call(lambda: federated.train(**options, quiet=True)),
    "simulation.run": lambda options: call(
        lambda: simulation.run(Experiment.load(written(options)).quieter())
    ),
    "train": lambda options: command("train", *flags(options), "-q"),
    "simulate": lambda options: command("simulate", written(options), "-q"),
    "sweep": lambda options: command("sweep", written(options), "--seeds", "2"),
    "submit": lambda options: command("submit", written(options)),
    "check": lambda options: command("check", written(options), refusal=1),
}

WRONG = [
    ({"algorithm": "median", "updates": "secure-sum"}, "CoordinateMedian"),
    ({"algorithm": "median", "epsilon": 3}, "noise protects clients in a mean"),
    (
        {"algorithm": "trimmed-mean", "updates": "random-k"},
        "with 'random-k', each client sends",
    ),
    ({"algorithm": "scaffold"}, "scaffold cannot train this model"),
    ({"algorithm": "fedavk"}, "did you mean 'fedavg'"),
    ({"updates": "secure-sum", "per_round": 1}, "secure"),
    ({"updates": "int9"}, "'int9'"),
    ({"metric": "r2"}, "'metric' is 'r2'; for a classification, choose from f1"),
    ({"metric": "acuracy"}, "did you mean 'accuracy'"),
    ({"model": "sklearn.linear_model.SGDClassifier", "metric": "brier_loss"}, "brier_loss"),
    ({"model": "sklearn.linear_model.SGDClassifier", "model_args": {"loss": "nonsense"}}, "nonsense"),
    ({"model_args": {"depth": 3}}, "'model_args' do not fit the model"),
    ({"model": "trees", "epochs": 2}, "'epochs' has no effect on trees"),
    ({"validation": 0, "patience": 2}, "'patience' has no effect without a validation set"),
    ({"target": "lable"}, "did you mean 'label'"),
]


@pytest.mark.parametrize("entrance", ENTRANCES)
@pytest.mark.parametrize(("options", "text"), WRONG, ids=str)
def test_every_entrance_refuses_wrong_options_before_a_run_begins(entrance, options, text, hub):
    assert text in (ENTRANCES[entrance]({**RIGHT, **options}) or "accepted")
    assert (Path("runs").exists(), hub.submit.called) == (False, False)


@pytest.mark.parametrize("name", ["simulate", "sweep", "submit"])
def test_a_setting_of_a_role_does_not_get_past_the_validation(name):
    file = written({**RIGHT, "algorithm": "median", "updates": "secure-sum"})
    assert "CoordinateMedian" in command(name, file, "--set", "configurator.num_epochs=2")


def test_a_sweep_is_refused_if_any_of_its_combinations_is():
    file = written({**RIGHT, "updates": "secure-sum"})
    assert "CoordinateMedian" in command("sweep", file, "--set", "algorithm=fedavg,median")


@pytest.mark.parametrize("options", [{"clients": 1}, {"per_round": 0.1}])
def test_options_that_need_more_devices_than_the_least_are_submitted(options):
    file = written({**RIGHT, "clients": 2, "updates": "secure-sum", **options})
    assert (bool(command("simulate", file)), command("submit", file)) == (True, None)


def spy(monkeypatch, module, name):
    monkeypatch.setattr(module, name, found := Mock(wraps=getattr(module, name)))
    return found


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("entrance", ENTRANCES)
def test_one_call_validates_once(entrance, monkeypatch):
    steps = [(prepare, "compile_run"), (files, "check_config"), (trial, "try_model")]
    spies = [spy(monkeypatch, *step) for step in steps]
    assert ENTRANCES[entrance](RIGHT) is None
    assert [each.call_count for each in spies] == [1, 1, 1]


def test_train_checks_the_form_of_its_configuration_once(monkeypatch):
    spies = [spy(monkeypatch, each, "validate_run_spec_template") for each in (experiment_module, run_checks)]
    federated.train(**RIGHT, seed=3, quiet=True)
    assert sum(each.call_count for each in spies) == 1


def test_an_experiment_reads_no_data_until_its_configuration_is_needed():
    file = written({**RIGHT, "data": "later.csv", "seed": 2}, experiment={"actor": {"debug": True}})
    experiment = Experiment.load(file).changed(workers=2, settings={"rounds": 3}).quieter().portable()
    assert (experiment.seed, experiment.workers, experiment.commands) == (2, 2, ["call coordinator run"])
    assert (experiment.conducted, experiment.actor["debug"], "later.csv" in repr(experiment)) == (True,) * 3
    copies = [experiment, copy.deepcopy(experiment), pickle.loads(pickle.dumps(experiment))]
    with pytest.raises(ConfigError, match=r"later\.csv"):
        experiment.complete_configs()
    Path("t.csv").rename("later.csv")
    for each in [*copies, dataclasses.replace(experiment, path=Path("other.yaml").absolute())]:
        assert (each.description.method.rounds, each.config["experiment"]["workers"]) == (3, 2)
        assert len(each.actor_names) == 5


@pytest.mark.parametrize(
    ("options", "section", "text"),
    [({"runds": 2}, {}, "'rounds'"), ({"resume": True}, {}, "'checkpoint'"), ({}, {"workers": 0}, "workers")],
)
def test_errors_that_need_no_data_are_raised_when_the_experiment_is_made(options, section, text):
    with pytest.raises(ConfigError, match=text):
        Experiment.load(written({**RIGHT, "data": "absent.csv", **options}, experiment=section))
