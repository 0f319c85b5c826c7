"""Batches of all sizes, and labels of all kinds."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn, optim

from roleml.library.models.torch.batches import MeanLoss
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.step_options import StepOptions
from roleml.library.models.torch.train import default_xy_train


class Model(SimpleTorchXYModel):
    def build_model(self, module: Callable[[], nn.Module], criterion: nn.Module, lr: float = 0.1) -> Any:
        built = module()
        return built, optim.SGD(built.parameters(), lr=lr), criterion


def normalised(norm: Callable[[int], nn.Module] = nn.BatchNorm1d) -> nn.Module:
    return nn.Sequential(nn.Linear(3, 4), norm(4), nn.ReLU(), nn.Linear(4, 2))


def images() -> nn.Module:
    """Return a network for images of 3x3, with a single value per channel after the second layer."""
    return nn.Sequential(
        nn.Conv2d(1, 4, 2),
        nn.BatchNorm2d(4),
        nn.Conv2d(4, 4, 2),
        nn.BatchNorm2d(4),
        nn.Flatten(),
        nn.Linear(4, 2),
    )


def static(size: int) -> nn.Module:
    return nn.BatchNorm1d(size, track_running_stats=False)


def batches(*sizes: int, shape: tuple[int, ...] = (3,)) -> list[tuple[torch.Tensor, torch.Tensor]]:
    generator = torch.Generator().manual_seed(1)
    return [(torch.randn(size, *shape, generator=generator), torch.arange(size) % 2) for size in sizes]


NETWORKS: list[tuple[Callable[[], nn.Module], tuple[int, ...]]] = [
    (normalised, (3,)),
    (lambda: normalised(static), (3,)),
    (images, (1, 3, 3)),
]


@pytest.mark.parametrize(("module", "shape"), NETWORKS, ids=["1d", "static", "2d"])
def test_a_last_batch_of_one_sample_is_trained_with_the_batch_before_it(
    module: Callable[[], nn.Module], shape: tuple[int, ...]
) -> None:
    model, reference = (Model(module=module, criterion=nn.CrossEntropyLoss(), seed=1) for _ in range(2))
    first, last = batches(4, 1, shape=shape)
    both = torch.cat((first[0], last[0])), torch.cat((first[1], last[1]))
    losses = reference.train([first])["loss"], reference.train([both])["loss"]
    assert model.train([first, last])["loss"] == pytest.approx((4 * losses[0] + 5 * losses[1]) / 9)
    for name, parameter in reference.module.named_parameters():
        torch.testing.assert_close(dict(model.module.named_parameters())[name], parameter)


@pytest.mark.parametrize(("module", "shape"), NETWORKS, ids=["1d", "static", "2d"])
@pytest.mark.parametrize("sizes", [(1,), (1, 1, 1)])
def test_a_client_with_single_samples_can_train(
    module: Callable[[], nn.Module], shape: tuple[int, ...], sizes: tuple[int, ...]
) -> None:
    model = Model(module=module, criterion=nn.CrossEntropyLoss(), seed=1)
    data = batches(*sizes, shape=shape)
    losses = [model.train(data)["loss"] for _ in range(30)]
    assert losses[-1] < losses[0] / 2
    assert all(torch.isfinite(each).all() for each in model.get_params().values())


def test_a_single_sample_is_normalised_with_the_running_statistics() -> None:
    model = Model(module=normalised, criterion=nn.CrossEntropyLoss(), seed=1)
    model.train(batches(8))
    ((x, y),) = batches(1)
    before = model.module[1].running_var.clone()
    model.module.eval()
    model.optimizer.zero_grad()
    expected = nn.functional.cross_entropy(model.module(x), y)
    expected.backward()
    gradient = model.module[0].weight.grad.flatten()
    metrics, gradients = model.compute_gradients((x, y))
    assert metrics["loss"] == pytest.approx(expected.item())
    torch.testing.assert_close(gradients[0], gradient)
    assert torch.equal(model.module[1].running_var, before)


def test_single_samples_are_batches_for_networks_that_can_normalise_them() -> None:
    for module, shape in ((lambda: nn.Linear(3, 2), (3,)), (lambda: images()[:2].append(Means()), (1, 3, 3))):
        model, reference = (Model(module=module, criterion=nn.CrossEntropyLoss(), seed=1) for _ in range(2))
        data = batches(4, 1, shape=shape)
        model.train(data)
        reference.module.train()
        for x, y in data:
            reference.optimizer.zero_grad()
            reference.criterion(reference.module(x), y).backward()
            reference.optimizer.step()
        for name, value in reference.get_params().items():
            torch.testing.assert_close(model.get_params()[name], value)


class Means(nn.Module):
    def forward(self, x: torch.Tensor) -> torch.Tensor:
        return x.mean(dim=(2, 3))[:, :2]


def test_empty_batches_are_left_out() -> None:
    model, reference = (Model(module=normalised, criterion=nn.CrossEntropyLoss(), seed=1) for _ in range(2))
    data = batches(0, 4, 0, 4)
    assert model.train(data) == reference.train([data[1], data[3]])
    assert model.test(data) == model.test([data[1], data[3]])
    assert model.train(data[:1]) == model.test(data[:1]) == {}


@pytest.mark.parametrize(
    "criterion",
    [
        nn.CrossEntropyLoss(),
        nn.CrossEntropyLoss(reduction="sum"),
        nn.CrossEntropyLoss(weight=torch.tensor([1.0, 5.0])),
        nn.CrossEntropyLoss(ignore_index=0),
    ],
    ids=["mean", "sum", "weighted", "ignoring"],
)
def test_each_sample_counts_the_same_in_the_loss(criterion: nn.Module) -> None:
    model = Model(module=lambda: nn.Linear(3, 2), criterion=criterion, lr=0.0, seed=1)
    ((x, y),) = batches(9)
    mean = nn.functional.cross_entropy(
        model.module(x), y, weight=criterion.weight, ignore_index=criterion.ignore_index
    ).item()
    parts = [(x[:7], y[:7]), (x[7:8], y[7:8]), (x[8:], y[8:])]
    assert model.train(parts)["loss"] == pytest.approx(mean)
    assert model.test(parts)["loss"] == pytest.approx(mean)


PRICES = np.array([0.5, -1.0, 2.0, 0.25])


@pytest.mark.parametrize("y", [PRICES, PRICES.astype(np.float32), PRICES[:, None], PRICES * 4 // 1], ids=str)
@pytest.mark.parametrize("columns", [0, 1])
def test_a_regression_compares_each_output_with_its_own_label(y: Any, columns: int) -> None:
    layers = nn.Linear(3, 1) if columns else nn.Sequential(nn.Linear(3, 1), nn.Flatten(0))
    model = Model(module=lambda: layers, criterion=nn.MSELoss(), lr=0.0)
    x = np.random.default_rng(0).normal(size=(4, 3))  # float64, as in a table
    expected = np.mean(
        (model.module(torch.tensor(x, dtype=torch.float32)).detach().numpy().ravel() - y.ravel()) ** 2
    )
    for data in ([(x, y)], [(x, y.astype(int) if (y % 1 == 0).all() else y)]):
        assert model.train(data) == model.test(data) == {"loss": pytest.approx(expected)}
        assert model.compute_gradients(data[0])[0] == {"loss": pytest.approx(expected)}


def test_a_regression_learns() -> None:
    x = np.random.default_rng(0).normal(size=(60, 3))
    model = Model(module=lambda: nn.Linear(3, 1), criterion=nn.MSELoss(), seed=1)
    for _ in range(50):
        model.train([(x, x @ [1.0, -2.0, 0.5])])
    assert model.test([(x, x @ [1.0, -2.0, 0.5])])["loss"] < 0.01


@pytest.mark.parametrize("labels", [torch.ones(4, 3), torch.ones(2)])
def test_labels_that_do_not_belong_to_the_outputs_are_refused(labels: torch.Tensor) -> None:
    model = Model(module=lambda: nn.Linear(3, 1), criterion=nn.L1Loss())
    for use in (model.train, model.test):
        with pytest.raises(
            ValueError, match=r"L1Loss compares each output .* shape \(4, 1\), and the labels"
        ):
            use([(torch.ones(4, 3), labels)])


ONE_HOT = np.eye(2)[[0, 1, 1, 0]]


@pytest.mark.parametrize("kind", [np.int64, np.int32, np.uint8, bool, np.float64])
@pytest.mark.parametrize("shape", [(4,), (4, 1)])
def test_the_numbers_of_classes_may_have_any_type(kind: type, shape: tuple[int, ...]) -> None:
    model = Model(module=lambda: nn.Linear(3, 2), criterion=nn.CrossEntropyLoss(), lr=0.0, seed=1)
    x = torch.randn(4, 3, generator=torch.Generator().manual_seed(1))
    expected = model.test([(x, torch.tensor([0, 1, 1, 0]))])
    y = np.array([0, 1, 1, 0], dtype=kind).reshape(shape)
    assert model.test([(x, y)]) == expected
    assert model.test([(x, ONE_HOT)]) == pytest.approx(expected)  # torch adds these in another order
    assert model.train([(x, y)]) == {"loss": expected["loss"]}
    assert 0 < expected["accuracy"] < 1


def test_prices_are_not_classes() -> None:
    model = Model(module=lambda: nn.Linear(3, 2), criterion=nn.CrossEntropyLoss())
    with pytest.raises(
        ValueError, match=r"needs the numbers of classes as labels, and there is the label 0\.5;"
    ):
        model.train([(torch.ones(4, 3), PRICES)])


@pytest.mark.parametrize(
    ("criterion", "last"), [(nn.BCEWithLogitsLoss(), nn.Identity()), (nn.BCELoss(), nn.Sigmoid())]
)
def test_one_output_can_tell_two_classes_apart(criterion: nn.Module, last: nn.Module) -> None:
    x = np.random.default_rng(0).normal(size=(50, 3))
    y = (x[:, 0] > 0.3).astype(int)
    model = Model(module=lambda: nn.Sequential(nn.Linear(3, 1), last), criterion=criterion, lr=3.0, seed=1)
    before = model.test([(x, y)])["accuracy"]
    for _ in range(100):
        model.train([(x, y)])
    assert before < 0.9 < model.test([(x, y)])["accuracy"]


def test_several_labels_of_a_sample_have_no_accuracy() -> None:
    model = Model(module=lambda: nn.Linear(3, 2), criterion=nn.BCEWithLogitsLoss())
    data = [(torch.ones(2, 3), torch.eye(2, dtype=torch.int64))]
    assert list(model.test(data)) == ["loss"]
    assert model.train(data)["loss"] > 0


def test_the_accuracy_is_that_of_all_classified_points() -> None:
    model = Model(module=lambda: nn.Conv1d(1, 2, 1), criterion=nn.CrossEntropyLoss(ignore_index=-1))
    with torch.no_grad():
        model.module.weight[:, 0, 0] = torch.tensor([0.0, 1.0])
        model.module.bias.zero_()
    x = torch.tensor([[[1.0, 1.0, -1.0]], [[1.0, -1.0, -1.0]]])  # classes 1 1 0 and 1 0 0
    y = torch.tensor([[1, 0, 0], [1, -1, -1]])
    assert model.test([(x, y)])["accuracy"] == 3 / 4


def test_a_loss_of_ones_own_gets_the_labels_as_they_are() -> None:
    class Squeezed(nn.Module):
        def forward(self, outputs: torch.Tensor, y: torch.Tensor) -> torch.Tensor:
            assert y.shape == (4,)
            assert y.dtype == torch.int64
            return ((outputs.squeeze(1) - y) ** 2).mean()

    model = Model(module=lambda: nn.Linear(3, 1), criterion=Squeezed())
    data = [(torch.ones(4, 3), torch.arange(4))]
    assert model.train(data).keys() == model.test(data).keys() == {"loss"}


@pytest.mark.parametrize("options", [StepOptions(), StepOptions(accumulate=2, max_grad_norm=1)])
def test_no_step_reads_from_the_device(options: StepOptions) -> None:
    module = nn.Linear(3, 2, device="meta")  # any read from this device fails
    criterion = nn.CrossEntropyLoss(torch.ones(2, device="meta"))
    data = iter([(torch.ones(4, 3), torch.tensor([0, 1, 1, -100]))] * 20)
    with pytest.raises(NotImplementedError, match="meta tensor"):
        default_xy_train(module, torch.optim.SGD(module.parameters()), criterion, data, "meta", options)
    assert next(data, None) is None


@pytest.mark.parametrize("weight", [None, torch.tensor([1.0, 3.0])])
def test_losses_that_are_read_later_have_the_mean_of_all_samples(weight: torch.Tensor | None) -> None:
    class Elsewhere(torch.Tensor):
        is_cpu = False

    criterion = nn.CrossEntropyLoss(weight)
    outputs = torch.arange(12.0).sin().reshape(6, 2)
    labels = torch.tensor([0, 1, -100, 1, 1, -100])
    mean = MeanLoss(criterion)
    for part, y in zip(outputs.split([3, 2, 1]), labels.split([3, 2, 1]), strict=True):
        mean.add(criterion(part, y).as_subclass(Elsewhere), y.as_subclass(Elsewhere))
    assert mean.metrics() == pytest.approx({"loss": criterion(outputs, labels).item()})
