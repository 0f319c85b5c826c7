"""The short form, with models that need no torch."""

from __future__ import annotations

import inspect
import json
import re
import shlex
import sys
from dataclasses import fields
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from sklearn.decomposition import PCA
from sklearn.ensemble import RandomForestClassifier
from sklearn.kernel_approximation import RBFSampler
from sklearn.linear_model import LogisticRegression, SGDClassifier, SGDRegressor
from sklearn.neural_network import MLPClassifier, MLPRegressor
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import MinMaxScaler, OneHotEncoder, PolynomialFeatures, StandardScaler
from sklearn.svm import SVC

from roleml import federated, runs
from roleml.cli.main import main, parser
from roleml.core.builders.errors import ConfigError
from roleml.experiments.short_form.choices.options import Training
from roleml.experiments.short_form.expansion import complete
from roleml.library.data.data import read
from roleml.shared.usage import CommandError
from roleml.simulation import Experiment, run
from roleml.simulation.sweep.base_run import experiment_of_run

X = np.random.default_rng(0).normal(size=(300, 4))
Y = X[:, :3].argmax(axis=1)
SHORT = "federated: {model: mlp, data: digits, clients: 3, rounds: 1, batch_size: 200}\n"


def train(model: Any = "mlp", data: Any = (X, Y), **options: Any) -> federated.Trained:
    return federated.train(model, data, **{"clients": 3, "rounds": 3, **options})


def load(text: str) -> Experiment:
    Path("short.yaml").write_text(text)
    return Experiment.load("short.yaml")


def losses(trained: federated.Trained) -> list[float]:
    return [row["val_loss"] for row in trained.metrics]


def test_each_option_is_an_argument_and_a_flag() -> None:
    names = {each.name for each in fields(Training)}
    only_in_python = {"output", "quiet", "hub", "sign", "fleet", "purpose", "strict"}
    assert inspect.signature(federated.train).parameters.keys() == names | only_in_python
    line = "train t.csv --target no --lr 1e-3 --ignore id,2020 --no-shuffle --model-args '{hidden: [4]}'"
    flags = vars(parser().parse_args(shlex.split(line)))
    assert names - flags.keys() == {"data"}
    given = {name: flags[name] for name in names if flags.get(name) is not None}
    assert given == {
        "target": "no",
        "lr": 0.001,
        "ignore": ["id", "2020"],
        "shuffle": False,
        "model_args": {"hidden": [4]},
    }


def test_the_summary_has_the_results_of_the_returned_model(capsys: Any) -> None:
    trained = train(SGDClassifier, alpha=1.0)
    said, result = capsys.readouterr().out, trained.model.score(*trained.data.arrays("test"))
    worst, median, best = sorted(trained.model.score(*trained.data.arrays("test", i)) for i in range(3))
    assert f"result    test accuracy {result:.3f}, loss" in said
    assert f"best {best:.3f}, median {median:.3f}, worst {worst:.3f}" in said
    assert Path(re.findall(r"report +(.*)", said)[0]).is_file()
    chosen = trained.model.score(*trained.data.arrays("validation"))
    assert chosen == max(row["val_accuracy"] for row in trained.metrics)


@pytest.mark.parametrize("line", ["simulate short.yaml", "train digits --model mlp --rounds 1 --clients 2"])
@pytest.mark.parametrize("more", [[], ["--checkpoint", "state"]])
@pytest.mark.extra
@pytest.mark.each_value
def test_the_suggested_commands_continue_and_compare(line: str, more: list[str], capsys: Any) -> None:
    load(SHORT)
    assert main([*line.split(), *more, "-o", "runs/a", "-v"]) == 0
    first = capsys.readouterr().out
    for label in ("continue", "compare"):
        assert main(shlex.split(re.findall(rf"{label} +roleml (.*)", first)[0])) == 0
    later = capsys.readouterr().out
    assert "--resume --resume" not in later
    before, after = re.findall(r"result .* loss ([\d.]+)", first + later)
    assert float(after) < float(before)


def test_a_column_names_the_clients_of_a_table() -> None:
    rows = [f"{'ABCD'[i % 4]},{a:.3f},{b:.3f},{'ill' if a > b else 'well'}" for i, (a, b, *_) in enumerate(X)]
    Path("visits.csv").write_text("\n".join(["patient,a,b,state", *rows]))
    trained = federated.train(
        LogisticRegression(), Path("visits.csv"), target="state", by="patient", rounds=2
    )
    assert trained.result["clients.test_accuracy.count"] == 4
    assert trained.predict([{"a": 2, "b": 0}, {"a": 0, "b": 2}]) == ["ill", "well"]


@pytest.mark.parametrize(
    ("model", "y", "options"),
    [
        (LogisticRegression, Y, {"classes_per_client": 2}),
        (MLPClassifier(learning_rate_init=0.03), Y, {}),
        (MLPClassifier(learning_rate_init=0.03), X[:, :2] > 0, {}),
        (SGDRegressor(eta0=0.1), 3e5 + 5e4 * X[:, 0], {}),
        (MLPRegressor(learning_rate_init=0.01), 3e5 + 5e4 * X[:, 0], {"epochs": 3}),
    ],
)
def test_estimators_come_back_trained(model: Any, y: Any, options: dict[str, Any]) -> None:
    assert train(model, (X, y), **options).model.score(X, y) > 0.85
    assert not hasattr(model, "n_features_in_")


@pytest.mark.parametrize("model", [LogisticRegression, SGDClassifier, MLPClassifier(learning_rate_init=0.03)])
@pytest.mark.parametrize(
    ("y", "classes"), [(Y + 1, None), (np.array(["b", "c", "a"])[Y], ["b", "c", "a"]), (Y == 1, None)]
)
@pytest.mark.each_value
def test_an_estimator_predicts_the_labels_that_it_was_given(model: Any, y: Any, classes: Any) -> None:
    trained = train(model, (X, y), classes=classes)
    assert trained.predict(X) == trained.model.predict(X).tolist()
    assert min(trained.model.score(X, y), trained.result["test_accuracy"]) > 0.8


def test_classes_are_balanced_at_clients_that_lack_some() -> None:
    assert train(LogisticRegression(class_weight="balanced"), classes_per_client=2).model.score(X, Y) > 0.85


def test_without_a_test_part_no_client_is_asked_for_it(caplog: Any) -> None:
    assert re.search(r"result +validation accuracy", str(train(test=0)))
    assert not [each for each in caplog.records if each.levelname == "WARNING"]


@pytest.mark.parametrize("workers", [1, pytest.param(2, marks=[pytest.mark.slow, pytest.mark.extra])])
@pytest.mark.system
def test_an_algorithm_of_ones_own_runs_at_the_clients(workers: int) -> None:
    class Mine(federated.Algorithm):
        def train(self, local: Any, state: Any) -> Any:
            return {name: value + 1 for name, value in local.params().items()}, None

    trained = train(SGDClassifier(), algorithm=Mine, validation=0, workers=workers)
    assert trained.model.coef_.tolist() == [[3.0] * 4] * 3
    assert "(best model, from round 3)" in str(trained)


def test_small_updates_are_small_and_runs_can_be_compared() -> None:
    usual, small = train(), train(updates="small")
    assert small.metrics[0]["update_bytes"] < usual.metrics[0]["update_bytes"] / 8
    assert len(runs.compare(usual, small).rows()) == 2


def test_epsilon_is_spent_and_no_client_tells_its_result() -> None:
    trained = train(epsilon=8, updates="int8")
    assert 7.9 < trained.result["epsilon"] <= 8
    assert not [name for name in trained.result if name.startswith("clients.")]


@pytest.mark.extra
def test_a_secure_sum_has_the_same_result_but_not_that_of_single_clients() -> None:
    usual, secure = train().result, train(updates="secure-sum").result
    assert secure["clients.test_loss"] == pytest.approx(usual["clients.test_loss"], rel=1e-3)
    assert "clients.test_loss.worst" in usual.keys() - secure.keys()


def test_the_seed_decides_the_run_and_a_resumed_run_equals_a_whole_one() -> None:
    whole = losses(train(rounds=4, seed=1))
    assert losses(train(rounds=2, seed=1, checkpoint="state")) == whole[:2] != losses(train(rounds=2))
    assert losses(train(rounds=4, seed=1, checkpoint="state", resume=True)) == whole[2:]
    with pytest.raises(CommandError, match="its data have changed"):
        train(data=(X + 1, Y), rounds=5, seed=1, checkpoint="state", resume=True)


def test_data_that_were_changed_in_place_are_read_again() -> None:
    labels = Y.copy()
    train(data=(X, labels), rounds=1)
    labels %= 2
    assert train(data=(X, labels), rounds=1).data.schema.classes == ["0", "1"]


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"round": 3}, "did you mean 'rounds'"),
        ({"rounds": 0}, "at least 1"),
        ({"model": None}, "'model' is missing"),
        ({"data": "nowhere"}, "there is no folder or file"),
        ({"model": "train.py"}, "pass it as 'script'"),
        ({"model": SVC}, "cannot continue training"),
        ({"model": RandomForestClassifier(2)}, "cannot continue training"),
        ({"model": make_pipeline(PCA(2), SGDClassifier())}, "PCA may learn something else from the rows"),
        (
            {"model": make_pipeline(MinMaxScaler(), SGDClassifier())},
            "needs the extremes .* use StandardScaler",
        ),
        ({"model": make_pipeline(OneHotEncoder(), SGDClassifier())}, "RoleML encodes the columns"),
        ({"model": make_pipeline(RBFSampler(gamma="scale"), SGDClassifier())}, "RBFSampler may learn"),
        ({"model": make_pipeline(StandardScaler(), SVC())}, "SVC cannot continue training"),
        ({"model": SGDClassifier, "evaluate": lambda *_: 0.5}, "return numbers by name"),
        ({"model": SGDClassifier, "evaluate": lambda *_: {"f2": 0.5}}, "'evaluate' returns no accuracy"),
        (
            {"model": SGDClassifier, "evaluate": lambda *_: {"f2": 0.5}, "metric": "f1"},
            r"or add 'scores: \[f1\]'",
        ),
        ({"model": SGDClassifier, "evaluate": lambda *_: {"f1": 0.5}, "scores": ["f1"]}, "returns too"),
        ({"evaluate": len}, "'evaluate' has no effect"),
        ({"model": SGDRegressor, "task": "classification"}, "not for the task classification"),
        ({"model": SGDClassifier, "lr": 0.1}, "'lr' has no effect"),
        ({"algorithm": "scafold"}, "did you mean 'scaffold'"),
        ({"algorithm": "scaffold"}, "cannot train"),
        ({"algorithm": "median", "epsilon": 8}, "noise protects clients in a mean"),
        ({"updates": "smal"}, "did you mean 'small'"),
        ({"updates": ["small", "int4"]}, "same purpose"),
        ({"per_round": 4}, "up to the 3 clients"),
        ({"patience": 2, "validation": 0}, "'patience' has no effect"),
        ({"resume": True}, "needs the 'checkpoint'"),
    ],
)
def test_mistakes_are_refused_before_the_run(options: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        train(**options)
    assert not Path("runs").exists()


@pytest.mark.parametrize("line", ["algorithm: scaffold", "per_round: 11", "epoch: 2"])
def test_check_points_at_the_line_of_the_short_form(line: str, capsys: Any) -> None:
    Path("short.yaml").write_text(f"federated:\n  model: mlp\n  data: digits\n  {line}\n")
    assert main(["check", "short.yaml", "--json"]) == 1
    assert [each["line"] for each in json.loads(capsys.readouterr().out)] == [4]


@pytest.mark.parametrize("flag", ["--algorithm=scaffold", "--rounds=many"])
def test_the_command_refuses_mistakes_as_usage_errors(flag: str, capsys: Any) -> None:
    assert main(["train", "digits", "--model", "mlp", flag]) == 2
    assert flag.partition("=")[2] in capsys.readouterr().err


def test_keys_under_roles_change_single_parts() -> None:
    changes = """roles:
      client2: {trainer: {impl: {model: {constructor_args: {lr: 0.01}}}}}
      server:
        coordinator: {options: {deadline_s: 60}}
        aggregator: {class: aggregator, impl: {merger: median}}
    """
    expected = load(SHORT).run_spec()["roles"]
    expected["client2"]["trainer"]["impl"]["model"]["constructor_args"]["lr"] = 0.01
    expected["server"]["coordinator"]["options"]["deadline_s"] = 60
    expected["server"]["aggregator"] = {"class": "aggregator", "impl": {"merger": "median"}}
    assert load(SHORT + changes).run_spec()["roles"] == expected


def test_settings_change_the_short_form_first() -> None:
    experiment = load(SHORT).changed(seed=4).changed(settings={"deadline_s": 9, "clients": 5})
    assert (len(experiment.actor_names), experiment.seed) == (6, 4)
    assert experiment.config["roles"]["server"]["coordinator"]["options"]["deadline_s"] == 9


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.system
def test_a_sweep_varies_options_of_the_short_form() -> None:
    load(SHORT)
    assert main(["sweep", "short.yaml", "--set", "clients=2,4", "-o", "sweep"]) == 0
    results = [json.loads(file.read_text())["result"] for file in Path("sweep").rglob("run.json")]
    assert sorted(each["clients.test_accuracy.count"] for each in results) == [2, 4]


def test_with_a_schema_only_the_clients_read_data() -> None:
    short = {"federated": {"model": "mlp", "data": "own.npz", "alpha": 0.1, "rounds": 2}}
    config = complete(short, Path.cwd(), schema=read((X, Y)).schema.to_dict())
    assert list(config["roles"]["server"]["coordinator"]["impl"]) == ["model"]
    np.savez("own.npz", x=X, y=Y)
    assert run(Experiment(Path("a.yaml").absolute(), config).quieter()).result["clients.test_accuracy"] > 0.8


def test_a_model_without_its_package_names_the_extra(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "torch", None)
    Path("needs_torch.py").write_text("import torch\n")
    with pytest.raises(ConfigError, match=r"torch is not installed: pip install 'roleml\[torch\]'"):
        federated.train("needs_torch.CNN", [(X, X[:, 0] > 0)] * 2)


def test_the_scalers_of_a_pipeline_are_those_of_all_training_rows() -> None:
    x = X * [1, 10, 100, 0] + 50
    steps = StandardScaler(), PolynomialFeatures(2), StandardScaler()
    given = make_pipeline(*steps, LogisticRegression())
    trained = train(given, (x, Y), alpha=1)
    assert not hasattr(given[0], "mean_")
    central = given[:-1].fit(trained.data.arrays("train")[0].astype(float))
    np.testing.assert_allclose(trained.model[:-1].transform(x), central.transform(x), atol=1e-6)
    assert trained.model.score(*trained.data.arrays("test")) == trained.result["test_accuracy"] > 0.8


def test_a_pipeline_gets_the_numbers_of_a_table_as_they_are() -> None:
    x = X * 10 + 50
    rows = [{**dict(zip("abcd", row.tolist(), strict=True)), "label": y} for row, y in zip(x, Y, strict=True)]
    trained = train(make_pipeline(StandardScaler(), LogisticRegression()), rows)
    assert trained.model[0].mean_ == pytest.approx([50] * 4, abs=2)
    assert trained.model.predict(x).tolist() == trained.predict(rows)
    with pytest.raises(ConfigError, match="add 'normalize: false'"):
        train(lambda: make_pipeline(StandardScaler(), LogisticRegression()), rows)


def test_random_features_are_the_same_at_all_clients_and_in_the_result() -> None:
    trained = train(make_pipeline(RBFSampler(gamma=0.1), LogisticRegression(alpha=0.01)), seed=3)
    assert trained.model.score(*trained.data.arrays("test")) == trained.result["test_accuracy"] > 0.8


def test_the_steps_of_a_fitted_pipeline_stay_as_they_are() -> None:
    given = make_pipeline(PCA(3), LogisticRegression()).fit(X[:30], Y[:30])
    trained = train(given)
    assert (trained.model[0].components_ == given[0].components_).all()
    assert (trained.model[1].coef_ != given[1].coef_).all()


def test_a_function_of_ones_own_tests_an_estimator() -> None:
    def evaluate(model: Any, batches: Any) -> dict[str, float]:
        return {"error": np.concatenate([model.predict(x) != y for x, y in batches]).mean()}

    data = X, np.array(["c", "a", "b"])[Y]
    own, usual = (
        train(LogisticRegression, data, evaluate=evaluate, metric="error"),
        train(LogisticRegression, data),
    )
    assert own.result["test_error"] == pytest.approx(1 - usual.result["test_accuracy"])


def test_no_score_replaces_a_result_of_the_test_function() -> None:
    result = train(SGDClassifier, evaluate=lambda *_: {"f1": 0.125}, metric="f1", rounds=1).result
    assert (result["test_f1"], result["clients.test_f1"]) == (0.125, 0.125)


def test_lr_reaches_a_function_that_makes_an_estimator() -> None:
    assert train(lambda lr=0.5: SGDClassifier(eta0=lr), lr=0.25, rounds=1).model.eta0 == 0.25


def test_epsilon_says_that_it_does_not_cover_the_scales(capsys: Any) -> None:
    model = make_pipeline(StandardScaler(), SGDClassifier())
    federated.train(model, (X, Y), clients=2, rounds=1, epsilon=8)
    assert "held-out data, and the preprocessing statistics" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("files", "names"),
    [
        (["south.csv", "north.csv"], ["south", "north"]),
        (["b/rows.csv", "a/rows.csv"], ["b", "a"]),
        (["a/x.csv", "a/y.csv", "b/x.csv"], ["a/x", "a/y", "b/x"]),
        (["a.csv", "a.csv"], ["0", "1"]),
    ],
)
def test_files_name_their_clients_in_the_order_of_the_list(files: list[str], names: list[str]) -> None:
    for file in map(Path, files):
        file.parent.mkdir(exist_ok=True)
        file.write_text("x,label\n" + f"{files.index(str(file))},a\n1.5,b\n" * 10)
    data = read(files, test=0, validation=0)
    assert data.clients == names
    assert data.columns("train", 0)["x"].min() == 0


def test_a_warning_about_the_data_is_printed_once(capsys: Any, caplog: Any) -> None:
    Path("t.csv").write_text("x,who,label\n" + "1,p,a\n2,p,b\n1,q,a\n2,q,b\n" * 10 + "1,,a\n")
    assert main(["train", "t.csv", "--by", "who", "--model", "mlp", "--rounds", "1", "-o", "run"]) == 0
    assert "".join(capsys.readouterr()).count("were dropped") == 1
    assert not [each for each in caplog.records if each.levelname == "WARNING"]
    assert "were dropped" in Path("run/outcome.json").read_text()


def test_an_error_of_all_clients_is_not_printed_for_each(capsys: Any) -> None:
    Path("mine.py").write_text("def fit(model, batches):\n    raise RuntimeError('no' + ' luck')\n")
    line = "train digits --model sklearn.linear_model.SGDClassifier --fit mine.fit --clients 6"
    assert main(line.split()) == 1
    log, error = capsys.readouterr()
    assert (log.count("no luck"), log.count("continues without")) == (1, 2)
    assert "6 of 6 clients failed" in error


def test_the_totals_count_the_learning_and_continue_after_a_resume() -> None:
    first = train(SGDClassifier(), rounds=2, checkpoint="state")
    resumed = train(SGDClassifier(), rounds=4, checkpoint="state", resume=True)
    rows = [*first.metrics, *resumed.metrics]
    model = resumed.model.coef_.nbytes + resumed.model.intercept_.nbytes
    assert [row["total_bytes"] for row in rows] == [2 * 3 * model * number for number in (1, 2, 3, 4)]
    assert [row["total_seconds"] for row in rows] == pytest.approx(
        np.cumsum([row["seconds"] for row in rows])
    )


@pytest.mark.parametrize("y", [Y, 100 * X[:, 0]])
def test_the_test_scores_have_intervals(y: Any) -> None:
    result = train(data=(X, y), rounds=1).result
    for name in {"test_loss", "test_accuracy", "clients.test_accuracy"} & result.keys():
        assert result[f"{name}.ci_low"] < result[name] < result[f"{name}.ci_high"]


def test_a_setting_may_be_a_part_of_an_option_of_the_short_form() -> None:
    settings = {"algorithm.options.mu": 0.5, "algorithm": "fedprox", "model_args.hidden": [4]}
    options = load(SHORT).changed(settings=settings).short["federated"]
    assert options["algorithm"] == {"type": "fedprox", "options": {"mu": 0.5}}
    assert options["model_args"] == {"hidden": [4]}


def test_a_sweep_may_begin_with_the_folder_of_a_run(capsys: Any) -> None:
    np.savez("own.npz", x=X, y=Y)
    first = train(data="own.npz", rounds=1, seed=3, output="first")
    again = experiment_of_run("first")
    assert run(again).result == first.result
    assert len(again.changed(settings={"clients": 5}).actor_names) == 6
    train(rounds=1, output="objects")
    assert main(["sweep", "objects", "--set", "clients=2"]) == main(["sweep", "."]) == 2
    assert re.search("(?s)had Python objects.*without a run", capsys.readouterr().err)
