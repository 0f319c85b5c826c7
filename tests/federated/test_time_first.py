"""Modules with time in the first dimension, also where a sequence is as long as a batch."""

from __future__ import annotations

from typing import Any

import pytest
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

from roleml import federated
from roleml.core.builders.errors import ConfigError

pytestmark = pytest.mark.usefixtures("in_own_folder")

CLASSES, BATCH = 5, 8
NOT_BY_SAMPLE = "do not have the samples in their first dimension"


class Tagger(nn.Module):
    def __init__(self, *, last_only: bool = False, transposes: bool = False) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.embedding, self.gru, self.head = nn.Embedding(CLASSES, 6), nn.GRU(6, 6), nn.Linear(6, CLASSES)
        self.last_only, self.transposes = last_only, transposes

    def forward(self, tokens: Any) -> Any:
        outputs = self.head(self.gru(self.embedding(tokens.T if self.transposes else tokens))[0])
        return outputs[-1] if self.last_only else outputs


def tokens_of(length: int) -> Any:
    return torch.randint(CLASSES, (80, length), generator=torch.Generator().manual_seed(0))


def time_first(items: Any) -> Any:
    return tuple(torch.stack(field, dim=-1) for field in zip(*items, strict=True))


def loader(x: Any, y: Any) -> Any:
    return DataLoader(TensorDataset(x, y), BATCH, collate_fn=time_first)


def train(model: Any, data: Any, **options: Any) -> federated.Trained:
    usual = {"clients": 2, "rounds": 1, "loss": nn.CrossEntropyLoss(), "quiet": True}
    return federated.train(model, data, **usual | options)


def test_a_classifier_predicts_from_a_loader_and_refuses_a_square_tensor() -> None:
    x = tokens_of(BATCH)
    run = train(Tagger(last_only=True), loader(x, x[:, -1]))
    right = run.model(x.T).softmax(dim=1).detach().numpy()
    for predictor in (run, federated.load(run.folder, model=Tagger(last_only=True))):
        assert predictor.predict_proba(loader(x, x[:, -1])) == pytest.approx(right, abs=1e-6)
        for predict in (predictor.predict, predictor.predict_proba):
            with pytest.raises(TypeError, match="pass a DataLoader"):
                predict(x[:BATCH])


@pytest.mark.parametrize("length", [BATCH, CLASSES, 6])
def test_a_tagger_has_true_scores_and_returns_no_time_steps_as_samples(length: int) -> None:
    x = tokens_of(length)
    run = train(Tagger(), loader(x, x))
    tested = x[run.data.indices("test")].T
    outputs = run.model(tested)
    assert run.result["test_accuracy"] == pytest.approx((outputs.argmax(-1) == tested).double().mean().item())
    loss = nn.functional.cross_entropy(outputs.flatten(0, 1), tested.flatten())
    assert run.result["test_loss"] == pytest.approx(loss.item(), rel=1e-5)
    for samples in (loader(x[:length], x[:length]), x[:length], x[:3], x[:1]):
        with pytest.raises(TypeError, match=NOT_BY_SAMPLE):
            run.predict(samples)


@pytest.mark.parametrize("length", [BATCH, CLASSES])
def test_outputs_are_not_compared_with_transposed_labels(length: int) -> None:
    x = tokens_of(length)
    with pytest.raises(ConfigError, match="time and samples are in different dimensions"):
        train(Tagger(transposes=True), TensorDataset(x, x), batch_size=length)

    def loss(outputs: Any, y: Any) -> Any:
        return nn.functional.cross_entropy(outputs.permute(1, 2, 0), y)

    run = train(Tagger(transposes=True), TensorDataset(x, x), batch_size=length, loss=loss)
    assert "test_accuracy" not in run.result
    with pytest.raises(TypeError, match=NOT_BY_SAMPLE):
        run.predict(x[:length])


def test_a_module_with_random_outputs_predicts() -> None:
    class Noisy(nn.Linear):
        def forward(self, x: Any) -> Any:
            return super().forward(x) + torch.randn(len(x), 1)

    x = tokens_of(4).float()
    run = train(Noisy(4, 1), (x, x.mean(dim=1)), loss="mse", raw=True, lr=0.001)
    assert len(run.predict(x)) == len(x)
