"""Algorithms that users write: terms with the outputs of layers, and the usual mistakes."""

from __future__ import annotations

import copy
import re
from collections import OrderedDict
from pathlib import Path
from typing import Any

import pytest
import torch
from torch import nn

import roleml.essentials as rml
from roleml import federated
from roleml.core.role.exceptions import HandlerError
from roleml.library.algorithms import (
    ALGORITHMS,
    Algorithm,
    LocalTraining,
    make_algorithm,
    saved_state,
)
from roleml.library.models.torch.classification import SimpleTorchXYModel

MANUAL = Path(__file__).resolve().parents[3] / "docs/reference/extending.md"


class Net(SimpleTorchXYModel):
    def build_model(self, **_: Any) -> Any:
        module = nn.Sequential(OrderedDict(body=nn.Linear(4, 5), tanh=nn.Tanh(), head=nn.Linear(5, 2)))
        return module, torch.optim.SGD(module.parameters(), lr=0.3), nn.CrossEntropyLoss()


def batches() -> list[Any]:
    generator = torch.Generator().manual_seed(0)
    return [(x := torch.randn(size, 4, generator=generator), (x[:, 0] > 0).long()) for size in (6, 6, 1)]


def train(algorithm: type[Algorithm], **options: Any) -> Any:
    x, y = batches()[0]
    data = (x.repeat(10, 1).numpy(), y.repeat(10).numpy())
    return federated.train(nn.Linear(4, 2), data, clients=2, rounds=2, algorithm=algorithm, **options)


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_feddecorr_of_the_manual_minimises_the_sum_of_loss_and_term() -> None:
    names: dict[str, Any] = {}
    (code,) = re.findall(r"```python\n(# my_decorr.*?)```", MANUAL.read_text(encoding="utf-8"), re.DOTALL)
    exec(code, names)
    model = Net(seed=1)
    plain: Any = copy.deepcopy(model.module)
    local = LocalTraining(rml.RoleInstanceID("client", "trainer"), model, lambda _: model.train(batches()))
    weights, _ = names["FedDecorr"](beta=2.0).train(local, None)
    optimizer = torch.optim.SGD(plain.parameters(), lr=0.3)
    for x, y in batches():
        z = plain.body(x).tanh()
        loss = nn.functional.cross_entropy(plain.head(z), y)
        if len(x) > 1:
            loss = loss + 2.0 * ((torch.corrcoef(z.T) * (len(x) - 1) / len(x)) ** 2).mean()
        optimizer.zero_grad()
        torch.autograd.backward(loss)
        optimizer.step()
    torch.testing.assert_close(weights, dict(plain.state_dict()))


@pytest.mark.parametrize(
    ("term", "message"),
    [
        (lambda weights: weights["head.bias"] ** 2, r"returned the shape \(2,\)"),
        (lambda weights: weights["head.bias"].detach().sum(), "returned a constant"),
        (lambda weights: weights["head.bias"].sum().item(), "must return a tensor.* not float"),
        (lambda weights: None, "must return a tensor.* not NoneType"),
    ],
)
def test_a_wrong_term_is_named(term: Any, message: str) -> None:
    model = Net(seed=1)
    with model.hooked(loss_term=term), pytest.raises((TypeError, ValueError), match=message):
        model.train(batches())


def test_a_term_with_outputs_of_layers_asks_for_keep_graph() -> None:
    model, outputs = Net(seed=1), []
    model.module.register_forward_hook(lambda _, __, output: outputs.append(output))
    with model.hooked(loss_term=lambda _: outputs[-1].sum(), keep_graph=True):
        model.train(batches())
    with model.hooked(loss_term=lambda _: outputs[-1].sum()), pytest.raises(RuntimeError, match="keep_graph"):
        model.train(batches())


class NoPair(Algorithm):
    def train(self, local: LocalTraining, state: Any) -> Any:
        return local.weights()  # two names, which could be unpacked


class NoModel(Algorithm):
    def next_model(self, *_: Any) -> None:
        pass


@pytest.mark.parametrize(
    ("algorithm", "message"),
    [(NoPair, "NoPair.train must return the weights"), (NoModel, "NoModel.next_model must return")],
)
def test_a_wrong_result_names_the_method(algorithm: type[Algorithm], message: str) -> None:
    with pytest.raises(HandlerError, match=message):
        train(algorithm)


class Forgetful(Algorithm):
    def __init__(self) -> None:
        self.rate = 0.5
        self.sizes: list[int] = []

    def next_model(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        self.sizes.append(len(answers))
        return merged

    def train(self, local: LocalTraining, state: Any) -> Any:
        self.last = local.weights()
        return super().train(local, state)


def test_attributes_that_checkpoints_lose_are_named(caplog: pytest.LogCaptureFixture) -> None:
    train(Forgetful)
    assert "checkpoints lose" not in caplog.text
    train(Forgetful, checkpoint="saved")
    assert sorted(re.findall(r"checkpoints lose (.*?) of", caplog.text)) == ["'last'", "'sizes'"]


class Misspelt(Algorithm):
    def next_modell(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        return before

    def train(self, local: LocalTraining, state: Any) -> Any:
        return {name: self.checked(each) for name, each in local.weights().items()}, None

    def checked(self, weight: Any) -> Any:
        return weight


def test_a_misspelt_method_is_named_and_helpers_are_not(caplog: pytest.LogCaptureFixture) -> None:
    train(Misspelt)
    found = set(re.findall(r"nothing calls (.*)", caplog.text))
    assert found == {"Misspelt.next_modell; did you mean 'next_model'?"}


def test_the_algorithms_of_the_library_cause_no_warning(caplog: pytest.LogCaptureFixture) -> None:
    for name in ALGORITHMS:
        saved_state(make_algorithm(name))
    assert not caplog.records
