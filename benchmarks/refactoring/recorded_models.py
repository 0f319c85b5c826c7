"""The models of Lightning, Keras, Hugging Face and plain NumPy that `recorded_runs.py` trains.

Each function imports its framework, so a record of other runs does not wait for it.
"""

from __future__ import annotations

import os
from typing import Any

import numpy as np
import torch
from torch import nn

WORDS = ("<pad>", "<unk>", "a", "b", "c")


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
