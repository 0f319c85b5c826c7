"""Validation and test of a run, and scores over all clients."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest
from sklearn import metrics

from roleml.library.data.data import read
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.library.scoring.tally import Tally, check_scores
from roleml.library.trainers.epoch import EpochTrainer

from .test_rounds import Federation, Host, Vector

OF_CLASSES = ["f1", "precision", "recall", "auc", "confusion", "per_class"]


class Walker(Vector):
    """A model that is n after n rounds. Its loss is the distance from its only sample."""

    def __init__(self) -> None:
        super().__init__()
        self.seen: list[float] = []

    def train(self, data: Any, **_: Any) -> dict[str, Any]:
        self.w = self.w + 1
        return {}

    def test(self, data: Any) -> dict[str, Any]:
        self.seen += data
        return {"loss": abs(self.w[0] - data[0])}


class Echo:
    def scores(self, x: Any) -> Any:
        return x


def pooled(names: list[str], scores: Any, y: Any) -> dict[str, Any]:
    """Return the scores of three unequal clients, of which the first has only the lowest labels."""
    tally = Tally(names)
    for own in np.split(np.argsort(y.reshape(len(y), -1)[:, 0]), [20, 200]):
        tally.add(Tally(names).count(Echo(), [(scores[own], y[own])]).to_message())
    return tally.scores()


@pytest.mark.parametrize("metric", ["loss", "val_loss", "clients.loss", "clients.val_loss.worst"])
def test_validation_chooses_the_model_and_the_test_is_made_once(host: Host, metric: str) -> None:
    models = [Walker() for _ in range(3)]
    trainers: Any = [
        (EpochTrainer(), {"model": model, "dataset": [0], "dataset_validation": [2], "dataset_test": [test]})
        for model, test in zip(models, (5, 7), strict=False)
    ]
    options = {"rounds": 9, "metric": metric, "patience": 2, "evaluate_every": 1}
    data = {"dataset": [9], "dataset_validation": [2]}
    result = Federation(host, trainers, model=models[2], data=data, **options).run()
    assert [model.seen for model in models] == [[2, 2, 2, 2, test] for test in (5, 7, 9)]
    assert [result[name] for name in ("round", "val_loss", "clients.val_loss", "test_loss")] == [1, 0, 0, 7]
    assert [result[f"clients.test_loss{end}"] for end in ("", ".best", ".worst")] == [4, 3, 5]
    assert "loss" not in result


@pytest.mark.parametrize("is_asked_for", [False, True])
def test_a_run_has_a_result_if_clients_have_no_test_part(host: Host, caplog: Any, is_asked_for: bool) -> None:
    trainers: Any = [(EpochTrainer(), {"model": Walker(), "dataset": [0], "dataset_validation": [3]})]
    options: Any = {"metric": "clients.loss", "evaluate_every": 1, "test_at_clients": is_asked_for}
    assert Federation(host, trainers, **options).run()["clients.val_loss"] == 2
    assert ("the result has no scores on the clients' 'dataset_test'" in caplog.text) == is_asked_for
    assert "DatasetViewFactory" not in caplog.text


@pytest.mark.slow
def test_the_scores_of_all_clients_are_those_of_all_samples(host: Host) -> None:
    data = read("digits", clients=3, alpha=0.3, batch_size=200)
    own = [
        {"dataset": data.batches("train", at), "dataset_test": data.batches("test", at)} for at in range(3)
    ]
    trainers: Any = [(EpochTrainer(), {"model": MLPClassifierModel(), **each}) for each in own]
    parts = {"dataset": data.batches("test"), "dataset_validation": data.batches("validation")}
    options = {"scores": OF_CLASSES, "metric": "f1", "test_at_clients": True}
    app = Federation(host, trainers, model=MLPClassifierModel(), data=parts, **options)
    result, (x, y) = app.run(), data.arrays("test")
    f1 = metrics.f1_score(y, app.model.predict(x), average="macro")
    assert result["clients.test_f1"] == result["test_f1"] == pytest.approx(f1)
    assert result["clients.test_confusion"] == metrics.confusion_matrix(y, app.model.predict(x)).tolist()


def federation_of_two_clinics(host, classes):
    shares = [read((np.ones((20, 1)), list(own) * 10), classes=classes).batches() for own in ("ab", "bc")]
    return Federation(host, [(EpochTrainer(), {"model": Walker(), "dataset": share}) for share in shares])


def test_clients_that_number_classes_differently_fail_the_run(host):
    with pytest.raises(Exception, match="client0/trainer and client1/trainer have different classes"):
        federation_of_two_clinics(host, None).run()


def test_clients_with_the_same_list_of_classes_train(host):
    federation_of_two_clinics(host, ["a", "b", "c"]).run()


@pytest.mark.parametrize(("size", "several"), [(1, False), (2, False), (4, False), (2, True), (3, True)])
def test_scores_of_classes_are_those_of_scikit_learn(size: int, several: bool) -> None:
    draw = np.random.default_rng(0)
    chances = draw.random((300, size)) if several else draw.dirichlet(np.ones(max(size, 2)), 300)
    noisy = chances + draw.normal(0, 0.3, chances.shape)
    y, said = (noisy > 0.5, chances > 0.5) if several else (noisy.argmax(1), chances.argmax(1))
    binary = size <= 2 and not several
    found = pooled(OF_CLASSES, chances[:, -size:], y)
    expected = metrics.precision_recall_fscore_support(y, said, average="binary" if binary else "macro")
    assert [found[name] for name in ("precision", "recall", "f1")] == pytest.approx(expected[:3])
    auc = metrics.roc_auc_score(y, chances[:, 1] if binary else chances, multi_class="ovr")
    assert found["auc"] == pytest.approx(auc, abs=2e-4)
    confusion = metrics.multilabel_confusion_matrix if several else metrics.confusion_matrix
    assert found["confusion"] == confusion(y, said).tolist()
    np.testing.assert_allclose(
        list(found["per_class"].values()), metrics.precision_recall_fscore_support(y, said, average=None)
    )


def test_scores_of_numbers_are_those_of_scikit_learn() -> None:
    y, error = np.random.default_rng(0).normal(size=(2, 300, 2)) * [1e5, 1] + [3e5, 0]
    known = {
        "mae": metrics.mean_absolute_error,
        "rmse": metrics.root_mean_squared_error,
        "r2": metrics.r2_score,
    }
    expected = {name: score(y, y + error / 9) for name, score in known.items()}
    assert pooled(list(known), y + error / 9, y) == pytest.approx(expected)
    with pytest.raises(ValueError, match="the model predicts numbers"):
        pooled(["f1"], y, y)


@pytest.mark.parametrize("rows", [None, [[0, 0, np.nan]], [[0, 0, -1.0]], [[0, 1.0]]])
def test_malformed_counts_are_refused(rows: Any) -> None:
    tally = Tally(["f1"])
    with pytest.raises(ValueError, match="no valid counts"):
        tally.add({"classes": np.array([[2, 1.0]]), "pairs": np.array(rows)})
    assert tally.scores() == {}


def test_scores_of_classes_and_of_numbers_do_not_go_together() -> None:
    check_scores(["mae", "r2"])
    with pytest.raises(ValueError, match="for classes and for a regression; keep one kind"):
        check_scores(["mae", "auc"])
