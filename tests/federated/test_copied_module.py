"""A module that the user has built trains as in a plain loop, although each client gets a copy of it."""

from __future__ import annotations

import pickle
import threading
from collections.abc import Callable
from functools import partial
from types import MethodType, SimpleNamespace
from typing import Any

import pytest
import torch
from torch import nn
from torch.nn.utils import parametrizations, prune

from roleml import federated
from roleml.library.models.torch import sharing
from roleml.library.models.torch.copies import copy_module
from roleml.library.models.torch.wrapped import ModuleModel
from roleml.shared.named import as_named

pytestmark = pytest.mark.filterwarnings("ignore:.*weight_norm.* is deprecated:FutureWarning")

X = torch.randn(48, 4, generator=torch.Generator().manual_seed(1))
Y = X.argmax(1)
LR = 0.3


class Net(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.body = nn.Linear(4, 4)
        self.head = nn.Linear(4, 4)
        self.features: Any = None

    def forward(self, x: torch.Tensor) -> Any:
        return self.head((self.features or self.body)(x).tanh())

    def doubled(self, x: torch.Tensor) -> Any:
        return 2 * self.body(x)


def with_lambda(net: Net) -> None:
    net.features = lambda x: net.body(x).relu()


def with_nested_closures(net: Net) -> None:
    layers = {"first": net.body}

    def apply(x: Any, times: int) -> Any:
        return apply(layers["first"](x), times - 1) if times else x

    net.features = lambda x: apply(x, 2)


def with_default_argument(net: Net) -> None:
    net.features = lambda x, weight=net.body.weight, *, bias=net.body.bias: x @ weight + bias


def with_bound_method(net: Net) -> None:
    net.features = net.doubled


def with_partial(net: Net) -> None:
    net.features = partial(lambda scale, x: scale * net.body(x), 3)


def with_helper_object(net: Net) -> None:
    helper = SimpleNamespace(steps=({"first": [lambda x: net.body(x)]},))
    vars(net)["helper"] = helper
    net.features = lambda x: helper.steps[0]["first"][0](x)


def with_method_of_a_closure(net: Net) -> None:
    net.features = MethodType(lambda self, x: self.body(net.body(x)), net)


def with_forward_hooks(net: Net) -> None:
    seen: list[Any] = []
    vars(net)["seen"] = seen
    net.body.register_forward_hook(lambda _, __, outputs: seen.append(outputs))
    net.register_forward_hook(lambda module, _, outputs: outputs + module.seen.pop() @ net.head.weight)


def with_hook_on_body(net: Net) -> None:
    net.body.register_forward_hook(lambda _, __, outputs: net.head(outputs))


def with_gradient_hooks(net: Net) -> None:
    net.body.weight.register_hook(lambda gradient: gradient.tril() + 0.1 * net.body.weight.detach())
    net.head.weight.register_post_accumulate_grad_hook(halve_gradient)


def halve_gradient(weight: Any) -> None:
    weight.grad.mul_(0.5)


def with_same_parameter(net: Net) -> None:
    net.head.weight = net.body.weight


def with_transposed_parameter(net: Net) -> None:
    net.head.weight = nn.Parameter(net.body.weight.t())


def with_transposed_attribute(net: Net) -> None:
    del net.head.weight
    net.head.weight = net.body.weight.t()


def with_weight_norm(net: Net) -> None:
    nn.utils.weight_norm(net.body)


def with_spectral_norm(net: Net) -> None:
    nn.utils.spectral_norm(net.body)


def with_pruning(net: Net) -> None:
    prune.l1_unstructured(net.body, "weight", 0.5)


def with_parametrization(net: Net) -> None:
    parametrizations.weight_norm(net.body)


Change = Callable[[Net], None]
PICKLABLE: list[Change] = [
    with_lambda,
    with_nested_closures,
    with_default_argument,
    with_bound_method,
    with_partial,
    with_helper_object,
    with_forward_hooks,
    with_gradient_hooks,
    with_same_parameter,
    with_transposed_parameter,
    with_transposed_attribute,
    with_weight_norm,
    with_spectral_norm,
    with_pruning,
]


def build(*changes: Change) -> Net:
    torch.manual_seed(0)
    net = Net()
    for change in changes:
        change(net)
    return net


def plain_loop(net: nn.Module, x: torch.Tensor = X, y: torch.Tensor = Y) -> dict[str, Any]:
    optimizer = torch.optim.SGD(net.parameters(), LR)
    for _ in range(3):
        optimizer.zero_grad()
        nn.functional.cross_entropy(net(x), y).backward()
        optimizer.step()
    return net.state_dict()


def train(net: Any, **options: Any) -> Any:
    """Train with one step for each round, so that the mean of the clients is a step with all samples."""
    usual = {"clients": 1, "rounds": 3, "lr": LR, "batch_size": len(X), "validation": 0, "quiet": True}
    return federated.train(net, (X, Y), test=(X[:8] + 1, Y[:8]), **(usual | options))


@pytest.mark.parametrize("change", [*PICKLABLE, with_parametrization, with_method_of_a_closure])
def test_a_run_gives_the_weights_of_a_plain_loop_and_leaves_the_module_alone(change: Change) -> None:
    net = build(change)
    torch.testing.assert_close(train(net).model.state_dict(), plain_loop(build(change)))
    torch.testing.assert_close(net.state_dict(), build(change).state_dict(), rtol=0, atol=0)
    assert all(weight.grad is None for weight in net.parameters())


@pytest.mark.parametrize("change", PICKLABLE)
def test_a_copy_of_a_pickled_module_trains_like_the_original(change: Change) -> None:
    arrived = pickle.loads(pickle.dumps(as_named(build(change)))).value
    torch.testing.assert_close(plain_loop(copy_module(arrived)), plain_loop(build(change)), rtol=0, atol=0)


def test_a_module_with_its_own_way_of_copying_gets_functions_that_refer_to_the_copy() -> None:
    changes = (with_lambda, with_parametrization, with_hook_on_body)
    torch.testing.assert_close(plain_loop(copy_module(build(*changes))), plain_loop(build(*changes)))


def test_the_virtual_clock_gets_hooks_and_ties() -> None:
    changes = (with_lambda, with_transposed_parameter, with_gradient_hooks)
    run = train(build(*changes), clients=2, clock="virtual")
    torch.testing.assert_close(run.model.state_dict(), plain_loop(build(*changes)))


@pytest.mark.parametrize("change", [with_transposed_parameter, with_transposed_attribute])
def test_an_idle_model_keeps_its_ties(change: Change) -> None:
    model = ModuleModel(module=build(change), shape=[4], outputs=4)
    params = model.get_params()
    values, fill = model.free(replaced=params)
    fill(values)
    model.set_params(params)
    torch.testing.assert_close(plain_loop(model.module.train()), plain_loop(build(change)))


@pytest.mark.parametrize("change", [with_transposed_parameter, with_transposed_attribute])
def test_a_shared_model_keeps_its_ties_when_it_frees_its_weights(
    change: Change, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sharing, "LARGE_BYTES", 1)
    model = ModuleModel(module=build(change), shape=[4], outputs=4)
    params = model.get_params()
    untied = model.module.body.bias.detach()
    sharing.SharedModel(model, params).release_weights()
    assert model.module.body.bias.data_ptr() != untied.data_ptr()
    model.set_params(params)
    torch.testing.assert_close(plain_loop(model.module.train()), plain_loop(build(change)))


def around(body: nn.Module) -> nn.Module:
    torch.manual_seed(0)
    return nn.Sequential(body, nn.Linear(4, 4))


@pytest.mark.parametrize("kind", ["whole", "closure", "argument"])
def test_layers_that_a_function_returns_in_each_call_are_copied(kind: str) -> None:
    body = build()
    whole = around(body)
    options = {"clients": 3, "separate_actors": True}
    if kind == "whole":
        run = train(lambda: whole, **options)
    elif kind == "closure":
        run = train(lambda: around(body), **options)
    else:
        run = train(around, model_args={"body": body}, **options)
    torch.testing.assert_close(run.model.state_dict(), plain_loop(around(build())))
    torch.testing.assert_close(body.state_dict(), build().state_dict(), rtol=0, atol=0)


def test_clients_share_frozen_layers_only_if_these_have_no_buffers() -> None:
    body = build().requires_grad_(False)
    assert train(lambda: around(body)).model[0] is body
    normalisation = nn.BatchNorm1d(4).requires_grad_(False)
    run = train(lambda: around(normalisation))
    assert normalisation.num_batches_tracked == 0
    expected = plain_loop(around(nn.BatchNorm1d(4).requires_grad_(False)))
    torch.testing.assert_close(run.model.state_dict(), expected)


class Scripted(torch.jit.ScriptModule):
    """The layers of `around(nn.Tanh())` in TorchScript."""

    def __init__(self) -> None:
        super().__init__()
        self.layers = around(nn.Tanh())
        self.define("def forward(self, x):\n    return self.layers(x)\n")


def test_torchscript_is_copied() -> None:
    scripted = Scripted()
    trained = train(scripted, clients=2).model.layers
    torch.testing.assert_close(trained.state_dict(), plain_loop(around(nn.Tanh())))
    assert all(weight.grad is None for weight in scripted.parameters())


def test_a_lazy_normalisation_is_copied() -> None:
    run = train(around(nn.LazyBatchNorm1d()))
    torch.testing.assert_close(run.model.state_dict(), plain_loop(around(nn.BatchNorm1d(4))))


def test_a_module_that_a_hook_finds_in_a_global_variable_is_refused() -> None:
    net = build()
    net.register_forward_hook(eval("lambda _, __, outputs: net.body(outputs)", {"net": net}))
    with pytest.raises(ValueError, match=r"still computes with 'body\.weight' of the original.*its class"):
        train(net)


def test_a_gradient_hook_that_reads_a_global_module_is_refused() -> None:
    net = build()
    net.head.bias.register_hook(eval("lambda gradient: gradient + net.body.bias.data", {"net": net}))
    with pytest.raises(ValueError, match=r"still computes with 'body\.bias' of the original"):
        train(net)


def test_a_module_that_cannot_be_copied_is_refused() -> None:
    net = build()
    vars(net)["lock"] = threading.Lock()
    with pytest.raises(ValueError, match=r"cannot be copied.*lock.*pass its class"):
        train(net)


def test_a_module_that_leaves_something_out_of_its_copies_is_refused() -> None:
    class Forgetful(Net):
        def __getstate__(self) -> dict[str, Any]:
            return {**vars(self), "features": None}

    net = Forgetful()
    with_lambda(net)
    with pytest.raises(ValueError, match="a copy does not have the same 'features'"):
        train(net)
