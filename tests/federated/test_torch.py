"""A torch module and data in one call."""

from __future__ import annotations

import copy
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import pytest
import torch
from PIL import Image
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from roleml import federated
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.library.data.data import read
from roleml.shared.importing import importing_from, load_definition

X = np.random.default_rng(0).normal(size=(300, 4)).astype(np.float32)
Y = X[:, :3].argmax(axis=1)
APP = """
from torch import nn

class CNN(nn.Sequential):
    def __init__(self, classes):
        super().__init__(nn.LazyConv2d(4, 8, stride=8), nn.ReLU(), nn.Flatten(), nn.LazyLinear(classes))
"""


def train(model: Any = nn.Linear, data: Any = (X, Y), **options: Any) -> federated.Trained:
    return federated.train(model, data, **{"clients": 3, "rounds": 3, **options})


def test_the_call_the_file_the_command_and_the_shown_file_train_the_same_model(capsys: Any) -> None:
    for name, colour in (("cat", (200, 0)), ("dog", (0, 200))):
        Path("photos", name).mkdir(parents=True)
        for number in range(50):
            Image.new("RGB", (40, 30), (*colour, number)).save(f"photos/{name}/{number}.png")
    Path("my_app.py").write_text(APP)
    with importing_from(["."]):
        run = federated.train(load_definition("my_app.CNN"), "photos", clients=10, rounds=5)
    said = capsys.readouterr().out.splitlines()
    assert said[0] == "photos      100 images in 2 classes (cat, dog): 70 training, 10 validation, 20 test"
    assert "clients     10, with 7 training images each" in said
    assert "my_app.CNN  902 parameters, SGD with lr 0.05, batches of 32, CrossEntropyLoss" in said
    assert pd.DataFrame(run.metrics)["round"].tolist() == [1, 2, 3, 4, 5]
    assert (type(run.model).__name__, run.model.training) == ("CNN", False)
    assert run.predict(["photos/dog/1.png", "photos/cat/1.png"]) == ["dog", "cat"]

    Path("short.yaml").write_text("federated: {model: my_app.CNN, data: photos, clients: 10, rounds: 5}")
    assert main(["show", "short.yaml"]) == 0
    Path("long.yaml").write_text(capsys.readouterr().out)
    assert "federated:" not in Path("long.yaml").read_text()
    command = "train photos --model my_app.CNN --clients 10 --rounds 5"
    for line in ("simulate short.yaml", "simulate long.yaml", command):
        assert main([*line.split(), "-o", "again"]) == 0
        assert Path("again/model.safetensors").read_bytes() == (run.folder / "model.safetensors").read_bytes()


def test_a_round_of_whole_batches_is_one_step_on_all_data_and_leaves_the_given_module() -> None:
    module = nn.Linear(4, 3)
    run = train(module, rounds=1, lr=0.5, batch_size=300, sizes=[1, 2, 5])
    x, y = map(torch.as_tensor, run.data.arrays("train"))
    nn.functional.cross_entropy(module(x), y).backward()
    torch.testing.assert_close(run.model.weight, module.weight - 0.5 * module.weight.grad)


@pytest.mark.parametrize(
    ("data", "options"),
    [
        (TensorDataset(torch.tensor(X), torch.tensor(Y)), {}),
        (pd.DataFrame(X, columns=list("abcd")).assign(kind=Y), {"target": "kind"}),
        ([(X[:100], Y[:100]), (X[100:], Y[100:])], {"clients": None}),
        (lambda client: (X[client::3], Y[client::3]), {}),
        ((X, Y), {"algorithm": "FedProx"}),
        ((X, Y), {"alpha": 0.5}),
        ((X, Y), {"classes_per_client": 2}),
        ((X[:200], Y[:200]), {"test": (X[200:], Y[200:])}),
        ((X, Y), {"optimizer": {"type": torch.optim.SGD, "options": {"momentum": 0.5}}}),
        ((X, Y), {"loss": nn.functional.cross_entropy, "optimizer": "adam"}),
        *(((X, Y), {"algorithm": name}) for name in ("scaffold", "ditto", "fedavgm", "median")),
    ],
)
@pytest.mark.first_rows(5)
def test_what_people_bring_is_learnt(data: Any, options: dict[str, Any]) -> None:
    assert train(data=data, lr=0.5, batch_size=8, **options).result["test_accuracy"] > 0.8


def test_a_dataset_of_hugging_face_is_learnt() -> None:
    from datasets import Dataset

    data = Dataset.from_dict({"x": X.tolist(), "label": Y.tolist()})
    assert train(data=data, lr=0.5, batch_size=8).result["test_accuracy"] > 0.8


def test_prices_are_predicted_in_their_unit() -> None:
    prices = 300_000.5 + 50_000 * X[:, 0]
    run = train(data=(X, prices), batch_size=4, rounds=5)
    assert run.result["test_r2"] > 0.999
    assert run.model(torch.tensor(X[:3]))[:, 0].tolist() == pytest.approx(prices[:3], rel=0.01)
    assert run.predict(X[:3]) == pytest.approx(prices[:3], rel=0.01)


@pytest.mark.parametrize(
    ("last", "loss"),
    [
        ([], None),
        ([nn.Sigmoid()], None),
        ([nn.Sigmoid(), nn.Flatten(0)], "binary"),
        ([], nn.functional.binary_cross_entropy_with_logits),
    ],
)
@pytest.mark.first_rows(2)
def test_one_output_tells_two_classes_apart(last: list[nn.Module], loss: Any) -> None:
    y = np.where(X[:, 0] > 0, 2, 1)
    run = train(lambda: nn.Sequential(nn.Linear(4, 1), *last), (X, y), loss=loss, lr=0.5, batch_size=8)
    x, numbers = run.data.arrays("test")
    assert np.mean(run.predict(x) == numbers + 1) == run.result["test_accuracy"] > 0.85


def test_a_softmax_at_the_end_is_not_applied_twice() -> None:
    module = nn.Linear(4, 3)
    usual, own = (
        train(each, lr=0.5, scores=["auc"]) for each in (module, nn.Sequential(module, nn.Softmax(1)))
    )
    for name in ("test_loss", "test_auc"):
        assert own.result[name] == pytest.approx(usual.result[name], rel=1e-4)


@pytest.mark.parametrize("loss", [None, lambda outputs, y: (outputs - y).square().mean()])
def test_several_numbers_are_predicted_as_they_are(loss: Any) -> None:
    y = 100 * X[:, :2]
    run = train(data=(X, y), loss=loss, lr=0.2, batch_size=4)
    assert run.result["test_r2"] > 0.999
    np.testing.assert_allclose(run.predict(X[:3]), y[:3], atol=0.5)


def test_a_trained_regression_can_be_trained_further() -> None:
    data = X, 300_000.5 + 50_000 * X[:, 0]
    first = train(data=data, batch_size=4)
    assert train(first.model, data, rounds=1, lr=1e-9).predict(X[:3]) == pytest.approx(first.predict(X[:3]))


def test_a_regression_that_ends_with_relu_reaches_numbers_below_the_mean() -> None:
    module = nn.Sequential(nn.Linear(4, 1), nn.ReLU())
    nn.init.ones_(module[0].bias)
    assert train(module, (X, 5 + X[:, 0]), batch_size=4).result["test_r2"] > 0.99


def test_each_pixel_may_have_a_class_or_a_number() -> None:
    images = X.reshape(-1, 1, 2, 2)
    masks = (images[:, 0] > 0).astype(int)
    run = train(lambda: nn.Conv2d(1, 2, 1), (images, masks), lr=0.5, batch_size=8)
    assert np.mean(run.predict(images) == masks) > 0.95
    run = train(lambda: nn.Conv2d(1, 1, 1), (images, 2 * images), lr=0.2, batch_size=8)
    np.testing.assert_allclose(run.predict(images[:2]), 2 * images[:2], atol=0.01)


@pytest.mark.parametrize(
    ("model", "x"),
    [
        (nn.Linear, (3 * X).round().astype(int)),
        (lambda: nn.Linear(4, 3).double(), X),
        (lambda: nn.Sequential(nn.EmbeddingBag(3, 8), nn.Linear(8, 3)), np.tile(Y[:, None], 5)),
        (lambda input_dim, output_dim: nn.Linear(input_dim, output_dim), X),  # the names count
    ],
)
def test_the_samples_and_the_model_are_made_to_fit(model: Any, x: Any) -> None:
    assert np.mean(train(model, (x, Y), lr=0.3, batch_size=8).predict(x) == Y) > 0.8


def test_a_loop_of_ones_own_gives_the_weights_of_the_usual_one() -> None:
    def loop(model: nn.Module, batches: Any) -> Any:
        optimizer = torch.optim.SGD(model.parameters(), lr=0.3)
        assert (len(batches), len(batches.dataset)) == (3, 70)
        for x, y in batches:
            optimizer.zero_grad()
            (loss := nn.functional.cross_entropy(model(x), y)).backward()
            optimizer.step()
        return loss

    torch.testing.assert_close(train(fit=loop).model.weight, train(lr=0.3).model.weight)


def test_frozen_layers_stay_at_home_and_are_the_same_everywhere() -> None:
    run = train(lambda: nn.Sequential(nn.Linear(4, 50).requires_grad_(False), nn.Linear(50, 3)), lr=0.3)
    assert run.metrics[0]["update_bytes"] == 3 * 153 * 4
    x, y = map(torch.as_tensor, run.data.arrays("test"))
    loss = nn.functional.cross_entropy(run.model(x), y).item()
    assert [run.result["test_loss"], run.result["clients.test_loss"]] == pytest.approx([loss, loss], rel=1e-5)


def test_fedbn_is_judged_by_the_clients() -> None:
    run = train(nn.Sequential(nn.BatchNorm1d(4), nn.Linear(4, 3)), algorithm="fedbn", lr=0.3, batch_size=16)
    assert f"accuracy {run.result['clients.test_accuracy']:.3f}" in str(run)


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"model": nn.Linear(5, 3)}, r"cannot read samples of the shape \(4,\)"),
        ({"model": nn.Linear(4, 10)}, "has 10 outputs, and the data have 3 classes"),
        ({"model": nn.Conv1d}, "'model_args' do not fit the model: missing"),
        ({"algorithm": "scaffold", "epsilon": 8}, "sends more than the noise hides"),
        ({"algorithm": "scaffold", "fit": lambda model, batches: 0}, "give 'fit' the parameter 'optimizer'"),
        ({"algorithm": "fedbn"}, "has no batch normalisation"),
        ({"lr": 0.1, "fit": lambda model, batches: 0}, "'lr' has no effect"),
        ({"fit": lambda model, batches, epochs: 0}, "'epochs'; set other arguments with functools.partial"),
        ({"data": X}, "'data' have no labels"),
        ({"model": nn.Linear(4, 1), "loss": lambda out, y: out.sum(), "metric": "f1"}, "in 'evaluate'"),
        ({"optimizer": "adm"}, "did you mean 'adam'"),
        ({"optimizer": torch.optim.SGD(nn.Linear(1, 1).parameters())}, "each client needs its own"),
        ({"metric": "acuracy"}, "did you mean 'accuracy'"),
        ({"data": (X, X[:, 0]), "metric": "accuracy"}, "'metric' is accuracy"),
    ],
)
def test_what_does_not_fit_is_refused_before_the_run(options: dict[str, Any], text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        train(**options)
    assert not Path("runs").exists()


def loaders(number: int) -> tuple[DataLoader[Any], DataLoader[Any]]:
    """Return the data of a client as in Flower's templates. The clients train with 20, 40 and 60 samples."""
    x, y, size = torch.as_tensor(X[number::3]), torch.as_tensor(Y[number::3]), 20 * (number + 1)
    return DataLoader(TensorDataset(x[:size], y[:size]), 8), DataLoader(TensorDataset(x[size:], y[size:]), 50)


def one_epoch(model: nn.Module, loader: Any, lr: float) -> None:
    optimizer = torch.optim.SGD(model.parameters(), lr=lr)
    for x, y in loader:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(x), y).backward()
        optimizer.step()


def test_the_loaders_of_a_flower_app_give_its_model_and_keep_their_test_samples(capsys: Any) -> None:
    first, fit = nn.Linear(4, 3), partial(one_epoch, lr=0.1)
    run = train(first, loaders, fit=fit, rounds=1, validation=0, batch_size=8, shuffle=False)
    expected = torch.zeros(3, 4)
    for number in range(3):
        fit(own := copy.deepcopy(first), loaders(number)[0])
        expected += own.weight * (number + 1) / 6
    torch.testing.assert_close(run.model.weight, expected)
    said = capsys.readouterr().out
    assert "120 training, 180 test" in said
    assert "trained by one_epoch" in said
    assert "batch_size" not in said
    assert "add 'batch_size: 8'" in dict(read(loaders, clients=3).describe())["note"]


def test_a_tuple_of_a_client_has_its_parts() -> None:
    pairs = (X[:50], Y[:50]), (X[50:70], Y[50:70]), (X[70:100], Y[70:100])
    for source, sizes in (
        ([loaders(0), loaders(1)], [20, 0, 80]),
        ({"north": loaders(0), "south": loaders(1)}, [20, 0, 80]),
        ([pairs, pairs], [50, 20, 30]),
        (loaders(0), [20, 0, 0]),  # not within a client, so these are two clients
    ):
        data = read(source, validation=0, test=0)
        assert [data.size(part, 0) for part in ("train", "validation", "test")] == sizes


def test_a_function_with_further_parameters_is_refused_with_advice() -> None:
    with pytest.raises(ConfigError, match=r"federated\.data: .*'total'.*functools\.partial"):
        train(data=lambda number, total: loaders(number % total))
    with pytest.raises(ConfigError, match=r"federated\.test: .*must return samples"):
        train(test=one_epoch)


def test_the_test_function_of_a_flower_app_gives_the_usual_results() -> None:
    def evaluate(net: nn.Module, loader: Any) -> tuple[Any, Any]:
        loss = sum(nn.functional.cross_entropy(net(x), y, reduction="sum") for x, y in loader)
        correct = sum((net(x).argmax(1) == y).sum().item() for x, y in loader)
        return 2 * loss / len(loader.dataset), correct / len(loader.dataset)

    model, options = nn.Linear(64, 10), {"clients": 2, "rounds": 1}
    own = federated.train(model, "digits", evaluate=evaluate, **options).result
    usual = federated.train(model, "digits", **options).result
    for name in ("test_", "clients.test_"):
        assert own[f"{name}accuracy"] == pytest.approx(usual[f"{name}accuracy"])
        assert own[f"{name}loss"] == pytest.approx(2 * usual[f"{name}loss"])


def test_the_test_function_is_not_called_for_a_client_without_samples() -> None:
    from roleml.library.models.torch.wrapped import ModuleModel

    model = ModuleModel(module=nn.Linear(4, 3), shape=[4], outputs=3, evaluate=lambda _, b: (1 / len(b), 0))
    assert model.test([]) == {}


def test_a_comparison_shows_default_learning_rates(capsys: Any) -> None:
    for options in ({}, {"lr": 0.3}, {"optimizer": "adam"}):
        federated.train(nn.LazyLinear(10), "digits", clients=2, rounds=1, quiet=True, **options)
    assert main(["compare", "runs"]) == 0
    words = capsys.readouterr().out.split()
    assert {"0.05", "0.3", "0.001"} <= set(words)
    assert "none" not in words
