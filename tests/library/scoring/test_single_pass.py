"""Tests that read each item once. The oracles are NumPy, scikit-learn, and the clients' own tests."""

from __future__ import annotations

import tracemalloc
from collections import Counter
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from scipy import stats
from sklearn.metrics import f1_score, r2_score
from torch import nn

from roleml import federated
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.library.rounds.results.evaluation import Evaluation, Measuring
from roleml.library.scoring.tally import OF_NUMBERS, Tally

IDENTITY = SimpleNamespace(scores=lambda x: x)
READS = Counter[int]()


class Files(torch.utils.data.Dataset[Any]):
    """Items whose reads are counted."""

    def __init__(self, kind: str) -> None:
        self.kind = kind

    def __len__(self) -> int:
        return 90

    def __getitem__(self, index: int) -> Any:
        READS[index] += 1
        image = torch.rand(3, 6, 6, generator=torch.Generator().manual_seed(index))
        if self.kind == "masks":  # with a rare class
            return image, (image[0] > 0.9).long()
        if self.kind == "images":
            return image, image.flip(0)
        return image[0, 0], index % 3


def loss_of_whole_batch(outputs: Any, y: Any) -> Any:
    return nn.functional.cross_entropy(outputs - outputs.mean(dim=0), y)


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    ("kind", "options", "passes"),
    [
        ("rows", {"scores": ["f1", "auc"], "alpha": 1.0}, 1),
        ("rows", {"loss": nn.CrossEntropyLoss(torch.tensor([1.0, 2, 9])), "separate_actors": True}, 1),
        ("rows", {"model": "mlp", "architecture": "hierarchy", "clients": 11}, 1),
        ("rows", {"raw": True, "scores": ["f1"]}, 1),
        ("rows", {"loss": loss_of_whole_batch}, 2),
        ("rows", {"algorithm": "ditto"}, 2),
        ("masks", {"scores": ["f1"]}, 1),
        ("images", {}, 1),
    ],
)
def test_one_pass_gives_the_scores_that_server_and_clients_would_measure_apart(
    kind: str, options: dict[str, Any], passes: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    model = {"rows": nn.Linear(6, 3), "masks": nn.Conv2d(3, 2, 1), "images": nn.Conv2d(3, 3, 1)}[kind]
    options = {"model": model, "clients": 3, "rounds": 1, "batch_size": 8, "quiet": True, **options}
    test_chosen = BaseCoordinator._test_chosen

    def count_from_here(*arguments: Any) -> Any:
        READS.clear()
        return test_chosen(*arguments)

    monkeypatch.setattr(BaseCoordinator, "_test_chosen", count_from_here)
    run = federated.train(data=Files(kind), **options)
    reads = dict(READS)
    assert {reads[index] for index in run.data.indices("test")} == {passes}
    monkeypatch.setattr(Evaluation, "can_test_for_clients", lambda *_: False)
    apart = federated.train(data=Files(kind), **options).result
    assert "clients.test_loss.worst" in apart
    assert {name: each for name, each in run.result.items() if name != "test_per_class"} == pytest.approx(
        apart, rel=1e-5
    )


def test_loss_scores_and_intervals_run_the_module_once_unless_a_subclass_has_other_scores() -> None:
    class Reversed(ModuleModel):
        def scores(self, x: Any) -> torch.Tensor:
            return super().scores(x).flip(1)

    batches = [(torch.randn(20, 4), torch.arange(20) % 2) for _ in range(3)]
    module = nn.Linear(4, 2)
    areas = []
    for cls, passes in ((ModuleModel, 1), (Reversed, 2)):
        model = cls(module=module, shape=[4], outputs=2)
        calls: list[Any] = []
        model.module.register_forward_hook(lambda *given, calls=calls: calls.append(given))
        metrics = Measuring(["auc"]).here(model, batches, "test")
        assert len(calls) == passes * len(batches)
        assert metrics["test_auc.ci_low"] < metrics["test_auc"]
        areas.append(metrics["test_auc"])
    assert sum(areas) == pytest.approx(1)


@pytest.mark.parametrize("shapes", [[(3, 8, 8)] * 2, [(300, 300), (20, 20)], [(5, 2), (7, 2)]])
def test_all_values_of_images_and_of_unequal_targets_are_one_column(shapes: list[tuple[int, ...]]) -> None:
    random = np.random.default_rng(0)
    batches = [(random.random((4, *shape)), random.random((4, *shape))) for shape in shapes]
    total = Tally(OF_NUMBERS)
    for batch in batches:
        total.add(Tally(OF_NUMBERS).count(IDENTITY, [batch]).to_message())
    x, y = (np.concatenate([batch[at].ravel() for batch in batches]) for at in (0, 1))
    expected = {"mae": abs(x - y).mean(), "rmse": np.sqrt(((x - y) ** 2).mean()), "r2": r2_score(y, x)}
    assert total.scores() == pytest.approx(expected)


def test_the_sums_of_images_are_few_and_join_the_columns_of_an_earlier_site() -> None:
    x, y = np.random.default_rng(0).random((2, 6, 3, 8, 8))
    total = Tally(OF_NUMBERS).count(IDENTITY, [(x[:3], y[:3])])
    assert total.to_terms()["tally.sums"].size == 6
    total.add(Tally(OF_NUMBERS).count(IDENTITY, [(x[3:].reshape(3, -1), y[3:].reshape(3, -1))]).to_message())
    assert total.scores()["r2"] == pytest.approx(r2_score(y.ravel(), x.ravel()))
    with pytest.raises(ValueError, match="no valid counts"):
        total.add({"sums": np.array([[0, 1e12, 1]])})


def test_the_intervals_of_images_need_no_memory_for_their_pixels() -> None:
    x, y = np.random.default_rng(0).random((2, 200, 1, 1, 64, 64))
    errors = abs(x - y).reshape(200, -1).mean(axis=1)
    model = SimpleNamespace(scores=IDENTITY.scores, test=lambda _: {"loss": float(errors.mean())})
    tracemalloc.start()
    try:
        metrics = Measuring(OF_NUMBERS).here(model, list(zip(x, y, strict=True)), "test")
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < y.nbytes / 4
    low, high = stats.t.interval(0.95, 199, errors.mean(), stats.sem(errors))
    for name in ("test_loss", "test_mae"):
        assert metrics[f"{name}.ci_high"] - metrics[f"{name}.ci_low"] == pytest.approx(high - low, rel=0.02)
    assert metrics["test_r2.ci_low"] < metrics["test_r2"] < metrics["test_r2.ci_high"]


def test_the_f1_of_tokens_needs_no_matrix_of_the_vocabulary() -> None:
    chances = np.random.default_rng(0).random((2, 90_000, 6))
    predicted = chances.argmax(axis=1)
    y = predicted.copy()
    y[:, 0] = 7
    y[:, -1] = -100
    expected = f1_score(y[y >= 0], predicted[y >= 0], average="macro")
    assert Tally(["f1"]).count(IDENTITY, [(chances, y)]).scores() == {"f1": pytest.approx(expected)}
