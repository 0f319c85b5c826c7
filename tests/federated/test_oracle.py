"""With one client, a federated training is the plain loop over the user's own dataset.

The loop takes from RoleML only the indices of the parts, the order, and the seed of each epoch.
"""

from __future__ import annotations

import copy
import random
from typing import Any

import numpy as np
import pytest
import torch
from sklearn import metrics
from torch.utils.data import DataLoader, Subset, WeightedRandomSampler

from roleml import federated
from roleml.core.actor import rng_state
from tests.federated.tutorial_tasks import TASKS, Task

pytestmark = pytest.mark.check

ROUNDS, BATCH, LR = 3, 8, 0.1
OPTIMIZER = {"type": "sgd", "options": {"momentum": 0.5}}


def loader_of(task: Task, indices: Any, sampler: Any = None) -> Any:
    """Return the user's loader for some samples. Its own generator leaves the global one to the items."""
    is_loader = isinstance(task.data, DataLoader)
    dataset, collate = (task.data.dataset, task.data.collate_fn) if is_loader else (task.data, None)
    subset = Subset(dataset, list(map(int, indices)))
    return DataLoader(subset, BATCH, sampler=sampler, collate_fn=collate, generator=torch.Generator())


def plain_loop(task: Task, train: Any) -> Any:
    model, order = copy.deepcopy(task.model).train(), random.Random(0)
    optimizer = torch.optim.SGD(model.parameters(), LR, momentum=0.5)
    for epoch in range(ROUNDS):
        with rng_state.seeded(f"0/client1/trainer/{epoch}"):
            sampler = order.sample(range(len(train)), len(train))
            if isinstance(own := getattr(task.data, "sampler", None), WeightedRandomSampler):
                sampler = WeightedRandomSampler(own.weights[train], len(train))
            for batch in loader_of(task, train, sampler):
                optimizer.zero_grad()
                task.loss_of(model, batch).backward()
                optimizer.step()
    return model.eval()


def chances_of(outputs: Any, kind: str) -> Any:
    """Return probabilities, with the classes in the last dimension."""
    if kind in ("binary", "chances"):
        second = outputs[:, 0] if kind == "chances" else outputs[:, 0].sigmoid()
        return torch.stack([1 - second, second], -1)
    if kind == "masks":
        return outputs.sigmoid()
    return (
        outputs.sigmoid()
        if kind == "labels"
        else (outputs if kind == "tags" else outputs.movedim(1, -1)).softmax(-1)
    )


def scores_of(task: Task, outputs: list[Any], labels: list[Any]) -> dict[str, float]:
    """Return the scores of scikit-learn."""
    if task.kind == "numbers":
        y, said = torch.cat(labels), torch.cat(outputs)
        return {
            "mae": metrics.mean_absolute_error(y, said),
            "rmse": metrics.root_mean_squared_error(y, said),
            "r2": metrics.r2_score(y, said),
        }
    chances = [chances_of(each.double(), task.kind) for each in outputs]
    if task.kind in ("masks", "labels"):
        y, said = (torch.cat(each).numpy() for each in (labels, chances))
        y, said, average = (y.ravel(), said.ravel(), "binary") if task.kind == "masks" else (y, said, "macro")
        return {"f1": metrics.f1_score(y, said > 0.5, average=average), "auc": metrics.roc_auc_score(y, said)}
    y = torch.cat([each.flatten() for each in labels]).numpy()
    said = torch.cat([each.flatten(0, -2) for each in chances]).numpy()[y != task.ignored]
    y, is_binary = y[y != task.ignored], said.shape[1] == 2
    areas = [
        metrics.roc_auc_score(y == at, said[:, at]) for at in ([1] if is_binary else np.unique(y).astype(int))
    ]
    return {
        "accuracy": metrics.accuracy_score(y, said.argmax(1)),
        "f1": metrics.f1_score(y, said.argmax(1), average="binary" if is_binary else "macro"),
        "auc": np.mean(areas),
    }


def rows_of(outputs: Any, kind: str | None) -> list[Any]:
    """Return the prediction for each sample of a batch."""
    if isinstance(outputs, dict):
        return [dict(zip(outputs, row, strict=True)) for row in zip(*outputs.values(), strict=True)]
    if isinstance(outputs, tuple):
        return list(zip(*outputs, strict=True))
    if kind in (None, "numbers"):
        return list(outputs)
    chances = chances_of(outputs.double(), kind)
    if kind == "labels":
        return [each.gt(0.5).nonzero()[:, 0] for each in chances]
    return list(chances > 0.5 if kind == "masks" else chances.argmax(-1))


def numbers_in(row: Any) -> list[float]:
    if isinstance(row, dict | tuple | list):
        return [
            number for each in (row.values() if isinstance(row, dict) else row) for number in numbers_in(each)
        ]
    return torch.as_tensor(row).double().flatten().tolist()


def read_as_in_tests(task: Task, indices: Any) -> list[Any]:
    """Return the batches of a test. The random items of each batch have a seed."""
    batches = []
    for begin in range(0, len(indices), BATCH):
        with rng_state.seeded(f"item {indices[begin]}"):
            batches += loader_of(task, indices[begin : begin + BATCH])
    return batches


@pytest.mark.parametrize("name", TASKS)
def test_one_client_is_the_plain_loop(name: str) -> None:
    with rng_state.seeded(name):
        task = TASKS[name]()
    scores = None if task.kind in (None, "numbers") else ["f1", "auc"]
    options = {
        "clients": 1,
        "rounds": ROUNDS,
        "validation": 0,
        "test": 0.5,
        "batch_size": BATCH,
        "lr": LR,
        **task.options,
    }
    run = federated.train(
        task.model, task.data, loss=task.loss, optimizer=OPTIMIZER, scores=scores, **options
    )

    model = plain_loop(task, run.data.indices("train"))
    torch.testing.assert_close(run.model.state_dict(), model.state_dict(), rtol=1e-4, atol=1e-5)
    assert not all(map(torch.equal, model.parameters(), task.model.parameters(), strict=True))

    batches = read_as_in_tests(task, run.data.indices("test"))
    with torch.no_grad():
        outputs = [task.forward(model, batch) for batch in batches]
        expected = scores_of(task, outputs, list(map(task.labels, batches))) if task.kind else {}
        if name != "detection":  # whose loss is that of random anchors
            sizes = [min(BATCH, run.data.size("test") - BATCH * at) for at in range(len(batches))]
            if isinstance(task.loss, torch.nn.CrossEntropyLoss):
                sizes = [int((task.labels(batch) != task.ignored).sum()) for batch in batches]
            expected["loss"] = np.average(
                [task.loss_of(model, each).item() for each in batches], weights=sizes
            )
    assert {name for name in run.result if "." not in name} >= {"loss", *expected}
    assert task.kind or not {"accuracy", "f1", "r2"} & run.result.keys()
    for score, value in expected.items():
        assert run.result[score] == pytest.approx(value, abs=0.002 if score == "auc" else 1e-4), score

    dataset = getattr(task.data, "dataset", task.data)
    items = [dataset[index] for index in range(BATCH + 3)]
    new = DataLoader(items, BATCH, collate_fn=getattr(task.data, "collate_fn", None))
    predicted = federated.load(run.folder, task.model).predict(new)
    with torch.no_grad():
        own = [row for batch in new for row in rows_of(task.forward(model, batch), task.kind)]
    assert len(predicted) == len(own) == len(items)
    for found, row in zip(predicted, own, strict=True):
        assert numbers_in(found) == pytest.approx(numbers_in(row), abs=1e-3)
