"""The `Trainer` of transformers within a user's `fit`."""

from __future__ import annotations

import copy
import os
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import datasets
import pytest
import torch
import transformers
from torch.utils.data import DataLoader

from roleml import federated
from roleml.core.actor import rng_state
from roleml.core.role.exceptions import HandlerError
from roleml.library.floors import Floors

PAIRS = [{"input_ids": torch.arange(6) + start, "labels": start % 2} for start in range(14)]
ROWS = [{**row, "attention_mask": torch.ones(6, dtype=torch.int64)} for row in PAIRS]
ALL_FOR_TRAINING = {"test": 0, "validation": 0, "rounds": 1}


@pytest.fixture
def model(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    monkeypatch.chdir(tmp_path)
    sizes = {"hidden_size": 8, "num_hidden_layers": 1, "num_attention_heads": 1, "intermediate_size": 8}
    with rng_state.seeded("model"):
        return transformers.BertForSequenceClassification(transformers.BertConfig(vocab_size=50, **sizes))


def fit(model: Any, batches: Any, size: int = 2, drop_last: bool = False) -> float:
    arguments = transformers.TrainingArguments(
        num_train_epochs=1,
        learning_rate=0.01,
        per_device_train_batch_size=size,
        gradient_accumulation_steps=2,
        dataloader_drop_last=drop_last,
        use_cpu=True,
        save_strategy="no",
        disable_tqdm=True,
    )
    return transformers.Trainer(model, arguments, train_dataset=batches.dataset).train().training_loss


@pytest.fixture(autouse=True)
def _restored_environment() -> Iterator[None]:
    with patch.dict(os.environ):  # a Trainer sets variables for accelerate
        yield


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("rows", "convert"),
    [(ROWS, DataLoader), (PAIRS, DataLoader), (ROWS, datasets.Dataset.from_list)],
    ids=["loader", "one input", "dataset of Hugging Face"],
)
def test_a_round_is_the_mean_of_the_trainers_own_results(model: Any, rows: Any, convert: Any) -> None:
    shares = rows[:7], rows[7:]
    run = federated.train(model, list(map(convert, shares)), fit=fit, **ALL_FOR_TRAINING)
    plain = [copy.deepcopy(model) for _ in shares]
    with rng_state.preserved():
        for own, share in zip(plain, shares, strict=True):
            fit(own, DataLoader(share))
    first, second = (own.state_dict() for own in plain)
    torch.testing.assert_close(
        run.model.state_dict(), {name: (first[name] + second[name]) / 2 for name in first}
    )


def test_the_smallest_batch_of_a_site_holds_for_the_trainer(
    model: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    def train(**options: Any) -> Any:
        return federated.train(model, [DataLoader(ROWS, 5)], fit=partial(fit, **options), **ALL_FOR_TRAINING)

    monkeypatch.setattr("roleml.library.models.torch.own_batches.floors", lambda: Floors(least_rows=5))
    for size in (2, 5):  # the last batch has 4 rows
        with pytest.raises(HandlerError, match="'min_count' needs batches of 5 rows"):
            train(size=size)
    assert list(train(size=5, drop_last=True).contributions.values()) == [1]


def test_noise_for_records_refuses_the_trainer(model: Any) -> None:
    with pytest.raises(ValueError, match="records"):
        federated.train(model, [DataLoader(PAIRS)], fit=fit, epsilon=8, of="records", **ALL_FOR_TRAINING)
