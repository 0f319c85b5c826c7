"""Warnings about the user's objects, whose search never stops a run."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader

from roleml import federated
from roleml.core.advisories import OptionalSearch, advisory
from roleml.core.role.exceptions import TaskCancelledError
from roleml.library.data import leaks
from roleml.library.data.common.source import Source
from roleml.library.models.torch import frozen_modes
from roleml.library.rounds import unmoved

pytestmark = pytest.mark.usefixtures("in_own_folder")

X = np.random.default_rng(0).normal(size=(200, 4)).astype(np.float32)
Y = (X[:, 0] > 0).astype(int)


def train(model: Any, data: Any = (X, Y), **options: Any) -> Any:
    return federated.train(model, data, **{"clients": 2, "rounds": 1, "quiet": True, **options})


def fail(*_: Any, **__: Any) -> Any:
    raise ZeroDivisionError("a secret cell")


def test_a_failed_search_keeps_its_findings_and_quotes_no_data(caplog) -> None:
    @advisory("the colours")
    def notes() -> Iterator[str]:
        yield "first"
        fail()

    assert list(notes()) == ["first"]
    assert advisory("the sizes")(fail)() == []
    warnings = [each.getMessage() for each in caplog.records if each.levelname == "WARNING"]
    assert "could not check the colours (ZeroDivisionError)" in warnings[0]
    assert "secret" not in "".join(warnings)


@pytest.mark.parametrize("error", [TaskCancelledError, KeyboardInterrupt])
def test_a_cancellation_ends_a_search(error: type[BaseException]) -> None:
    with pytest.raises(error), OptionalSearch("the colours"):
        raise error


def test_failing_searches_leave_the_result_as_it_is(monkeypatch, caplog) -> None:
    model = nn.Linear(4, 2)
    expected = train(model).model.weight
    monkeypatch.setattr(frozen_modes, "_find_frozen_layers", fail)
    monkeypatch.setattr(leaks, "duplicate_fraction", fail)
    monkeypatch.setattr(unmoved, "digest_of", fail)
    assert torch.equal(train(model, (X.copy(), Y)).model.weight, expected)
    for subject in ("the modes of frozen layers", "the data for leaks", "the unchanged weights"):
        assert f"could not check {subject}" in caplog.text


def test_a_failing_search_for_caveats_stops_the_run(monkeypatch) -> None:
    monkeypatch.setattr(Source, "held_out_caveats", fail)
    with pytest.raises(ZeroDivisionError):
        train(nn.Linear(4, 2))


class Backbone(torch.jit.ScriptModule):
    def __init__(self) -> None:
        super().__init__()
        self.blocks = nn.ModuleList([nn.Sequential(nn.Linear(4, 4), nn.BatchNorm1d(4), nn.ReLU())])
        self.define("def forward(self, x):\n for block in self.blocks:\n  x = x + block(x)\n return x\n")


@pytest.mark.filterwarnings("ignore:`torch.jit.script` is not supported")  # torch calls it for BatchNorm1d
def test_a_frozen_torchscript_backbone_trains(caplog) -> None:
    torch.manual_seed(0)
    backbone = Backbone().eval()
    for weight in backbone.parameters():
        weight.requires_grad = False
    run = train(nn.Sequential(backbone, nn.Linear(4, 2)), rounds=5, lr=0.5)
    assert run.result["test_accuracy"] > 0.7
    assert "switches frozen layers from eval()" in caplog.text
    assert "could not check" not in caplog.text


@pytest.mark.parametrize("container", [list, tuple])
@pytest.mark.parametrize(("raw", "shape"), [(None, (2, 4)), (False, (2, 4)), (True, (10, 4))])
def test_stacked_views_get_a_warning_that_names_raw(container: type, raw: Any, shape: tuple, caplog) -> None:
    shapes = set()

    def fit(model: nn.Module, batches: Any) -> None:
        shapes.update(tuple(views[0].shape) for views, _ in batches)

    items = [(container([row, -row]), int(label)) for row, label in zip(torch.tensor(X), Y, strict=True)]
    train(nn.Linear(4, 3), DataLoader(items, batch_size=10), fit=fit, raw=raw, test=0, validation=0)
    assert shapes == {shape}
    assert ("write 'raw: true'" in caplog.text) == (raw is None)


def test_a_list_of_numbers_is_one_vector_without_a_warning(caplog) -> None:
    train(nn.Linear(4, 2), DataLoader(list(zip(X.tolist(), Y.tolist(), strict=True)), batch_size=32))
    assert "stacks" not in caplog.text


@pytest.mark.parametrize("merger", [{"type": "average"}, {"type": "Average", "options": {}}])
def test_the_default_merger_may_be_written_as_a_mapping(merger: dict) -> None:
    model = nn.Linear(4, 2)
    assert torch.equal(train(model, merger=merger).model.weight, train(model).model.weight)


def test_the_default_merger_has_no_options() -> None:
    with pytest.raises(ValueError, match="is average, which has no options"):
        train("mlp", merger={"type": "average", "options": {"f": 1}})
