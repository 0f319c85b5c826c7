"""From files to a result: federated runs beside scikit-learn and plain PyTorch, and mistakes of beginners."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from sklearn import datasets, linear_model, metrics, preprocessing
from torch import nn

from roleml.federated import train
from roleml.library.data.batching.array_views import labelled_batches
from roleml.library.data.data import Data, read
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.trainers.epoch import EpochTrainer
from roleml.shared.errors import RoleMLError
from tests.library.federated.test_rounds import Federation, Host


class Model(SimpleTorchXYModel):
    def build_model(
        self, make: Callable[[], nn.Module], loss: Any = nn.CrossEntropyLoss, lr: float = 0.1
    ) -> Any:
        module = make()
        return module, torch.optim.SGD(module.parameters(), lr=lr), loss()


def linear(data: Data, **options: Any) -> Model:
    sizes = int(np.prod(data.schema.shape)), data.schema.outputs
    return Model(seed=0, make=lambda: nn.Sequential(nn.Flatten(), nn.Linear(*sizes)), **options)


def federated(host: Host, data: Data, score: str, **options: Any) -> float:
    """Train a linear model for 20 rounds, and return its score on the test part."""
    trainers: Any = [
        (EpochTrainer(), {"model": linear(data, **options), "dataset": data.batches("train", client)})
        for client in data.clients
    ]
    parts = {"dataset": data.batches("test"), "dataset_validation": data.batches("validation")}
    app = Federation(host, trainers, model=linear(data, **options), data=parts, rounds=20, scores=[score])
    return float(app.run()[f"test_{score}"])


def test_prices_reach_the_result_of_scikit_learn(host: Host, tmp_path: Path) -> None:
    draw = np.random.default_rng(0)
    houses = pd.DataFrame({"area": draw.uniform(30, 200, 600), "city": draw.choice(["Köln", "Ulm"], 600)})
    x, y = (
        pd.get_dummies(houses),
        3000 * houses.area + 9e4 * (houses.city == "Köln") + draw.normal(0, 4e4, 600),
    )
    houses.assign(price=y).to_csv(tmp_path / "t.csv", sep=";", decimal=",")
    data = read(tmp_path / "t.csv", clients=3)
    train, test = data.indices("train"), data.indices("test")
    theirs = linear_model.LinearRegression().fit(x.iloc[train], y[train]).score(x.iloc[test], y[test])
    ours = federated(host, data, "r2", loss=nn.MSELoss, lr=0.05)
    assert 0.9 < ours == pytest.approx(theirs, abs=0.005)


def test_text_labels_reach_the_result_of_scikit_learn(host: Host, tmp_path: Path) -> None:
    tumours = datasets.load_breast_cancer(as_frame=True)
    y = tumours.target_names[tumours.target]
    tumours.data.assign(diagnosis=y).to_csv(tmp_path / "t.csv", index=False)
    data = read(tmp_path / "t.csv", clients=3)
    train, test = data.indices("train"), data.indices("test")
    x = preprocessing.StandardScaler().fit(tumours.data.iloc[train]).transform(tumours.data)
    said = linear_model.LogisticRegression().fit(x[train], y[train]).predict(x[test])
    theirs = metrics.f1_score(y[test], said, pos_label="malignant")
    ours = federated(host, data, "f1")
    assert 0.9 < ours == pytest.approx(theirs, abs=0.015)


def test_several_labels_on_images_reach_the_result_of_a_plain_loop(host: Host, tmp_path: Path) -> None:
    digits = datasets.load_digits()
    pixels, number = (digits.images[:600] * 15).astype(np.uint8), digits.target[:600]
    tags = pd.DataFrame({"even": number % 2 == 0, "high": number > 4, "prime": np.isin(number, [2, 3, 5, 7])})
    for at, image in enumerate(pixels):
        Image.fromarray(image).save(tmp_path / f"{at}.png")
    rows = [f"{at}.png,{'|'.join(tags.columns[own])}\n" for at, own in enumerate(tags.to_numpy())]
    (tmp_path / "labels.csv").write_text("file,tags\n" + "".join(rows))
    data = read(tmp_path, clients=3, size=8, grey=True, batch_size=20)
    x, y, test = torch.tensor(pixels) / 255, torch.tensor(tags.to_numpy()).float(), data.indices("test")
    plain, draw = linear(data, lr=1.0), np.random.default_rng(0)
    for _ in range(20):
        for batch in draw.permutation(data.indices("train")).reshape(-1, 3 * 20):
            plain.optimizer.zero_grad()
            nn.BCEWithLogitsLoss()(plain.module(x[batch]), y[batch]).backward()
            plain.optimizer.step()
    theirs = metrics.roc_auc_score(y[test].numpy(), plain.module(x[test]).detach().numpy())
    ours = federated(host, data, "auc", loss=nn.BCEWithLogitsLoss, lr=1.0)
    assert 0.9 < ours == pytest.approx(theirs, abs=0.005)


@pytest.mark.parametrize("shape", [(8, 8), (8, 8, 3)])
def test_arrays_of_images_need_their_channels_first(shape: tuple[int, ...]) -> None:
    with pytest.raises(RoleMLError, match=r"change the images to the shape \(channels, height, width\)"):
        train(nn.Conv2d(3, 2, 1), (np.zeros((40, *shape), np.uint8), [0, 1] * 20), clients=2)


@pytest.mark.parametrize("method", ["train", "test"])
def test_data_that_do_not_fit_a_model_are_explained(method: str) -> None:
    rows = read({"a": np.arange(30.0), "kind": list("uvw") * 10}).batches()
    from_1 = labelled_batches(np.ones((30, 1)), [1, 2, 3] * 10)
    grey = read((np.ones((30, 1, 4, 4)), [0, 1] * 15)).batches()
    for model, data, message in (
        (Model(make=lambda: nn.Linear(1, 2)), rows, r"column 'kind' has 3 classes \(u, v, w\).* layer to 3"),
        (Model(make=lambda: nn.Linear(1, 3)), from_1, "no output for the label 3; classes count from 0"),
        (Model(make=lambda: nn.Linear(5, 3)), rows, "needs 5 numbers .* 'columns'"),
        (Model(make=lambda: nn.Conv2d(3, 2, 1)), grey, "needs 3 channels, and gets 1; .*'grey: false'"),
        (Model(make=lambda: nn.Linear(1, 2)), [(np.ones((2, 1), int), [0, 1])], r"astype\('float32'\)"),
        (MLPClassifierModel(1, 2), rows, "set 'n_classes' to 3"),
        (MLPClassifierModel(), rows, "set 'n_features' to 1"),
    ):
        with pytest.raises((ValueError, IndexError, RuntimeError), match=message):
            getattr(model, method)(data)
