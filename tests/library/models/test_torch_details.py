"""Losses, modes, memory and functions of one's own in torch models, compared with calculations by hand."""

from __future__ import annotations

import contextlib
import inspect
import math
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest
import torch
from torch import nn, optim

import roleml.essentials as rml
from roleml.core.logs import logged_warnings
from roleml.library.models.entries import restore_integer_type
from roleml.library.models.parameters import validate_update
from roleml.library.models.torch.batches import MeanLoss, as_batch, clear_gradients, count_correct, loss_of
from roleml.library.models.torch.classification import SimpleTorchXYModel
from roleml.library.models.torch.entry_kinds import module_kinds, origins
from roleml.library.models.torch.loss_terms import add_gradients, backward, expecting_term
from roleml.library.models.torch.normalisation import fixed_buffers
from roleml.library.models.torch.wrapped import ModuleModel, Rescaled, TensorBatches
from roleml.library.models.zoo.lenet_5 import LeNet5Model, ScaledTanh
from roleml.messaging.cancellation import Cancellation

X, THREE = torch.ones(1, 1), math.log(3)
DATA = [(X, torch.zeros(1))]


@pytest.fixture(autouse=True)
def _own_chance_and_warnings() -> Iterator[None]:
    logged_warnings.clear()
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(0)
        yield
    logged_warnings.clear()


def linear(*weights: float) -> nn.Linear:
    """Return a layer whose outputs for `X` are its weights."""
    layer = nn.Linear(1, len(weights), bias=False)
    layer.weight.data = torch.tensor(weights, dtype=torch.float32)[:, None]
    return layer


class Model(SimpleTorchXYModel):
    def build_model(self, module: nn.Module, loss: Any = None, momentum: float = 0.0) -> Any:
        return module, optim.SGD(module.parameters(), lr=0.25, momentum=momentum), loss or nn.MSELoss()


# losses


@pytest.mark.parametrize(
    ("loss", "outputs", "scores"),
    [
        (nn.CrossEntropyLoss(), [0, THREE], [0.25, 0.75]),
        (nn.BCEWithLogitsLoss(), [0, THREE], [0.5, 0.75]),
        (nn.PoissonNLLLoss(), [0, THREE], [1, 3]),
        (nn.PoissonNLLLoss(log_input=False), [1, 2], [1, 2]),
        (nn.MSELoss(), [1, 2], [1, 2]),
        (nn.Identity(), [2], [2]),
    ],
    ids=range(6),
)
def test_the_loss_tells_what_the_outputs_mean(loss: nn.Module, outputs: Any, scores: Any) -> None:
    model = Model(module=nn.Sequential(linear(*outputs), nn.Dropout(1.0)), loss=loss)
    assert model.scores(X)[0].tolist() == pytest.approx(scores)


@pytest.mark.parametrize(
    ("loss", "outputs", "labels", "counts"),
    [
        (nn.BCELoss(), [[0.5], [0.6], [0.4]], [0, 1, 1], (2, 3)),
        (nn.BCEWithLogitsLoss(), [[0.0], [0.1], [-1]], [0, 1, 0.5], (3, 3)),
        (nn.CrossEntropyLoss(), [[0.0, 1], [1, 0]], [[0.2, 0.8], [0.4, 0.6]], (1, 2)),
        (nn.NLLLoss(ignore_index=0), [[0.0, 1], [1, 0]], [1, 0], (1, 1)),
        (nn.Identity(), [[0.0, 1], [1, 0]], [1, -100], (1, 1)),
        (nn.Identity(), [[0.0, 1], [1, 0]], [1.0, 0], (0, 0)),
        (nn.Identity(), [[0.0, 1], [1, 0]], [[0, 1], [1, 0]], (0, 0)),
        (nn.Identity(), [0.0, 1], [0, 1], (0, 0)),
        (nn.Identity(), None, [0, 1], (0, 0)),
    ],
    ids=range(9),
)
def test_only_labels_that_are_classes_count_in_the_accuracy(
    loss: Any, outputs: Any, labels: Any, counts: Any
) -> None:
    assert count_correct(loss, outputs and torch.tensor(outputs), torch.tensor(labels)) == counts


@pytest.mark.parametrize(
    ("loss", "first", "second", "mean"),
    [
        (nn.CrossEntropyLoss(ignore_index=9), [[0, 0], [0, 9]], [[0, 9], [9, 9]], (3 * 1 + 5) / 4),
        (nn.CrossEntropyLoss(ignore_index=9), [0, 0, 9], [9], 1),
        (nn.CrossEntropyLoss(torch.tensor([1.0, 4]), ignore_index=9), [0, 9], [1], (1 + 4 * 5) / 5),
        (nn.CrossEntropyLoss(), [[0.5, 0.5]] * 3, [[1.0, 0]], 2),
        (nn.L1Loss(reduction="sum"), [1, 2], [3], 2),
    ],
    ids=["points", "ignored", "weighted", "probabilities", "sum"],
)
def test_a_batch_counts_as_much_as_its_labels(loss: Any, first: Any, second: Any, mean: float) -> None:
    total = MeanLoss(loss)
    total.add(1, torch.tensor(first))
    total.add(math.nan if second == [9] else 5, torch.tensor(second))
    assert total.metrics() == {"loss": pytest.approx(mean)}


@pytest.mark.parametrize("kind", [torch.float16, torch.float32, torch.float64])
def test_numbers_of_64_bits_get_the_type_of_the_model(kind: torch.dtype) -> None:
    x, y = as_batch(linear(1).to(kind), nn.MSELoss(), np.ones((1, 1)), np.ones(1, np.int32), "cpu")
    assert (x.dtype, y.dtype) == (kind, torch.int32)


@pytest.mark.parametrize(
    ("size", "loss", "stops"),
    [
        (3, lambda outputs, y: (outputs - y).mean(), True),
        (3, lambda outputs, y: (y - outputs).mean(), True),
        (1, lambda outputs, y: (outputs - y).mean(), False),
        (3, lambda outputs, y: (outputs - y.reshape_as(outputs)).mean(), False),
        (3, lambda outputs, y: (outputs.expand(3, 3) * 2).mean(), False),
        (3, lambda outputs, y: ((outputs - outputs.flatten()) * (y[:, None] > y)).mean(), False),
        (3, lambda outputs, y: (outputs - y[None]).mean(), False),
    ],
    ids=range(7),
)
def test_a_loss_that_compares_each_output_with_all_labels_stops(size: int, loss: Any, stops: bool) -> None:
    with pytest.raises(ValueError, match=r"\(n, n\)") if stops else contextlib.nullcontext():
        loss_of(linear(1), loss, torch.ones(size, 1), torch.arange(float(size)))


def test_an_optimiser_may_clear_its_gradients_in_its_own_way() -> None:
    class Halving(optim.SGD):
        def zero_grad(self, set_to_none: bool = True) -> None:
            self.param_groups[0]["params"][0].grad /= 2

    (weight := linear(1).weight).grad = torch.ones(1, 1)
    clear_gradients(Halving([weight]))
    assert weight.grad.item() == 0.5
    clear_gradients(optim.SGD([weight]))
    assert weight.grad is None


@pytest.mark.parametrize(
    ("term", "text"),
    [(1.0, "or 0 for no term, not float"), (None, "not NoneType"), (torch.ones(2), r"the shape \(2,\)"),
     (torch.ones(()), "returned a constant")],
)  # fmt: skip
def test_a_term_of_a_loss_is_a_number_with_gradients_or_zero(term: Any, text: str) -> None:
    add_gradients(0)
    with pytest.raises((TypeError, ValueError), match=text):
        add_gradients(term)


def test_the_graph_of_a_loss_is_kept_only_while_a_term_needs_it() -> None:
    optimizer = optim.SGD([weight := linear(3).weight])
    with expecting_term(optimizer):
        with expecting_term(optimizer):
            pass
        backward(loss := (weight**2).sum(), optimizer)
        add_gradients(loss)
    assert weight.grad.item() == 12
    backward(loss := (weight**2).sum(), optimizer)
    with pytest.raises(RuntimeError, match="pass keep_graph=True"):
        add_gradients(loss)


def test_other_errors_of_a_term_are_not_explained_away() -> None:
    (term := linear(3).weight.exp()).detach().zero_()
    with pytest.raises(RuntimeError, match="modified by an inplace operation"):
        add_gradients(term)


# the template


def test_training_leaves_the_mode_of_a_test_and_forgets_earlier_gradients() -> None:
    model = Model(module=nn.Sequential(linear(2), nn.Dropout(1.0)))
    assert (model.test(DATA), model.train(DATA), model.test(DATA)) == ({"loss": 4}, {"loss": 0}, {"loss": 4})
    assert model.compute_gradients(DATA[0])[0] == {"loss": 0}
    model = Model(module=linear(2))
    assert [model.compute_gradients(DATA[0])[1][0].item() for _ in range(2)] == [4, 4]


@pytest.mark.parametrize(
    "use", [Model.train, Model.test, lambda _, data: list(TensorBatches(data))], ids=range(3)
)
def test_a_cancelled_task_reads_no_further_batch(use: Any) -> None:
    (cancellation := Cancellation(("a", "x"), ("b", "y"), "train", "")).cancel()
    with cancellation.here(), pytest.raises(rml.TaskCancelledError):
        use(Model(module=linear(2)), DATA)


def test_the_weights_of_a_loss_move_to_the_device_of_the_model() -> None:
    model = Model(module=linear(1, 2), loss=nn.CrossEntropyLoss(torch.ones(2)), device="meta")
    assert model.criterion.weight.device.type == "meta"


def test_only_a_misspelt_option_of_the_optimiser_has_a_warning() -> None:
    Model(module=linear(2)).train(DATA, momentun=0.5, colour="red", lr=0.1)
    assert logged_warnings.texts() == ["the optimiser has no option 'momentun'; did you mean 'momentum'?"]


def test_the_signature_has_each_named_option_once() -> None:
    class Own(Model):
        def build_model(self, width: int, *rest: Any, seed: int = 0, **more: Any) -> Any: ...

    assert list(inspect.signature(Own).parameters)[-4:] == ["seed", "skip_frozen", "width", "more"]


def test_parameters_in_place_are_those_of_the_module_unless_a_model_renames_them() -> None:
    class Renaming(Model):
        def get_params(self) -> Any:
            return {f"net/{name}": value for name, value in super().get_params().items()}

    assert Model(module=(layer := linear(2))).params_in_place()["weight"] is layer.weight
    assert list(Renaming(module=layer).params_in_place()) == ["net/weight"]
    assert Renaming(module=layer).param_kinds() == {"net/weight": "trained"}


def test_freeing_a_model_includes_its_gradients_and_its_momentum() -> None:
    model = Model(module=(layer := linear(2)), momentum=0.5)
    assert model.nbytes() == 8
    model.train(DATA)
    assert model.nbytes() == 12
    values, fill = model.free()
    assert ([each.item() for each in values], model.nbytes(), layer.weight.grad.numel()) == ([1, 4, 4], 0, 0)
    fill(values)
    model.drop_gradients()
    assert (layer.weight.item(), layer.weight.grad) == (1, None)


def test_a_checkpoint_of_an_idle_model_waits_for_the_dropped_parameters() -> None:
    model, resumed = (Model(module=nn.Sequential(linear(first), linear(first + 1))) for first in (2, 5))
    model.train(DATA, lr=0.0)
    for _ in range(2):  # the second time, the weights have no size any more
        values, fill = model.free(replaced=["0.weight", "unknown"])
        assert [each.item() for each in values] == [3, 24]  # the other weight, and its gradient
        fill(values)
    values, fill = resumed.free(replaced=["1.weight"])
    fill(values)
    resumed.load_state_dict(model.state_dict())
    for each in (model, resumed):
        with pytest.raises(RuntimeError, match="were dropped"):
            each.test(DATA)
        each.update_params({"0.weight": torch.full((1, 1), 7.0)})
        assert each.scores(X).item() == 21


def test_layers_get_their_mode_back_after_fixed_statistics() -> None:
    net = nn.Sequential(nn.BatchNorm1d(1), nn.BatchNorm1d(1).eval(), nn.BatchNorm1d(1))
    with fixed_buffers(net, [net[0].running_mean, net[1].running_mean]):
        assert [layer.training for layer in net] == [False, False, True]
    assert [layer.training for layer in net] == [True, False, True]


def test_a_single_sample_of_another_size_is_not_joined_with_the_batch_before() -> None:
    net = nn.Sequential(nn.AdaptiveAvgPool1d(1), nn.BatchNorm1d(1, eps=0.0001), nn.Flatten())
    before = (torch.ones(2, 1, 3), torch.ones(2))
    loss, labels = loss_of(net, nn.MSELoss(), torch.full((1, 1, 4), 3.0), torch.zeros(1), before)
    assert (loss.item(), len(labels)) == (pytest.approx(9 / 1.0001), 1)


def test_equal_extra_states_are_not_tied_weights() -> None:
    class Versioned(nn.Module):
        def get_extra_state(self) -> int:
            return 1

    assert set(module_kinds(nn.Sequential(Versioned(), Versioned())).values()) == {"other"}


def test_the_name_of_its_owner_decides_between_entries_with_one_name() -> None:
    model = SimpleNamespace(body=linear(1).requires_grad_(False), head=linear(1))
    found = origins(model, {"body.weight": X, "head.weight": X, "weight": X, "scale": X})
    assert {name: each.owner for name, each in found.items()} == {
        "body.weight": "body",
        "head.weight": "head",
        "weight": "head",
    }
    assert origins(model, {"w": X})["w"].owner == "head"
    assert origins(model, {"w": torch.ones(2)}) == {}


def test_tensors_and_arrays_are_not_mixed_up() -> None:
    with pytest.raises(ValueError, match="is a ndarray, not a Tensor"):
        validate_update(X.numpy(), X)
    assert (
        restore_integer_type(torch.tensor([2.0, 3]), torch.zeros(2, dtype=torch.int16)).dtype == torch.int16
    )


def test_lenet_has_the_activation_and_the_first_weights_of_the_paper() -> None:
    assert ScaledTanh()(torch.tensor([-1.0, 1])).tolist() == pytest.approx([-1, 1], abs=1e-4)
    layer = LeNet5Model().module[7]
    assert (layer.weight.std().item(), layer.bias.any()) == (pytest.approx(400**-0.5, rel=0.03), False)


# plain modules


def wrapped(module: Any = None, **options: Any) -> ModuleModel:
    return ModuleModel(**{"module": module or linear(2), "shape": [1], "task": "regression", **options})


def test_outputs_within_an_object_are_its_logits() -> None:
    class Boxing(nn.Sequential):
        def forward(self, x: torch.Tensor) -> Any:
            return SimpleNamespace(logits=super().forward(x))

    model = wrapped(Boxing(linear(2)))
    assert (model.test(DATA), model.unwrapped()(X).logits.item()) == ({"loss": 4}, 2)


@pytest.mark.parametrize(
    ("result", "metrics"),
    [(None, {}), (3, {"loss": 3}), ({"mae": nn.Parameter(torch.tensor(2.0)), "note": "x"}, {"mae": 2})],
)
def test_a_loop_of_ones_own_gets_the_optimiser_and_keeps_its_gradients(result: Any, metrics: Any) -> None:
    def fit(module: nn.Module, batches: Any, optimizer: Any) -> Any:
        assert module.training
        for x, _ in batches:
            module(x).sum().backward()
            optimizer.step()
        return result

    model = wrapped(fit=fit)
    assert model.train([(X.numpy(), np.ones(1))], lr=0.5) == metrics
    model.drop_gradients()
    assert (model.module.weight.item(), model.module.weight.grad.item()) == (1.5, 1)


def test_the_loop_of_the_library_needs_no_old_gradients() -> None:
    (model := wrapped()).train(DATA)
    model.drop_gradients()
    assert model.module.weight.grad is None


def test_a_test_of_ones_own_is_called_only_with_batches() -> None:
    model = wrapped(evaluate=lambda module, batches: {"batches": len(batches), "training": module.training})
    model.train(DATA)
    assert (model.test(DATA * 2), model.test([])) == ({"batches": 2, "training": 0}, {})


def test_texts_stay_texts_in_batches_of_tensors() -> None:
    batches = TensorBatches(given := [(np.array(["a"]), np.array([1]))])
    [(texts, labels)] = batches
    assert (texts, type(labels), batches.dataset is given) == (["a"], torch.Tensor, True)


@pytest.mark.parametrize(
    ("module", "options", "scores"),
    [
        (lambda: linear(THREE), {"loss": nn.PoissonNLLLoss}, [3]),
        (lambda: linear(2).double(), {}, [2]),
        (lambda: nn.Sequential(linear(THREE), nn.Sigmoid(), nn.Flatten(0)), {"task": "multilabel"}, [0.75]),
        (lambda: nn.Sequential(linear(THREE), nn.Sigmoid()), {"task": "multilabel", "loss": "mse"}, [0.75]),
        (lambda: Rescaled(linear(2), [5.0], [3.0]), {"scale": [[5.0], [3.0]]}, [11]),
        (lambda: nn.Sequential(linear(2), nn.Unflatten(1, (1, 1))), {"scale": [[5.0], [3.0]]}, [2]),
    ],
    ids=["poisson", "64 bits", "flattened", "sigmoid", "rescaled", "images"],
)
def test_no_conversion_of_outputs_is_missing_or_made_twice(module: Any, options: Any, scores: Any) -> None:
    assert wrapped(module(), **options).scores(X).flatten().tolist() == pytest.approx(scores)


@pytest.mark.parametrize(
    ("last", "shape", "loss"),
    [(nn.Softmax(1), (1,), -math.log(0.75)), (nn.Unflatten(1, (2, 1)), (1, 1), -math.log(0.75))],
    ids=["probabilities", "pixels"],
)
def test_the_loss_of_classes_is_their_cross_entropy(last: nn.Module, shape: Any, loss: float) -> None:
    model = wrapped(nn.Sequential(linear(0, THREE), last), task="classification", outputs=2)
    assert model.test([(X, torch.ones(shape, dtype=torch.int64))]) == {
        "accuracy": 1,
        "loss": pytest.approx(loss),
    }


def test_each_pixel_may_have_a_class() -> None:
    assert wrapped(nn.Conv1d(1, 2, 1), shape=[1, 5], task="classification", outputs=2).scores(
        torch.ones(1, 1, 5)
    ).sum().item() == pytest.approx(5)
    with pytest.raises(ValueError, match="has 10 outputs, and the data have 2 values"):
        wrapped(nn.Conv1d(1, 2, 1), shape=[1, 5], outputs=2)
    with pytest.raises(ValueError, match="has 2 outputs, and the data have 3 classes"):
        wrapped(nn.Conv1d(1, 2, 1), shape=[1, 5], task="classification", outputs=3)


def test_an_optimiser_may_be_named_by_its_path_and_a_loop_of_ones_own_implies_no_rate() -> None:
    optimizer = wrapped(optimizer="torch.optim.Adagrad", optimizer_args={"lr": 1, "eps": 2}, lr=3).optimizer
    assert (type(optimizer), optimizer.defaults["lr"], optimizer.defaults["eps"]) == (optim.Adagrad, 3, 2)
    assert ModuleModel.implied_arguments({"optimizer": "sgd"}) == {"lr": 0.05}
    assert ModuleModel.implied_arguments({"optimizer": "sgd", "fit": "my.fit"}) == {}
