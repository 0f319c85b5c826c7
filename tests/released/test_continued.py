"""A run that a released version has begun continues as it would with that version, or is refused."""

from __future__ import annotations

import json
import re
import shutil
from pathlib import Path

import pytest

from roleml import __version__, federated
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.finding import runs_in
from roleml.runs.reading.reader import Reader
from tests import four_methods
from tests.programs import run_program
from tests.released import studies

pytestmark = pytest.mark.one_try("code")

CONTINUED = {
    "5c1518a": """regression regression_at_clients months months_with_module index_of_pandas random_subset
        random_subset_and_default_clients subset_with_generator shuffled_and_collated frozen_layer forecaster
        one_hot_labels skewed_clients held_out_client""".split(),
    "a1609ed9": """regression_in_gossip regression_in_hierarchy months unseeded_subset weighted_sampler
        frozen_layer forecaster one_hot_labels skewed_masks own_architecture
        held_out_client held_out_client_of_three""".split(),
    "8cd27e4": ["held_out_client", "held_out_client_of_two"],
}
REFUSED = {"unseeded_subset": "the program sets no seed", "weighted_sampler": "with repetitions"}
OTHERS = {
    "5c1518a": [*REFUSED, "weighted_sampler_and_own_parts", "months_read_by_the_program"],
    "a1609ed9": ["moving_average"],
}


@pytest.fixture(scope="module")
def outcomes_of(package_of, tmp_path_factory):
    """Return a function that gives a version's folder, its own outcomes, and those of this version."""
    known = {}

    def outcomes(version):
        if version not in known:
            folder = tmp_path_factory.mktemp(version)
            shutil.copy(studies.__file__, folder)
            names = CONTINUED[version] + OTHERS.get(version, [])
            found = []
            for step, package in (("begin", version), ("continue", None)):
                code, output = run_program(folder, "studies", step, *names, PYTHONPATH=package_of(package))
                assert code == 0, output
                found.append(json.loads(output.splitlines()[-1]))
            known[version] = (folder, *found)
        return known[version]

    return outcomes


@pytest.mark.long
@pytest.mark.parametrize(
    ("version", "name"), [(version, name) for version, names in CONTINUED.items() for name in names]
)
def test_a_run_continues_to_the_weights_of_the_version_that_began_it(outcomes_of, version, name):
    _, earlier, now = outcomes_of(version)
    assert now[name].get("error") is None
    assert now[name]["result"]["round"] == earlier[name]["result"]["round"] >= studies.FIRST_ROUNDS
    assert now[name]["weights"] == earlier[name]["weights"]
    for score in {"test_accuracy", "test_r2"} & earlier[name]["result"].keys():
        assert now[name]["result"][score] == pytest.approx(earlier[name]["result"][score])


@pytest.mark.long
def test_the_curve_of_a_continued_regression_has_one_unit(outcomes_of):
    folder, _, _ = outcomes_of("5c1518a")
    (continued,) = runs_in(folder / "regression/runs")
    curves = read_run(continued.folder).curves
    assert len(curves["val_loss"]) == studies.ALL_ROUNDS
    squared_errors = {step: error**2 for step, error in curves["val_rmse"].items()}
    assert curves["val_loss"] == pytest.approx(squared_errors, rel=1e-3)

    in_report = {(each.role, each.name): each for each in Reader(continued.folder).read().digest.curves}
    (points,) = in_report["coordinator", "val_loss"].series.values()
    assert dict(points) == pytest.approx(squared_errors, rel=1e-3)


@pytest.mark.long
def test_frozen_weights_that_stayed_at_the_clients_do_not_stop_a_run_from_continuing(outcomes_of):
    _, earlier, now = outcomes_of("a1609ed9")
    loss = earlier["moving_average"]["result"]["test_loss"]
    assert now["moving_average"]["result"]["test_loss"] == loss


@pytest.mark.long
def test_an_unknown_draw_of_a_loader_is_no_obstacle_if_no_samples_were_held_out(outcomes_of):
    _, _, now = outcomes_of("5c1518a")
    assert now["weighted_sampler_and_own_parts"].keys() == {"result", "weights"}


@pytest.mark.long
def test_a_program_that_reads_months_itself_is_told_what_to_add(outcomes_of):
    _, _, now = outcomes_of("5c1518a")
    assert "add types={'month': 'category'}" in now["months_read_by_the_program"]["error"]


@pytest.mark.long
@pytest.mark.parametrize("name", REFUSED)
def test_a_run_whose_test_part_is_unknown_is_refused_and_can_be_trained_further(
    outcomes_of, name, monkeypatch
):
    folder, _, now = outcomes_of("5c1518a")
    assert REFUSED[name] in now[name]["error"]
    assert "'start_from'" in now[name]["error"]

    monkeypatch.chdir(folder / name)
    (begun,) = runs_in(Path("runs"))
    assert begun.state == "complete"
    study = getattr(studies, name)()
    further = federated.train(
        study["model"], study["data"], clients=2, rounds=1, start_from=begun.folder, quiet=True
    )
    assert further.result["round"] == 0


@pytest.mark.long
@pytest.mark.parametrize("version", CONTINUED)
def test_a_stored_best_round_stays_the_best_if_all_later_ones_are_worse(package_of, tmp_path, version):
    studies_with_rising_loss = "federated: {model: torch.nn.Linear, data: prices.csv, clients: 2, lr: 1.2"
    (tmp_path / "study.yaml").write_text(f"{studies_with_rising_loss}, metric: clients.loss}}")
    with studies.inside(tmp_path):
        studies.prices()

    def best_round(rounds, package):
        arguments = ("simulate", "study.yaml", "--set", f"rounds={rounds}", "--json")
        resume = ("--checkpoint", "saved", "--resume")
        code, output = run_program(tmp_path, "roleml", *arguments, *resume, PYTHONPATH=package_of(package))
        assert code == 0, output
        return json.loads(output.splitlines()[-1])["result"]["round"]

    assert best_round(2, version) == 0
    assert best_round(4, None) == 0


KILLED_PROGRAM = """
import os, signal, sys
import numpy as np
from four_methods import Linear
from roleml import federated

class Model(Linear):
    epochs = 0

    def train(self, batches, **options):
        self.epochs += 1
        if self.epochs == 3 and "kill" in sys.argv:
            os.kill(os.getpid(), signal.SIGKILL)
        return super().train(batches, **options)

def weight(checkpoint):
    x = np.random.default_rng(0).normal(size=(200, 4))
    options = {"clients": 2, "rounds": 4, "metric": "loss", "checkpoint": checkpoint, "resume": True}
    run = federated.train(Model, (x, x[:, :3].argmax(axis=1)), quiet=True, **options)
    return len(run.metrics), run.model.weight.tolist()

assert weight("saved") == (2, weight("whole")[1])
"""


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("version", [None, "a1609ed9", "8cd27e4"])
def test_a_killed_run_of_a_model_without_state_keeps_its_training(package_of, tmp_path, version):
    shutil.copy(four_methods.__file__, tmp_path)
    (tmp_path / "program.py").write_text(KILLED_PROGRAM)
    _, output = run_program(tmp_path, "program", "kill", PYTHONPATH=package_of(version))
    assert "Traceback" not in output
    code, output = run_program(tmp_path, "program", PYTHONPATH=package_of(None))
    assert code == 0, output


@pytest.mark.long
class TestSweeps:
    """5c1518a has begun a sweep with a small learning rate, and this version adds a far better one."""

    @pytest.fixture
    def sweep(self, package_of, tmp_path):
        def continued(section, targets=1):
            (tmp_path / "study.yaml").write_text(f"federated: {{clients: 2, rounds: 3, {section}}}")
            with studies.inside(tmp_path):
                studies.prices(targets)
                studies.visits()
            for package, rates in (("5c1518a", "lr=0.001"), (None, "lr=0.001,0.1")):
                arguments = ("sweep", "study.yaml", "--seeds", "1", "--jobs", "1", "--set", rates)
                code, output = run_program(tmp_path, "roleml", *arguments, PYTHONPATH=package_of(package))
                assert code == 0, output
            assert "lr=0.1" in re.search("best by .*", output)[0]
            return output, [read_run(each.parent) for each in sorted(tmp_path.rglob("*seed=0/run.json"))]

        return continued

    def test_the_earlier_losses_are_converted(self, sweep):
        output, runs = sweep("model: torch.nn.Linear, data: prices.csv")
        assert "repeating" not in output
        assert len(runs) == 2
        for each in runs:
            result = each.run.result
            assert result["test_loss"] == pytest.approx(result["test_rmse"] ** 2, rel=1e-3)

    def test_runs_whose_loss_has_no_conversion_are_repeated(self, sweep):
        output, _ = sweep("model: torch.nn.Linear, data: prices.csv, target: [price, weeks]", targets=2)
        assert "repeating 1 complete run" in output

    def test_further_runs_read_months_as_the_earlier_ones_did(self, sweep):
        _, runs = sweep("model: mlp, data: visits.csv, target: ill, metric: loss")
        first, second = (json.loads((each.run.folder / "predictor.json").read_text()) for each in runs)
        assert first["schema"]["shape"] == second["schema"]["shape"] == [1 + 4]  # the age, and four months


@pytest.mark.long
def test_further_runs_of_a_sweep_train_by_the_rule_of_its_complete_ones(package_of, tmp_path):
    section = (
        "model: sklearn.linear_model.LogisticRegression, data: digits, alpha: 0.1, clients: 3, rounds: 2"
    )
    (tmp_path / "study.yaml").write_text(f"federated: {{{section}}}")
    for package, without_effect in (("8cd27e4", "patience=5"), (None, "patience=5,6")):
        arguments = ("sweep", "study.yaml", "--seeds", "1", "--jobs", "1", "--set", without_effect)
        code, output = run_program(tmp_path, "roleml", *arguments, PYTHONPATH=package_of(package))
        assert code == 0, output
    assert "--again repeats them" in output
    first, second = (read_run(each.parent).run.result for each in tmp_path.rglob("*seed=0/run.json"))
    assert first["test_loss"] == pytest.approx(second["test_loss"])


@pytest.mark.long
def test_a_sweep_of_linear_models_continues_without_the_solver(package_of, tmp_path):
    rows = "".join(f"{row % 7},{row * row % 11},{row % 7 + row % 3 / 2}\n" for row in range(90))
    (tmp_path / "rows.csv").write_text(f"a,b,y\n{rows}")
    (tmp_path / "study.yaml").write_text("federated: {data: rows.csv, target: y, clients: 2}")
    models = "model=sklearn.linear_model.Ridge,sklearn.linear_model.Lasso"
    for package, without_effect in (("2fab5f2", "patience=20"), (None, "patience=20,21")):
        arguments = ("sweep", "study.yaml", "--seeds", "1", "--jobs", "1", "--set", models)
        code, output = run_program(
            tmp_path, "roleml", *arguments, "--set", without_effect, PYTHONPATH=package_of(package)
        )
        assert code == 0, output
    assert "--again repeats them" in output
    losses = sorted(read_run(each.parent).run.result["test_loss"] for each in tmp_path.rglob("run.json"))
    assert len(losses) == 4
    assert losses[::2] == pytest.approx(losses[1::2], rel=1e-9)


@pytest.mark.long
def test_a_sweep_and_a_server_optimiser_continue_under_another_version_number(package_of, tmp_path):
    def run(package, options, command, *flags):
        section = f"model: mlp, data: digits, clients: 2, algorithm: fedavgm, {options}"
        (tmp_path / "study.yaml").write_text(f"federated: {{{section}}}")
        arguments = (command, "study.yaml", *flags)
        code, output = run_program(tmp_path, "roleml", *arguments, PYTHONPATH=package_of(package))
        assert code == 0, output

    for package, count in (("2fab5f2", 1), (None, 2)):
        run(package, "rounds: 4", "sweep", "--jobs", "1", "--seeds", str(count))
        run(package, f"rounds: {2 * count}, checkpoint: saved, resume: true", "simulate", "--output", "parts")
    kept, added = (read_run(file.parent).run for file in sorted(tmp_path.rglob("*seed=?/run.json")))
    assert (kept.versions["roleml"], added.versions["roleml"]) == ("0.4.0.dev0", __version__)
    assert read_run(tmp_path / "parts").run.result["test_loss"] == kept.result["test_loss"]


@pytest.mark.long
def test_a_run_continues_although_the_last_pre_release_has_refused_its_checkpoints(package_of, tmp_path):
    def train(package, rounds, name):
        section = f"model: mlp, data: digits, rounds: {rounds}, checkpoint: saved-{name}, resume: true"
        (tmp_path / "study.yaml").write_text(f"federated: {{{section}}}")
        arguments = ("simulate", "study.yaml", "--output", name)
        return run_program(tmp_path, "roleml", *arguments, PYTHONPATH=package_of(package))

    def loss_after(rounds, name):
        code, output = train(None, rounds, name)
        assert code == 0, output
        return read_run(tmp_path / name).run.result["test_loss"]

    def checkpoints():
        return {file: file.read_bytes() for file in tmp_path.glob("saved-turns/*.checkpoint")}

    loss_after(1, "turns")
    saved = checkpoints()
    code, output = train("2fab5f2", 2, "turns")
    assert code == 1
    assert "is not a checkpoint that this version of RoleML reads" in output
    assert checkpoints() == saved != {}
    assert loss_after(4, "turns") == loss_after(4, "whole")
