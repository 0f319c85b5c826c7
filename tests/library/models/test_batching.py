"""Models of several clients that are trained as one computation."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from typing import Any

import pytest
import torch
from torch import nn, optim

import roleml.essentials as rml
from roleml.core.logs import logged_warnings
from roleml.library.models.torch import batching
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.messaging.cancellation import Cancellation
from roleml.shared.executors import shared_pool
from tests.actors import DEADLINE_S

CLIENTS = 6
#: the tolerance that docs/simulation.md promises
TOLERANCE = {"rtol": 1e-5, "atol": 1e-5}

Batches = list[tuple[torch.Tensor, torch.Tensor]]
Outcomes = list[Future[dict[str, float]]]


class Net(nn.Module):
    """A network with a buffer that it replaces, which counts the calls of all networks."""

    calls = 0

    def __init__(self, width: int = 8) -> None:
        super().__init__()
        self.layers = nn.Sequential(
            nn.Linear(5, width), nn.BatchNorm1d(width), nn.ReLU(), nn.Linear(width, 3)
        )
        self.register_buffer("seen", torch.zeros(()))

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        Net.calls += 1
        self.seen = self.seen + x.sum()
        logits: torch.Tensor = self.layers(x)
        return logits


class Reads(Net):
    """Reads a value in the middle of its computation, which is impossible for several models at once."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return super().forward(x) * (1.0 if x.sum().item() > 0 else 0.5)


class Drops(Net):
    """Draws random numbers."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return nn.functional.dropout(super().forward(x), 0.5, self.training)


class Model(SimpleTorchXYModel):
    def build_model(self, module: type[Net] = Net, **options: Any) -> Any:
        built = module(**options)
        return built, optim.SGD(built.parameters(), lr=0.1, momentum=0.9), nn.CrossEntropyLoss()


def batches(client: int, last: int = 3) -> Batches:
    """Return the data of a client. The first one has none, and the others have different amounts."""
    generator = torch.Generator().manual_seed(client)
    return [
        (torch.randn(size, 5, generator=generator), torch.randint(0, 3, (size,), generator=generator))
        for size in [4] * 3 * client + [last] * (client > 0)
    ]


@pytest.fixture
def pool() -> Iterator[Any]:
    pool = shared_pool()
    yield pool
    pool.limit, pool.batch = None, 1


def train(pool: Any, models: Sequence[Any], data: Sequence[Any], batch: int) -> Outcomes:
    """Train models in handlers that were queued one after the other, and wait for the end."""
    outcomes: Outcomes = [Future() for _ in models]

    def handler(number: int) -> Callable[[], None]:
        def handle() -> None:
            try:
                outcomes[number].set_result(models[number].train(data[number]))
            except Exception as error:
                outcomes[number].set_exception(error)

        return handle

    pool.limit, pool.batch = 0, batch
    for number in range(len(models)):
        pool.compute(handler(number))
    pool.limit = 1
    for outcome in outcomes:
        outcome.exception(DEADLINE_S)
    return outcomes


def both(
    pool: Any, data: Sequence[Any], cls: type[Any] = Model, **options: Any
) -> tuple[Outcomes, Outcomes, int]:
    """Train models one after the other, and then equal ones together, whose weights must be the same.

    Return the outcomes of both, and the number of calls of the networks that were trained together.
    """
    alone, together = ([cls(seed=number, **options) for number in range(len(data))] for _ in range(2))
    expected = train(pool, alone, data, batch=1)
    before = Net.calls
    outcomes = train(pool, together, data, batch=4)
    calls = Net.calls - before
    for one, other in zip(alone, together, strict=True):
        torch.testing.assert_close(other.state_dict(), one.state_dict(), **TOLERANCE)
    return expected, outcomes, calls


def test_models_trained_together_are_the_same_as_one_after_the_other(pool: Any) -> None:
    data = [batches(client) for client in range(CLIENTS)]
    expected, outcomes, calls = both(pool, data)
    assert outcomes[0].result() == {}
    for one, other in zip(expected, outcomes, strict=True):
        assert other.result() == pytest.approx(one.result(), rel=1e-5)
    assert calls < sum(map(len, data))


def test_last_batches_of_one_sample_are_trained_as_without_batching(
    pool: Any, caplog: pytest.LogCaptureFixture
) -> None:
    data = [batches(client % 3, last=1) for client in range(CLIENTS)]
    expected, outcomes, calls = both(pool, data)
    for one, other in zip(expected, outcomes, strict=True):
        assert other.result() == pytest.approx(one.result(), rel=1e-5)
    assert calls < sum(map(len, data))
    assert caplog.text == ""


def test_models_with_fixed_statistics_are_trained_together(pool: Any) -> None:
    class Fixed(Model):
        def train(self, data: Any, **options: Any) -> dict[str, float]:
            with self.fixed_statistics():
                return super().train(data, **options)

    data = [batches(client) for client in range(1, CLIENTS)]
    _, _, calls = both(pool, data, cls=Fixed)
    assert calls < sum(map(len, data))


def test_an_error_ends_the_training_of_one_client(pool: Any) -> None:
    data = [batches(client) for client in range(1, CLIENTS)]
    data[1][2] = (data[1][2][0], torch.full((4,), 99))  # there is no such class
    expected, outcomes, _ = both(pool, data)
    assert [type(each.exception()) for each in outcomes] == [type(each.exception()) for each in expected]
    assert [each.exception() is None for each in outcomes] == [True, False, True, True, True]


def test_a_cancelled_task_ends_alone(pool: Any) -> None:
    class Cancelled(Model):
        def train(self, data: Any, **options: Any) -> dict[str, float]:
            cancellation = Cancellation(("server", "x"), ("client", "x"), "train", "")

            def until_cancelled() -> Iterator[Any]:
                yield from data[:2]
                cancellation.cancel()
                yield from data[2:]

            with cancellation.here():
                return super().train(until_cancelled(), **options)

    models = [Model(seed=0), Cancelled(seed=0), Model(seed=0)]
    reference = Model(seed=0)
    reference.train(batches(1)[:2])
    first, second, third = train(pool, models, [batches(1)] * 3, batch=3)
    assert isinstance(second.exception(), rml.TaskCancelledError)
    assert first.result() == third.result()
    torch.testing.assert_close(models[1].state_dict(), reference.state_dict(), **TOLERANCE)


def test_models_of_different_structure_are_trained_apart(pool: Any) -> None:
    models = [Model(seed=0, width=4 + number % 2) for number in range(4)]
    outcomes = train(pool, models, [batches(1)] * 4, batch=4)
    losses = [each.result()["loss"] for each in outcomes]
    assert losses == pytest.approx([losses[0], losses[1]] * 2)
    assert losses[0] != pytest.approx(losses[1])


def test_models_that_need_their_own_computation_are_trained_alone_and_the_log_says_so_once(
    pool: Any, caplog: pytest.LogCaptureFixture
) -> None:
    both(pool, [batches(client) for client in range(1, CLIENTS)], module=Reads)
    [record] = [record for record in caplog.records if record.name == "roleml.simulation"]
    assert record.levelno == logging.WARNING
    assert record.getMessage().startswith("models with a Reads are trained one after the other: ")


def test_large_models_are_trained_alone_and_the_log_says_so(
    pool: Any, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    logged_warnings.clear()
    monkeypatch.setattr(batching, "MOST_PARAMETERS", 90)  # the network has 91
    data = [batches(client) for client in range(1, CLIENTS)]
    assert both(pool, data)[2] == sum(map(len, data))
    [record] = [record for record in caplog.records if record.name == "roleml.simulation"]
    assert "for their size, that is faster" in record.getMessage()


def test_models_that_draw_random_numbers_are_trained_alone(
    pool: Any, caplog: pytest.LogCaptureFixture
) -> None:
    outcomes = train(pool, [Model(module=Drops) for _ in range(3)], [batches(1)] * 3, batch=3)
    assert all(each.result() for each in outcomes)
    assert "models with a Drops are trained one after the other" in caplog.text


def test_models_with_equal_shapes_keep_their_own_layers(pool: Any) -> None:
    models = [Model(seed=0) for _ in range(4)]
    for model in models[::2]:
        model.module.layers[2] = nn.Tanh()
    losses = [each.result()["loss"] for each in train(pool, models, [batches(1)] * 4, batch=4)]
    assert losses == pytest.approx([losses[0], losses[1]] * 2)
    assert losses[0] != pytest.approx(losses[1])
