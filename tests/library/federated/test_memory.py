"""The copies of a model that a round makes, and how long it keeps them."""

from __future__ import annotations

import math
import tracemalloc
import weakref
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch

from roleml.library.algorithms import Algorithm
from roleml.library.mergers.exact import BLOCK, ArraySum
from roleml.library.mergers.numpy import ArrayDictSum
from roleml.library.mergers.torch import TorchStateDictAverager
from roleml.library.trainers.epoch import EpochTrainer

from .test_rounds import Federation
from .test_torch_rounds import DATA, Host, Tied, start


@pytest.mark.parametrize("convert", [np.asarray, torch.from_numpy])
def test_a_mean_without_rounding_errors_needs_three_copies(convert: Callable[[Any], Any]) -> None:
    term = convert(np.linspace(1, 2, 60 * BLOCK, dtype=np.float32))
    total = ArrayDictSum()
    tracemalloc.start()
    try:
        for weight in (10, 20, 30):
            total.add({"w": term}, weight)
        mean, peak = total.value(60)["w"], tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert (type(mean), mean.dtype) == (type(term), term.dtype)
    assert (mean == term).all()
    assert peak < 3.2 * term.nbytes


def test_a_sum_is_exact_if_only_some_blocks_have_rounding_errors() -> None:
    terms, places = np.ones((4, 2 * BLOCK + 5)), [0, 1, BLOCK, -2, -1]
    terms[:, 1], terms[:, -1], terms[2, -2] = (1e20, 1, 3, -1e20), (0.1, 1e-9, 0.7, -0.8), np.inf
    total = ArraySum(terms.shape[1:])
    for term in terms:
        total.add(term)
    expected = [math.fsum(terms[:, place]) for place in places]
    assert total.value()[places].tolist() == np.add(*total.parts())[places].tolist() == expected


def test_the_value_of_a_sum_uses_the_methods_of_a_subclass() -> None:
    class Negative(ArrayDictSum):
        def arrays(self, divisor: float = 1.0) -> Any:
            return super().arrays(-divisor)

    total = Negative()
    total.add({"w": np.ones(1, np.float32)})
    assert total.value() == {"w": -1}


def test_a_client_copies_its_weights_when_its_gradients_are_gone(host: Host) -> None:
    model, had_gradients = Tied(seed=0), []
    model.module.register_state_dict_pre_hook(
        lambda module, *_: had_gradients.append(module[1].weight.grad is not None)
    )
    trainers: Any = [(EpochTrainer(), {"model": model, "dataset": DATA})]
    Federation(host, trainers, model=Tied(seed=0)).run()
    assert set(had_gradients) == {False}


def test_a_plain_round_keeps_no_copy_of_the_servers_weights(host: Host, monkeypatch: Any) -> None:
    copies, alive = [], []

    class Watching(TorchStateDictAverager):
        def push(self, value: Any) -> None:
            alive.extend(each() is not None for each in copies)
            super().push(value)

    app = start(host, merger=Watching)

    def get_params() -> Any:
        params = Tied.get_params(app.model)
        copies.append(weakref.ref(params["1.weight"]))
        return params

    monkeypatch.setattr(app.model, "get_params", get_params)
    app.run()
    assert set(alive) == {False}


class Remembering(Algorithm):
    def next_model(self, before: Any, merged: Any, answers: Any, num_clients: int) -> Any:
        self.first = before
        return merged


def test_an_algorithm_may_keep_the_weights_of_a_round(host: Host) -> None:
    app = start(host, algorithm=Remembering)
    app.run()
    assert torch.equal(app.coordinator.algorithm.first["1.weight"], Tied(seed=0).get_params()["1.weight"])
