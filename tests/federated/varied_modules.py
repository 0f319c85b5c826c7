"""A varied collection of torch modules, with the reason why a stack cannot train each of the awkward ones."""

from __future__ import annotations

import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import torch
from torch import nn
from torch.nn import functional
from torch.nn.utils import parametrizations, prune
from torch.utils.checkpoint import checkpoint

FEATURES, WIDTH, CLASSES, WORDS = 6, 8, 3, 11


@dataclass(frozen=True)
class Example:
    make: Callable[[], nn.Module]
    #: a pattern for the reason why a stack is not used; None if the module must be stacked
    obstacle: str | None = None
    #: True if the samples are sequences of words, with 0 as padding
    reads_words: bool = False
    #: True if the run gets a finished module, which it has to copy, instead of the function
    is_copied: bool = False
    make_loss: Callable[[], nn.Module] = nn.CrossEntropyLoss
    optimizer: type[torch.optim.Optimizer] = torch.optim.SGD
    optimizer_options: dict[str, Any] = field(default_factory=dict)

    def build(self) -> nn.Module:
        """Return the module, with the same weights each time."""
        with torch.random.fork_rng(devices=[]):
            torch.manual_seed(0)
            return self.make()


def around(*layers: nn.Module) -> nn.Sequential:
    return nn.Sequential(nn.Linear(FEATURES, WIDTH), *layers, nn.Linear(WIDTH, CLASSES))


def perceptron() -> nn.Sequential:
    return around(nn.Tanh())


class Net(nn.Module):
    """Two layers. A subclass changes the features between them."""

    def __init__(self) -> None:
        super().__init__()
        self.body = nn.Linear(FEATURES, WIDTH)
        self.head = nn.Linear(WIDTH, CLASSES)

    def forward(self, x: torch.Tensor) -> Any:
        return self.head(self.between(self.body(x).tanh()))

    def between(self, features: torch.Tensor) -> torch.Tensor:
        return features


# layers


def convolution() -> nn.Module:
    image = nn.Unflatten(1, (1, 2, 3))
    layers = nn.Conv2d(1, 4, 2, padding=1), nn.ReLU(inplace=True), nn.MaxPool2d(2), nn.Flatten()
    return nn.Sequential(image, *layers, nn.Linear(8, CLASSES))


class Attention(Net):
    def __init__(self, dropout: float = 0.0) -> None:
        super().__init__()
        self.block = nn.TransformerEncoderLayer(4, 2, 8, dropout=dropout, batch_first=True)

    def between(self, features: torch.Tensor) -> torch.Tensor:
        return self.block(features.unflatten(1, (2, 4))).flatten(1)


class Checkpointed(Net):
    """A network whose backward pass repeats its dropout."""

    def between(self, features: torch.Tensor) -> Any:
        return checkpoint(functional.dropout, features, 0.5, self.training, use_reentrant=False)


class Recurrent(Net):
    def __init__(self, **options: Any) -> None:
        super().__init__()
        self.memory = nn.LSTM(4, 4, batch_first=True, **options)

    def between(self, features: torch.Tensor) -> torch.Tensor:
        return self.memory(features.unflatten(1, (2, 4)))[0].flatten(1)


class Words(nn.Module):
    def __init__(self, **options: Any) -> None:
        super().__init__()
        self.words = nn.Embedding(WORDS, WIDTH, **options)
        self.head = nn.Linear(WIDTH, CLASSES)

    def forward(self, tokens: torch.Tensor) -> Any:
        return self.head(self.words(tokens).mean(1))


class NativeWords(Words):
    def forward(self, tokens: torch.Tensor) -> Any:
        return self.head(torch.embedding(self.words.weight, tokens, 0).mean(1))


def bag_of_words() -> nn.Module:
    return nn.Sequential(nn.EmbeddingBag(WORDS, WIDTH, padding_idx=0), nn.Linear(WIDTH, CLASSES))


# ties and frozen weights


def tied() -> nn.Module:
    module = around(nn.Linear(WIDTH, WIDTH), nn.Tanh(), nn.Linear(WIDTH, WIDTH))
    module[3].weight = module[1].weight
    return module


class TransposedInForward(Net):
    def between(self, features: torch.Tensor) -> torch.Tensor:
        return self.body(functional.linear(features, self.body.weight.t()))


class TransposedParameter(Net):
    def __init__(self) -> None:
        super().__init__()
        self.back = nn.Linear(WIDTH, FEATURES)
        self.back.weight = nn.Parameter(self.body.weight.t())

    def between(self, features: torch.Tensor) -> torch.Tensor:
        return self.body(self.back(features))


class DetachedView(Net):
    def __init__(self) -> None:
        super().__init__()
        self.first_column = self.body.weight.detach()[:, 0]

    def between(self, features: torch.Tensor) -> torch.Tensor:
        return features + self.first_column


def frozen_body() -> nn.Module:
    module = Net()
    module.body.requires_grad_(False)
    return module


class MovingAverage(Net):
    """A network that keeps a moving average of its first weights in a frozen parameter, and uses it."""

    def __init__(self) -> None:
        super().__init__()
        self.average = nn.Parameter(self.body.weight.detach().clone(), requires_grad=False)

    def between(self, features: torch.Tensor) -> torch.Tensor:
        if self.training:
            with torch.no_grad():
                self.average.mul_(0.5).add_(self.body.weight, alpha=0.5)
        return features + self.average.sum(1)


# reparametrisations


def normalised_weight() -> nn.Module:
    return around(parametrizations.weight_norm(nn.Linear(WIDTH, WIDTH)))


def normalised_weight_by_hook() -> nn.Module:
    return around(nn.utils.weight_norm(nn.Linear(WIDTH, WIDTH)))


def pruned() -> nn.Module:
    return around(prune.l1_unstructured(nn.Linear(WIDTH, WIDTH), "weight", 0.5))


# functions and hooks


class WithLambda(Net):
    def __init__(self) -> None:
        super().__init__()
        self.between = lambda features: 2 * features.sin()


class LambdaOfLayer(Net):
    def __init__(self) -> None:
        super().__init__()
        self.middle = nn.Linear(WIDTH, WIDTH)
        self.between = lambda features: self.middle(features).tanh()


def forward_hook() -> nn.Module:
    module = perceptron()
    module[0].register_forward_hook(lambda layer, inputs, outputs: 2 * outputs)
    return module


def backward_hook() -> nn.Module:
    module = perceptron()
    module[2].register_full_backward_hook(lambda layer, of_inputs, of_outputs: (of_inputs[0] / 10,))
    return module


def parameter_hook() -> nn.Module:
    module = perceptron()
    module[0].weight.register_hook(lambda gradient: gradient / 10)
    return module


class TensorHook(Net):
    def between(self, features: torch.Tensor) -> torch.Tensor:
        if features.requires_grad:
            features.register_hook(lambda gradient: gradient / 10)
        return features


class BranchOnGradient(Net):
    def between(self, features: torch.Tensor) -> torch.Tensor:
        return features / 2 if features.requires_grad else features


class OnlyLooksAtGradient(Net):
    def between(self, features: torch.Tensor) -> torch.Tensor:
        return features + torch.zeros(WIDTH, requires_grad=features.requires_grad)


class Reversal(torch.autograd.Function):
    """The identity, with the opposite gradient."""

    generate_vmap_rule = True

    @staticmethod
    def forward(features: torch.Tensor) -> torch.Tensor:
        return features.clone()

    @staticmethod
    def setup_context(*_: Any) -> None:
        pass

    @staticmethod
    def backward(_: Any, gradient: torch.Tensor) -> torch.Tensor:
        return -gradient


class ReversalWithWrongRule(Reversal):
    generate_vmap_rule = False

    @staticmethod
    def vmap(_: Any, dimensions: Any, features: torch.Tensor) -> Any:
        return features.clone(), dimensions[0]


class ClassicReversal(torch.autograd.Function):
    @staticmethod
    def forward(_: Any, features: torch.Tensor) -> torch.Tensor:
        return features.clone()

    @staticmethod
    def backward(_: Any, gradient: torch.Tensor) -> torch.Tensor:
        return -gradient


class WithFunction(Net):
    def __init__(self, function: type[torch.autograd.Function]) -> None:
        super().__init__()
        self.function = function

    def between(self, features: torch.Tensor) -> Any:
        return self.function.apply(features)


# random numbers and state


class NumpyNoise(Net):
    def between(self, features: torch.Tensor) -> torch.Tensor:
        return features + torch.from_numpy(np.random.normal(size=WIDTH)).float() * self.training


class RarelySkips(Net):
    def between(self, features: torch.Tensor) -> torch.Tensor:
        return features.detach() if self.training and random.random() < 0.1 else features


class WarmUpInAttribute(Net):
    steps = 0

    def between(self, features: torch.Tensor) -> torch.Tensor:
        self.steps += self.training
        return features * (2 if self.steps > 6 else 1)


class WarmUpInBuffer(Net):
    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("steps", torch.zeros(()))

    def between(self, features: torch.Tensor) -> torch.Tensor:
        self.steps += self.training
        return features * torch.where(self.steps > 6, 2.0, 1.0)


class BranchOnData(Net):
    def between(self, features: torch.Tensor) -> torch.Tensor:
        return features / 2 if features.mean() > 0 else features


# losses


class FocalLoss(nn.Module):
    def forward(self, outputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        losses = functional.cross_entropy(outputs, labels, reduction="none")
        return ((1 - torch.exp(-losses)) ** 2 * losses).mean()


class LossWithTemperature(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.register_buffer("temperature", torch.tensor(2.0))

    def forward(self, outputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        return functional.cross_entropy(outputs / self.temperature, labels)


class LossWithHook(nn.Module):
    def forward(self, outputs: torch.Tensor, labels: torch.Tensor) -> torch.Tensor:
        if outputs.requires_grad:
            outputs.register_hook(lambda gradient: gradient.clamp(-0.05, 0.05))
        return functional.cross_entropy(outputs, labels)


EXAMPLES = {
    "linear": Example(lambda: nn.Linear(FEATURES, CLASSES), is_copied=True),
    "momentum": Example(perceptron, optimizer_options={"momentum": 0.9, "weight_decay": 0.01}),
    "adam": Example(Net, optimizer=torch.optim.Adam, optimizer_options={"eps": 1e-3}),
    "rmsprop": Example(Net, "not RMSprop", optimizer=torch.optim.RMSprop, optimizer_options={"eps": 0.1}),
    "batch norm": Example(lambda: around(nn.BatchNorm1d(WIDTH), nn.ReLU()), is_copied=True),
    "layer and group norm": Example(lambda: around(nn.LayerNorm(WIDTH), nn.PReLU(), nn.GroupNorm(2, WIDTH))),
    "convolution": Example(convolution),
    "attention": Example(Attention),
    "lstm": Example(Recurrent, "torch cannot stack"),
    "padding": Example(lambda: Words(padding_idx=0), reads_words=True, is_copied=True),
    "padding at the end": Example(lambda: Words(padding_idx=-1), reads_words=True),
    "padding in torch.embedding": Example(NativeWords, reads_words=True),
    "gradient by frequency": Example(lambda: Words(padding_idx=0, scale_grad_by_freq=True), reads_words=True),
    "max_norm": Example(lambda: Words(max_norm=2.0), reads_words=True),
    "bag of words": Example(bag_of_words, reads_words=True),
    "tied": Example(tied, is_copied=True),
    "transposed in forward": Example(TransposedInForward),
    "transposed parameter": Example(TransposedParameter, "tied through a view", is_copied=True),
    "detached view": Example(DetachedView, "tied through a view"),
    "frozen body": Example(frozen_body, is_copied=True),
    "moving average": Example(MovingAverage),
    "weight_norm": Example(normalised_weight, "has a parametrisation"),
    "weight_norm by hook": Example(normalised_weight_by_hook, "cannot be copied", is_copied=True),
    "prune": Example(pruned, "cannot be copied", is_copied=True),
    "lambda": Example(WithLambda, is_copied=True),
    "lambda of a layer": Example(LambdaOfLayer, "refers to its weights", is_copied=True),
    "forward hook": Example(forward_hook, is_copied=True),
    "backward hook": Example(backward_hook, "backward hook"),
    "parameter hook": Example(parameter_hook, "a parameter has hooks", is_copied=True),
    "tensor hook": Example(TensorHook, "registers a hook"),
    "branch on requires_grad": Example(BranchOnGradient, "depends on requires_grad"),
    "look at requires_grad": Example(OnlyLooksAtGradient),
    "autograd function": Example(lambda: WithFunction(Reversal)),
    "wrong vmap rule": Example(lambda: WithFunction(ReversalWithWrongRule), "the gradient of body.weight"),
    "classic autograd function": Example(lambda: WithFunction(ClassicReversal), "torch cannot stack"),
    "dropout": Example(lambda: around(nn.Dropout()), "draws random numbers"),
    "attention with dropout": Example(lambda: Attention(0.1), "draws random numbers"),
    "lstm with dropout": Example(lambda: Recurrent(num_layers=2, dropout=0.3), "draws random numbers"),
    "checkpoint with dropout": Example(Checkpointed, "draws random numbers"),
    "numpy's random numbers": Example(NumpyNoise, "draws random numbers"),
    "python's random numbers": Example(RarelySkips, "draws random numbers"),
    "counter in an attribute": Example(WarmUpInAttribute, "changes attributes"),
    "counter in a buffer": Example(WarmUpInBuffer),
    "branch on data": Example(BranchOnData, "torch cannot stack"),
    "class weights": Example(perceptron, make_loss=lambda: nn.CrossEntropyLoss(torch.tensor([1.0, 2, 3]))),
    "focal loss": Example(perceptron, make_loss=FocalLoss),
    "loss with a buffer": Example(perceptron, make_loss=LossWithTemperature),
    "loss with a hook": Example(perceptron, "registers a hook", make_loss=LossWithHook),
}
