"""The models and losses that the runs of `recorded_runs.py` train.

Lightning, Keras and transformers are imported where they are used, so that other runs do not wait for them.
"""

from __future__ import annotations

import os
from typing import Any

import numpy as np
import torch
from recorded_data import CLASSES, FEATURES
from torch import nn

PRETRAINED = "tiny-bert"
WORDS = ("<pad>", "<unk>", "a", "b", "c")


def make_classifier() -> nn.Module:
    return nn.Sequential(nn.Linear(FEATURES, 8), nn.ReLU(), nn.Linear(8, CLASSES))


def make_classifier_with_buffers_and_dropout() -> nn.Module:
    return nn.Sequential(
        nn.Linear(FEATURES, 8), nn.BatchNorm1d(8), nn.ReLU(), nn.Dropout(0.2), nn.Linear(8, CLASSES)
    )


def make_partly_frozen_classifier() -> nn.Module:
    module = make_classifier()
    module[0].requires_grad_(False)
    return module


def make_regressor() -> nn.Module:
    return nn.Sequential(nn.Linear(FEATURES, 8), nn.Tanh(), nn.Linear(8, 1))


def make_image_classifier() -> nn.Module:
    """Return a network for colour images of 8 x 8 pixels."""
    return nn.Sequential(nn.Conv2d(3, 4, 3), nn.ReLU(), nn.Flatten(), nn.Linear(4 * 6 * 6, CLASSES))


def fit_with_clipping(model: nn.Module, batches: Any, optimizer: torch.optim.Optimizer) -> None:
    """Train for one epoch, as a user's own `fit` does."""
    for inputs, labels in batches:
        optimizer.zero_grad()
        nn.functional.cross_entropy(model(inputs), labels).backward()
        nn.utils.clip_grad_norm_(model.parameters(), 0.5)
        optimizer.step()


def fit_with_own_loader(model: nn.Module, batches: Any, optimizer: torch.optim.Optimizer) -> None:
    fit_with_clipping(model, torch.utils.data.DataLoader(batches.dataset, batch_size=20), optimizer)


def make_denoiser() -> nn.Module:
    return nn.Conv2d(1, 1, 1)


def make_segmenter() -> nn.Module:
    return nn.Conv2d(1, 2, 1)


def cox_loss(risk: torch.Tensor, time: torch.Tensor, event: torch.Tensor) -> torch.Tensor:
    """Return a loss that compares the patients of a batch, and so depends on the batch size."""
    at_risk = time[None, :] >= time[:, None]
    log_totals = (risk[:, 0].exp() * at_risk).sum(1).log()
    return ((log_totals - risk[:, 0]) * event).sum() / event.sum().clamp(min=1)


def make_lightning_module(inputs: int, outputs: int) -> Any:
    """Return a classifier with its own optimiser, or for one output a regressor without one."""
    import lightning

    class Regressor(lightning.LightningModule):
        loss = staticmethod(nn.functional.mse_loss)

        def __init__(self) -> None:
            super().__init__()
            self.layers = nn.Sequential(nn.Linear(inputs, 8), nn.Tanh(), nn.Linear(8, outputs))

        def forward(self, x: Any) -> Any:
            return self.layers(x).squeeze(1)

        def training_step(self, batch: Any, _: int) -> Any:
            return self.loss(self(batch[0]), batch[1])

    class Classifier(Regressor):
        loss = staticmethod(nn.functional.cross_entropy)

        def configure_optimizers(self) -> Any:
            optimizer = torch.optim.Adam(self.parameters(), 0.02)
            return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.5)]

    return Regressor() if outputs == 1 else Classifier()


def make_keras_model(inputs: int, outputs: int, loss: str | None = None) -> Any:
    """Return a model with a softmax that is compiled with `loss`, or else a plain one."""
    os.environ.setdefault("KERAS_BACKEND", "torch")
    import keras

    last = keras.layers.Dense(outputs, "softmax" if loss else None)
    model = keras.Sequential([keras.Input((inputs,)), keras.layers.Dense(8, "tanh"), last])
    if loss:
        model.compile("adam", loss)
    return model


def write_pretrained_model(folder: str) -> None:
    """Save a tiny BERT with random weights, and a tokenizer of `WORDS`."""
    import transformers
    from tokenizers import Tokenizer, models, pre_tokenizers

    words = Tokenizer(models.WordLevel({word: number for number, word in enumerate(WORDS)}, "<unk>"))
    words.pre_tokenizer = pre_tokenizers.Whitespace()
    transformers.PreTrainedTokenizerFast(tokenizer_object=words, pad_token="<pad>").save_pretrained(folder)
    sizes = {"hidden_size": 8, "intermediate_size": 8, "num_hidden_layers": 1, "num_attention_heads": 2}
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        model = transformers.BertModel(transformers.BertConfig(vocab_size=len(WORDS), **sizes))
    model.save_pretrained(folder)


class LinearInNumPy:
    """A linear regression with the four methods of a model."""

    def __init__(self, inputs: int) -> None:
        self.weight = np.zeros(inputs)

    def train(self, batches: Any, **_: Any) -> dict[str, float]:
        for x, y in batches:
            self.weight -= 0.1 * x.T @ (x @ self.weight - y) / len(x)
        return {}

    def test(self, batches: Any) -> dict[str, float]:
        x, y = map(np.concatenate, zip(*batches, strict=True))
        return {"loss": float(np.mean((x @ self.weight - y) ** 2))}

    def get_params(self) -> dict[str, Any]:
        return {"weight": self.weight}

    def set_params(self, params: Any) -> None:
        self.weight = np.array(params["weight"])
