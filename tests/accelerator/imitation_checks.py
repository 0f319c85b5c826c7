"""The rules of the imitated accelerator, and the checks that need its counters."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import torch
from torch import nn

from roleml.library.models.elements import build_model
from tests.accelerator import device
from tests.accelerator.checks import X, Y, network, predictions
from tests.accelerator.device import NAME, usage
from tests.accelerator.framework_checks import TEXTS, Classifier, save_tiny_model
from tests.accelerator.target import collect_garbage


def test_the_device_has_the_rules_of_real_ones() -> None:
    layer = nn.Linear(2, 2)
    before, there = layer.weight, torch.ones(2).to(NAME)
    assert layer.to(NAME).weight is not before
    for other in ("cpu", f"{NAME}:1"):
        with pytest.raises(RuntimeError, match="two devices"):
            there + torch.ones(2).to(other)
    with pytest.raises(TypeError, match="no float64"):
        there.double()
    with pytest.raises(TypeError, match="numpy"):
        there.numpy()
    with device._alone(), ThreadPoolExecutor(1) as other_thread:
        assert "two threads" in str(other_thread.submit(there.sum).exception())
    assert usage.collisions.pop()


def test_the_device_counts_its_memory_and_transfers() -> None:
    usage.limit_bytes = collect_garbage() + 1000
    usage.reads = usage.uploaded_bytes = 0
    view = torch.ones(200).to(NAME)[:2]
    assert (view.sum().item(), view.tolist()) == (2, [1, 1])
    assert (usage.uploaded_bytes, usage.reads) == (800, 2)
    with pytest.raises(torch.OutOfMemoryError):
        torch.ones(200).to(NAME)
    del view
    assert torch.ones(200).to(NAME).sum() == 200


def test_a_model_that_does_not_fit_is_whole_afterwards() -> None:
    arguments = {"module": network(), "shape": [4], "outputs": 2, "optimizer": "adam"}
    model, on_cpu = (
        build_model({"class": "torch-module", "constructor_args": {**arguments, "device": where}})
        for where in (NAME, "cpu")
    )
    model.train([(X, Y)])
    for room in (200, 600):  # for a part of the weights, and of the optimiser's state
        before = collect_garbage()
        usage.limit_bytes = before + room
        with pytest.raises(torch.OutOfMemoryError):
            model.train([(X, Y)])
        assert collect_garbage() == before
    usage.limit_bytes = 1e9
    model.train([(X, Y)])
    on_cpu.train([(X, Y)] * 2)
    torch.testing.assert_close(model.get_params(), on_cpu.get_params())


@pytest.mark.parametrize("kind", [{"architecture": "gossip"}, {"evaluate": lambda *_: {"loss": 1.0}}])
def test_more_batches_and_epochs_do_not_move_the_model_more_often(kind: dict[str, Any]) -> None:
    def uploaded_models(**options: Any) -> float:
        module = nn.Sequential(nn.Linear(4, 256), nn.Linear(256, 256), nn.Linear(256, 2))
        usage.uploaded_bytes = 0
        predictions(module, NAME, rounds=1, scores=["auc"], separate_actors=True, **kind, **options)
        return usage.uploaded_bytes / sum(weight.nbytes for weight in module.parameters())

    assert uploaded_models(batch_size=4, epochs=2) < uploaded_models(batch_size=128) + 0.5


class TwoOutputs(nn.Linear):
    def forward(self, x: torch.Tensor) -> Any:
        return {"out": super().forward(x), "inputs": x}


@pytest.mark.parametrize("kind", ["plain", "weighted", "several outputs", "lightning", "pretrained"])
def test_no_step_waits_for_the_device_to_read_its_loss(kind: str) -> None:
    batch: Any = X[:4], Y[:4]
    wrapper = "torch-module"
    arguments = {"module": network(), "shape": [4], "outputs": 2, "sample": batch}
    if kind == "weighted":
        arguments["loss"] = nn.CrossEntropyLoss(torch.ones(2))
    elif kind == "several outputs":
        arguments["module"] = TwoOutputs(4, 2)
    elif kind == "lightning":
        wrapper, arguments["module"] = "lightning-module", Classifier
    elif kind == "pretrained":
        wrapper, arguments = kind, {"name": save_tiny_model(), "task": "classification", "outputs": 2}
        batch = TEXTS[:4], Y[:4]
    model = build_model({"class": wrapper, "constructor_args": {**arguments, "device": NAME}})
    before_forward = []  # transformers reads its mask, which does not count
    model.module.register_forward_pre_hook(lambda *_: before_forward.append(usage.reads))
    model.module.register_forward_hook(lambda *_: setattr(usage, "reads", before_forward[-1]))
    assert model.train([batch] * 4)["loss"] > 0
    assert before_forward == before_forward[:1] * 4
