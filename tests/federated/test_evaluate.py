"""`federated.evaluate` and `reader` in a simulation. scikit-learn and plain arrays are the oracles."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
from sklearn import metrics

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.library.data import read
from roleml.shared.usage import CommandError


def patients(seed: int, rows: int = 150) -> pd.DataFrame:
    random = np.random.default_rng(seed)
    age = random.normal(60 + 3 * seed, 10, rows)
    ill = np.where(age + random.normal(0, 6, rows) > 79, "yes", "no")
    days = age / 5 + random.normal(0, 1, rows)
    return pd.DataFrame({"age": age, "ward": random.choice(["east", "west"], rows), "days": days, "ill": ill})


OTHERS = {"north": patients(1), "south": patients(2)[["ill", "days", "ward", "age"]]}
POOLED = pd.concat(OTHERS.values())


@pytest.fixture(scope="module")
def trained(tmp_path_factory: pytest.TempPathFactory) -> federated.Trained:
    output = tmp_path_factory.mktemp("trained") / "run"
    return federated.train("mlp", patients(5), target="ill", clients=1, rounds=4, output=output, quiet=True)


@pytest.mark.parametrize(("model", "updates"), [("mlp", None), ("mlp", "secure-sum"), ("trees", None)])
def test_the_scores_are_those_of_the_predictions_for_all_rows(trained: Any, model: str, updates: Any) -> None:
    if model == "trees":
        trained = federated.train("trees", patients(5), target="ill", clients=1, rounds=3, quiet=True)
    tested = federated.evaluate(trained.folder, OTHERS, scores=["f1", "auc"], updates=updates)
    is_ill = POOLED["ill"] == "yes"
    chances = trained.predict_proba(POOLED)[:, 1]
    expected = {
        "test_accuracy": metrics.accuracy_score(is_ill, chances > 0.5),
        "test_loss": metrics.log_loss(is_ill, chances),
        "test_f1": metrics.f1_score(is_ill, chances > 0.5),
        "test_auc": metrics.roc_auc_score(is_ill, chances),
    }
    for name, value in expected.items():
        assert tested.result[name] == pytest.approx(value, abs=2e-3 if name == "test_auc" else 1e-5)
        assert tested.result[f"{name}.ci_low"] < value < tested.result[f"{name}.ci_high"]
    assert tested.result["test_samples"] == 300
    assert f"accuracy {1 - is_ill.mean():.3f} by always predicting the most common class, 'no'" in str(tested)
    assert f"recall {metrics.recall_score(is_ill, chances > 0.5):.3f}" in str(tested)
    north = tested.result["by_client"]["north"]
    if updates:
        assert north is None
    else:
        assert north["accuracy"] == pytest.approx(((chances > 0.5) == is_ill)[:150].mean())
    assert not list(tested.folder.glob("model.*"))


def test_a_regression_is_tested_in_the_unit_of_its_target() -> None:
    run = federated.train("mlp", patients(5), target="days", clients=1, rounds=2, quiet=True)
    tested = federated.evaluate(run, POOLED)
    predicted = run.predict(POOLED)
    assert tested.result["test_mae"] == pytest.approx(abs(POOLED["days"] - predicted).mean(), rel=1e-4)
    assert tested.result["test_r2"] == pytest.approx(metrics.r2_score(POOLED["days"], predicted), abs=1e-4)
    assert f"rmse about {POOLED['days'].std(ddof=0):.3f}" in str(tested)


def test_the_baseline_of_several_targets_is_the_mean_of_their_deviations() -> None:
    targets = ["age", "days"]
    run = federated.train("mlp", patients(5), target=targets, clients=1, rounds=1, quiet=True)
    assert f"rmse {POOLED[targets].std(ddof=0).mean():.3f} by always" in str(federated.evaluate(run, OTHERS))


def test_unknown_categories_are_blamed_on_their_own_file(trained: Any, capsys: Any) -> None:
    patients(1).to_csv("right.csv", index=False)
    patients(2).replace({"west": "vest"}).to_csv("wrong.csv", index=False)
    federated.evaluate(trained, ["right.csv", "wrong.csv"])
    said = "".join(capsys.readouterr())
    assert "wrong.csv has unknown categories" in said
    assert "right.csv" not in said


def test_repeated_visits_of_a_group_do_not_narrow_the_interval(trained: Any) -> None:
    visits = pd.concat([patients(4, 60).assign(patient=range(60))] * 9)
    results = [federated.evaluate(trained, visits, group=group).result for group in (None, "patient")]
    naive, grouped = (each["test_accuracy.ci_high"] - each["test_accuracy.ci_low"] for each in results)
    assert [each["test_samples"] for each in results] == [540, 540]
    assert grouped > 2 * naive


def test_the_flag_tests_and_names_the_options_of_the_training(trained: Any, capsys: Any) -> None:
    POOLED.to_csv("new.csv", index=False)
    words = ["train", "new.csv", "--start-from", str(trained.folder), "--test-only", "--rounds", "7"]
    assert main([*words, "--json"]) == 0
    printed = capsys.readouterr()
    assert json.loads(printed.out.splitlines()[-1])["result"]["test_samples"] == 300
    assert "does not use 'rounds'" in printed.err


@pytest.mark.parametrize(
    "options", [{"epsilon": 1}, {"test": 0.5}, {"updates": "int8"}, {"scores": ["mae"]}, {"sign": "a.key"}]
)
def test_an_option_that_a_test_cannot_honour_is_refused(trained: Any, options: Any) -> None:
    with pytest.raises((ConfigError, CommandError), match=repr(next(iter(options)))):
        federated.evaluate(trained, POOLED, **options)
    assert not Path("runs").exists()


def arrays(path: str) -> tuple[Any, Any]:
    x = np.random.default_rng(int(Path(path).read_text())).normal(size=(40, 3))
    return x, (x[:, 0] > 0).astype(int)


def two_parts(path: str) -> Any:
    x, y = arrays(path)
    return (x[:33], y[:33]), (x[33:], y[33:])


@pytest.fixture
def paths() -> list[str]:
    for seed, name in enumerate("ab"):
        Path(name).write_text(str(seed))
    return ["a", "b"]


def test_a_reader_trains_like_the_objects_that_it_returns(paths: list[str]) -> None:
    by_reader = federated.train("mlp", paths[::-1], reader=arrays, rounds=2, quiet=True)
    by_objects = federated.train("mlp", list(map(arrays, paths)), rounds=2, quiet=True)
    assert by_reader.data.clients == paths
    assert by_reader.result == by_objects.result


def test_a_test_without_the_reader_of_the_training_warns(paths: list[str], capsys: Any) -> None:
    trained = federated.train("mlp", paths, reader=arrays, rounds=1, quiet=True)
    x, y = arrays("a")
    np.savez("other.npz", x=x, y=y)
    for data, warns in (("other.npz", True), ((x, y), False)):
        federated.evaluate(trained, data)
        assert ("was trained with the reader" in capsys.readouterr().out) == warns


def test_a_prediction_reads_a_path_with_the_reader_and_takes_other_samples_as_they_are(
    paths: list[str],
) -> None:
    trained = federated.train("mlp", paths, reader=arrays, rounds=1, quiet=True)
    x, _ = arrays("a")
    expected = federated.load(trained).predict_proba(x)
    for predictor in (trained, federated.load(trained, reader=arrays)):
        for samples in (x, "a"):
            assert predictor.predict_proba(samples) == pytest.approx(expected)
    with pytest.raises(ValueError, match="was trained with the reader"):
        federated.load(trained).predict("a")
    with pytest.raises(ValueError, match="one at a time"):
        trained.predict(paths)


def test_a_pair_from_a_reader_is_for_training_and_testing(paths: list[str]) -> None:
    assert read("a", reader=two_parts).size("test") == 7
    assert read({"north": "a", "south": "b"}, reader=two_parts).size("test", "south") == 7
    assert read("a", test="b", reader=arrays).size("test") == 40


@pytest.mark.parametrize(
    ("source", "reader", "message"),
    [
        (["a", "c"], arrays, "no folder or file"),
        (np.zeros(3), arrays, "needs paths"),
        ("a", lambda _: None, "returned None"),
        ("a", 3, "pass a class or function"),
    ],
)
def test_a_wrong_reader_is_explained(paths: list[str], source: Any, reader: Any, message: str) -> None:
    with pytest.raises((ValueError, FileNotFoundError), match=message):
        read(source, reader=reader)
