"""Confidence intervals of test scores, against SciPy and against the truth of simulated tests."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import numpy as np
import pandas as pd
import pytest
from scipy import stats
from sklearn.metrics import r2_score

from roleml import federated
from roleml.library.data.data import read
from roleml.library.rounds.results.evaluation import Measuring
from roleml.library.scoring.tally import Tally
from roleml.library.scoring.uncertainty import intervals_of
from roleml.shared.intervals import of_share, over_seeds, student

pytestmark = pytest.mark.slow

MODEL = SimpleNamespace(scores=lambda x: x)


def classes(random: Any, count: int) -> tuple[Any, Any, dict[str, float]]:
    odds = 3 * random.normal(size=count)
    y = (random.random(count) < 1 / (1 + np.exp(-odds))).astype(int)
    said = 1 / (1 + np.exp(-1.3 * odds))
    loss = -np.log(np.where(y, said, 1 - said)).mean()
    return np.c_[1 - said, said], y, {"accuracy": float(((said > 0.5) == y).mean()), "loss": float(loss)}


def numbers(random: Any, count: int) -> tuple[Any, Any, dict[str, float]]:
    y, errors = 2 * random.normal(size=count), random.normal(size=count)
    return y + errors, y, {"loss": float((errors**2).mean()), "absolute": float(abs(errors).mean())}


@pytest.mark.parametrize("degrees", [1, 2, 3, 4, 19, 358])
def test_the_factor_is_that_of_scipy(degrees: int) -> None:
    assert student(degrees) == pytest.approx(stats.t.ppf(0.975, degrees))


@pytest.mark.parametrize(("right", "count"), [(0, 10), (7, 10), (359, 359), (8712, 10_000)])
def test_the_interval_of_a_share_is_that_of_scipy(right: int, count: int) -> None:
    expected = stats.binomtest(right, count).proportion_ci(method="wilson")
    assert of_share(right / count, count) == pytest.approx(tuple(expected))


@pytest.mark.parametrize(
    ("draw", "scores", "trials"),
    [(classes, [], 600), (numbers, [], 600), (classes, ["f1"], 150), (numbers, ["r2"], 150)],
)
def test_an_interval_holds_the_truth_in_95_of_100_tests(draw: Any, scores: list[str], trials: int) -> None:
    random = np.random.default_rng(0)

    def tested(count: int) -> tuple[Any, dict[str, float]]:
        x, y, metrics = draw(random, count)
        return [(x, y)], Tally(scores).count(MODEL, [(x, y)]).scores() if scores else metrics

    _, truth = tested(200_000)
    found = [intervals_of(MODEL, *tested(200), scores) for _ in range(trials)]
    for name, value in truth.items():
        covered = np.mean([each[f"{name}.ci_low"] <= value <= each[f"{name}.ci_high"] for each in found])
        assert covered == pytest.approx(0.95, abs=3 * (0.95 * 0.05 / trials) ** 0.5), name


@pytest.mark.parametrize(("seeds", "deviation"), [(1, 0), (3, 0.002), (3, 0.05), (10, 0.02)])
def test_the_interval_over_seeds_holds_the_truth_although_they_share_a_test_part(
    seeds: int, deviation: float
) -> None:
    random, covered = np.random.default_rng(0), []
    for _ in range(1000):
        difficulties = random.random(300)
        scores = [float((difficulties < each).mean()) for each in random.normal(0.8, deviation, seeds)]
        low, high = over_seeds(scores, [of_share(each, 300) for each in scores])
        covered.append(low <= 0.8 <= high)
    assert 0.93 <= np.mean(covered) <= 0.99


def test_a_loss_of_another_kind_gets_no_interval() -> None:
    x, y, metrics = classes(np.random.default_rng(0), 100)
    found = intervals_of(MODEL, [(x, y)], {**metrics, "loss": 1.1 * metrics["loss"]}, [])
    assert found.keys() == {"accuracy.ci_low", "accuracy.ci_high"}


def test_only_the_test_has_intervals_and_an_accuracy_needs_no_scores() -> None:
    model, data = SimpleNamespace(test=lambda _: {"accuracy": 0.7, "loss": 1.0}), list(range(10))
    assert Measuring([]).here(model, data, "validation") == {"val_accuracy": 0.7, "val_loss": 1.0}
    _, _, *ends = Measuring([]).here(model, data, "test").items()
    assert ends == list(
        zip(["test_accuracy.ci_low", "test_accuracy.ci_high"], of_share(0.7, 10), strict=True)
    )


def coverage(found: list[dict[str, float]], name: str, truth: float) -> float:
    return float(np.mean([each[f"{name}.ci_low"] <= truth <= each[f"{name}.ci_high"] for each in found]))


def probabilities(odds: Any) -> Any:
    return np.c_[1 / (1 + np.exp(odds)), 1 / (1 + np.exp(-odds))]


def intervals_of_rare_positives(trials: int, separation: float, rate: float = 0.04) -> list[dict[str, float]]:
    """Test on 200 samples, of which about 8 are positive. Their normal scores are `separation` higher."""
    random, found = np.random.default_rng(0), []
    while len(found) < trials:
        y = (random.random(200) < rate).astype(int)
        if y.any():
            batches = [(probabilities(random.normal(size=200) + separation * y), y)]
            found.append(intervals_of(MODEL, batches, Tally(["auc"]).count(MODEL, batches).scores(), ["auc"]))
    return found


def test_the_interval_of_auc_holds_the_truth_with_few_positives() -> None:
    found = intervals_of_rare_positives(150, separation=2)
    assert coverage(found, "auc", stats.norm.cdf(2 / 2**0.5)) >= 0.93
    assert np.mean([each["auc.ci_high"] - each["auc.ci_low"] for each in found]) < 0.35


def visits(random: Any, patients: int, similarity: float = 0.9) -> pd.DataFrame:
    """Return 1 to 19 visits of each patient, with the same diagnosis and a similar measurement."""
    patient = np.arange(patients).repeat(random.integers(1, 20, patients))
    ill = random.integers(0, 2, patients)[patient]
    common = similarity**0.5 * random.normal(size=patients)[patient]
    own = (1 - similarity) ** 0.5 * random.normal(size=len(patient))
    return pd.DataFrame({"patient": patient, "odds": ill - 0.5 + common + own, "ill": ill})


def metrics_of_visits(rows: pd.DataFrame) -> dict[str, float]:
    said, y = probabilities(rows.odds.to_numpy()), rows.ill.to_numpy()
    loss = -np.log(said[np.arange(len(y)), y]).mean()
    scores = Tally(["f1", "auc"]).count(MODEL, [(said, y)]).scores()
    return {"accuracy": float((said.argmax(axis=1) == y).mean()), "loss": float(loss), **scores}


def intervals_of_patients(trials: int, patients: int, similarity: float = 0.9) -> list[dict[str, float]]:
    """Test on the visits of some patients, which are a fifth of those in the table."""
    random, found = np.random.default_rng(0), []
    model = SimpleNamespace(scores=lambda x: probabilities(x[:, 0].astype(float)))
    for _ in range(trials):
        rows = visits(random, 5 * patients, similarity)
        data = read(rows, target="ill", group="patient", normalize=False, batch_size=1000)
        metrics = metrics_of_visits(rows.iloc[data.indices("test")])
        found.append(intervals_of(model, data.batches("test"), metrics, ["f1", "auc"]))
    return found


@pytest.mark.long
def test_the_intervals_hold_the_truth_if_the_samples_of_a_group_are_alike() -> None:
    found = intervals_of_patients(80, patients=30)
    for name, truth in metrics_of_visits(visits(np.random.default_rng(1), 20_000)).items():
        assert coverage(found, name, truth) >= 0.88, name
    assert np.mean([each["accuracy.ci_high"] - each["accuracy.ci_low"] for each in found]) < 0.4


def test_samples_of_a_group_that_differ_narrow_the_intervals() -> None:
    (alike,) = intervals_of_patients(1, patients=60, similarity=1)
    (different,) = intervals_of_patients(1, patients=60, similarity=0)
    for name in ("accuracy", "loss", "f1", "auc"):
        widths = [each[f"{name}.ci_high"] - each[f"{name}.ci_low"] for each in (alike, different)]
        assert widths[1] < 0.7 * widths[0], name


def intervals_of_table(rows: pd.DataFrame, scores: list[str], task: str) -> dict[str, float]:
    """Test on all rows, which have the columns `patient`, `output` of the model, and `target`."""
    convert = probabilities if task == "classification" else np.asarray
    model = SimpleNamespace(scores=lambda x: convert(x[:, 0].astype(float)))
    others = rows.assign(patient=-1 - np.arange(len(rows)))
    data = read(others, test=rows, target="target", group="patient", task=task, normalize=False, validation=0)
    batches = data.batches("test")
    return intervals_of(model, batches, Tally(scores).count(model, batches).scores(), scores)


@pytest.mark.parametrize(("patients", "unnamed"), [(7, 0), (20, 0), (12, 5)])
@pytest.mark.check
def test_the_jackknife_leaves_out_one_whole_group_at_a_time(patients: int, unnamed: int) -> None:
    """Each of the `unnamed` visits lacks its patient, and so is a group of its own."""
    random = np.random.default_rng(0)
    count = patients + unnamed
    group = random.permutation(np.arange(count).repeat([*random.integers(2, 9, patients), *[1] * unnamed]))
    target = 3 * random.normal(size=len(group))
    output = target + random.normal(size=count)[group]
    names = np.where(group < patients, group, np.nan)
    rows = pd.DataFrame({"patient": names, "output": output, "target": target})
    found = intervals_of_table(rows, ["r2"], "regression")

    whole = r2_score(target, output)
    rests = np.array([r2_score(target[group != each], output[group != each]) for each in range(count)])
    pseudo_values = count * whole - (count - 1) * rests
    low, high = stats.t.interval(0.95, count - 1, whole, stats.sem(pseudo_values))
    assert found == pytest.approx({"r2.ci_low": low, "r2.ci_high": min(high, 1)}, abs=1e-5)


@pytest.mark.parametrize("patients", [8, 70])
@pytest.mark.parametrize(
    ("task", "scores", "tolerance"),
    [
        ("regression", ["r2", "mae", "rmse"], 1e-5),
        ("classification", ["precision", "recall", "f1", "auc"], 0.01),
    ],
)
def test_copies_within_a_group_do_not_narrow_an_interval(
    patients: int, task: str, scores: list[str], tolerance: float
) -> None:
    """Scores of classes have small corrections for the number of samples, and so a wider tolerance."""
    random = np.random.default_rng(0)
    target = np.arange(patients) % 2
    output = target - 0.5 + random.normal(size=patients)
    rows = pd.DataFrame({"patient": range(patients), "output": output, "target": target})
    few, many = (intervals_of_table(pd.concat([rows] * n, ignore_index=True), scores, task) for n in (10, 30))
    assert len(few) == 2 * len(scores)
    assert many == pytest.approx(few, abs=tolerance)


def test_groups_without_a_mistake_count_as_that_many_samples() -> None:
    """A jackknife sees no error here, so only the number of ill patients gives the interval its width."""
    patient = np.arange(30).repeat(5)
    for ill in (4, 12):
        target = (patient < ill).astype(int)
        rows = pd.DataFrame({"patient": patient, "output": target - 0.5, "target": target})
        found = intervals_of_table(rows, ["recall", "precision"], "classification")
        low, _ = stats.binomtest(ill, ill).proportion_ci(method="wilson")
        assert [found["recall.ci_low"], found["precision.ci_low"]] == pytest.approx([low, low])


def test_groups_give_no_interval_without_the_predictions_for_their_samples() -> None:
    data = read(visits(np.random.default_rng(0), 50), target="ill", group="patient")
    assert intervals_of(SimpleNamespace(), data.batches("test"), {"accuracy": 0.7}, []) == {}


@pytest.mark.parametrize("architecture", ["server", "gossip"])
def test_a_run_with_groups_counts_patients_instead_of_visits(architecture: str, tmp_path: Any) -> None:
    random = np.random.default_rng(0)
    patients = pd.DataFrame({"patient": range(100), "age": random.normal(size=100), "ill": [0, 1] * 50})
    rows = patients.loc[patients.index.repeat(20)]
    options: dict[str, Any] = {"clients": 3, "rounds": 1, "quiet": True, "architecture": architecture}
    result = federated.train("mlp", rows, target="ill", group="patient", output=tmp_path, **options).result
    low, high = stats.binomtest(round(20 * result["test_accuracy"]), 20).proportion_ci(method="wilson")
    assert result["test_accuracy.ci_low"] == pytest.approx(low, abs=0.03)
    assert result["test_accuracy.ci_high"] == pytest.approx(high, abs=0.03)
    assert "clients.test_accuracy.ci_low" not in result
