"""Lightning, Hugging Face and mixed precision on an accelerator. These checks also run on a real device."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import lightning
import numpy as np
import pytest
import torch
import transformers
from tokenizers import Tokenizer, models, pre_tokenizers
from torch import nn

from roleml import federated
from roleml.library.models.elements import build_model
from tests.accelerator.checks import X, Y, network, predictions
from tests.accelerator.sharing_checks import Watch, seen
from tests.accelerator.target import LAST, NAME, TOLERANCE, allocated_bytes, collect_garbage
from tests.frameworks import lightning_models
from tests.frameworks.samples import CLIENTS, train_in_order

TEXTS = [f"{first} {second} {third}" for first in "abc" for second in "abc" for third in "abc"]


class Classifier(lightning.LightningModule):
    def __init__(self) -> None:
        super().__init__()
        torch.default_generator.manual_seed(0)
        self.layers = network(nn.Linear(8, 1024), Watch(), nn.Linear(1024, 8))

    def forward(self, x: torch.Tensor) -> Any:
        return self.layers(x + torch.zeros(4, device=self.device))

    def training_step(self, batch: Any) -> torch.Tensor:
        loss = nn.functional.cross_entropy(self(batch[0]), batch[1])
        self.log("train_loss", loss)
        return loss

    def configure_optimizers(self) -> Any:
        optimizer = torch.optim.SGD(self.parameters(), 0.02, momentum=0.9)
        return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)]


def save_tiny_model() -> str:
    """Write a language model of Hugging Face into the current folder, and return its path."""
    folder = Path("tiny").absolute()
    words = Tokenizer(models.WordLevel({"[END]": 0, "a": 1, "b": 2, "c": 3}, "[END]"))
    words.pre_tokenizer = pre_tokenizers.WhitespaceSplit()
    transformers.PreTrainedTokenizerFast(tokenizer_object=words, eos_token="[END]").save_pretrained(folder)
    sizes = {"hidden_size": 8, "intermediate_size": 1024, "num_hidden_layers": 1, "num_attention_heads": 2}
    torch.default_generator.manual_seed(0)
    transformers.LlamaForCausalLM(transformers.LlamaConfig(vocab_size=4, **sizes)).save_pretrained(folder)
    return str(folder)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("algorithm", ["fedavg", "fedprox"])
def test_lightning_has_the_results_of_the_cpu(algorithm: str) -> None:
    wanted = predictions(Classifier(), "cpu", algorithm=algorithm, clients=2)
    seen.clear()
    found = predictions(Classifier().to(LAST), None, algorithm=algorithm, clients=2)
    assert {each[0] for each in seen} == {LAST}
    np.testing.assert_allclose(found, wanted, atol=TOLERANCE)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("name", ["OwnWarmUp", "FineTuning", "MovingAverage", "CarriesOver"])
def test_the_objects_of_a_lightning_client_follow_it_to_the_device(name: str) -> None:
    runs = [
        train_in_order(getattr(lightning_models, name), device=where, rounds=4) for where in (NAME, "cpu")
    ]
    found, wanted = (run.predict_proba(CLIENTS[0][0]) for run in runs)
    np.testing.assert_allclose(found, wanted, atol=TOLERANCE)


def test_a_pretrained_model_has_the_results_of_the_cpu() -> None:
    name = save_tiny_model()
    Path("texts.csv").write_text("text,label\n" + "".join(f"{text},{text[-1]}\n" for text in TEXTS))
    options = {
        "text": "text",
        "target": "label",
        "clients": 2,
        "rounds": 2,
        "optimizer": "sgd",
        "metric": "loss",
    }
    found, wanted = (federated.train(name, "texts.csv", device=where, **options) for where in (NAME, "cpu"))
    assert {weight.device.type for weight in found.model.parameters()} == {NAME}
    np.testing.assert_allclose(
        found.predict_proba("texts.csv"), wanted.predict_proba("texts.csv"), atol=TOLERANCE
    )


@pytest.mark.parametrize("wrapper", ["lightning-module", "pretrained"])
def test_further_idle_models_take_no_room_on_the_device(wrapper: str) -> None:
    arguments: dict[str, Any] = {"module": Classifier, "shape": [4], "outputs": 2, "max_epochs": 2}
    batches: list[Any] = [(X[:4], Y[:4])]
    if wrapper == "pretrained":
        arguments, batches = {"name": save_tiny_model()}, [(TEXTS[:4], np.zeros(4))]
    clients, used_bytes = [], []
    collect_garbage()
    for _ in range(3):
        clients.append(build_model({"class": wrapper, "constructor_args": {**arguments, "device": NAME}}))
        assert clients[-1].train(batches)["loss"] > clients[-1].test(batches)["loss"]
        used_bytes.append(allocated_bytes())
    assert used_bytes[-1] - used_bytes[0] < sum(each.nbytes for each in clients[0].module.parameters()) / 2


@pytest.mark.parametrize("precision", ["bf16", "fp16"])
def test_mixed_precision_has_about_the_results_of_full_precision(precision: str, monkeypatch: Any) -> None:
    if NAME == "gpu":  # a `GradScaler` knows only of MPS that it lacks float64
        monkeypatch.setattr(
            torch.Tensor, "double", lambda each: each.to(torch.float64) if each.is_cpu else each
        )
    options = {"accumulate": 2, "max_grad_norm": 1.0, "batch_size": 8, "lr": 0.5}
    found = predictions(network(), NAME, precision=precision, **options)
    np.testing.assert_allclose(found, predictions(network(), "cpu", **options), atol=0.02)


def test_lightning_gets_float64_inputs_in_a_type_that_the_device_has() -> None:
    class OfDicts(Classifier):
        def training_step(self, batch: Any) -> torch.Tensor:
            return super().training_step(((batch["x"] + batch["shift"]).float(), batch["label"]))

    rows = [{"x": x, "shift": np.ones(4), "label": y} for x, y in zip(X, Y, strict=True)]
    found, wanted = (
        federated.train(OfDicts(), torch.utils.data.DataLoader(rows, 16), device=where, clients=2, rounds=1)
        for where in (NAME, "cpu")
    )
    assert found.result["test_loss"] == pytest.approx(wanted.result["test_loss"], abs=TOLERANCE)
