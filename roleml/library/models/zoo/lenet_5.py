"""LeNet-5, for grey and for colour images.

LeCun, Bottou, Bengio and Haffner, "Gradient-Based Learning Applied to Document Recognition", Proceedings of
the IEEE 86(11), 1998.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

import torch
from torch import nn, optim

from roleml.library.models.torch.classification import SimpleTorchXYModel


class ScaledTanh(nn.Module):
    """The activation of the paper, whose output has about the same variance as its input."""

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        """Return `1.7159 * tanh(2x / 3)`."""
        return 1.7159 * torch.tanh(2 / 3 * x)


ACTIVATIONS = {"tanh": ScaledTanh, "sigmoid": nn.Sigmoid}


class LeNet5Model(SimpleTorchXYModel):
    """A model for grey images `(b, 1, 28, 28)` and 10 classes.

    It has the layers and the scaled tanh of the paper, but its pooling has no parameters, each unit of the
    second convolution is connected to all channels, and the loss is the cross entropy. There are 61,706
    parameters.

    Options: `optimizer` is 'sgd' or 'adam', which needs a `weight_decay`. `lr` is the learning rate. Weights
    of earlier versions need `activation='sigmoid'`, unless they are in a checkpoint. The other options are
    those of `SimpleTorchModel`.
    """

    def build_model(  # type: ignore[override]  # other options are mistakes
        self,
        *,
        optimizer: str = "sgd",
        lr: float = 0.01,
        weight_decay: float | None = None,
        activation: str = "tanh",
    ) -> tuple[nn.Module, optim.Optimizer, nn.Module]:
        """Return LeNet-5 for grey 28x28 images, its optimiser, and the cross-entropy loss."""
        if activation not in ACTIVATIONS:
            raise ValueError(f"unknown activation {activation!r}: choose 'tanh' or 'sigmoid'")
        activation_class = ACTIVATIONS[activation]
        module = nn.Sequential(
            nn.Conv2d(1, 6, kernel_size=5, padding=2),
            activation_class(),
            nn.AvgPool2d(kernel_size=2, stride=2),
            nn.Conv2d(6, 16, kernel_size=5),
            activation_class(),
            nn.AvgPool2d(kernel_size=2, stride=2),
            nn.Flatten(),
            nn.Linear(16 * 5 * 5, 120),
            activation_class(),
            nn.Linear(120, 84),
            activation_class(),
            nn.Linear(84, 10),
        )
        for weight in module.parameters():
            if weight.dim() == 1:
                nn.init.zeros_(weight)
            else:  # signals keep their variance from layer to layer
                nn.init.normal_(weight, std=weight[0].numel() ** -0.5)
        return (
            module,
            _make_optimizer(optimizer, module.parameters(), lr, weight_decay),
            nn.CrossEntropyLoss(),
        )

    @property
    def activation(self) -> str:
        """The name of the network's activation function, "tanh" or "sigmoid". Checkpoints include it."""
        if any(isinstance(layer, nn.Sigmoid) for layer in self._module.children()):
            return "sigmoid"
        return "tanh"

    @activation.setter
    def activation(self, name: str) -> None:
        """Replace all activation layers with those of the name "tanh" or "sigmoid"."""
        for number, layer in list(self._module.named_children()):
            if isinstance(layer, ScaledTanh | nn.Sigmoid):
                setattr(self._module, number, ACTIVATIONS[name]())

    def saved_parts(self) -> Mapping[str, Any]:
        """Return the extra attributes that a checkpoint stores, including the name of the activation."""
        return {**super().saved_parts(), "activation": self.activation}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore a checkpoint. An old one without the key `parts` switches the activation to sigmoid."""
        if "parts" not in state_dict:
            self.activation = "sigmoid"
            state_dict = {**state_dict, "parts": {}}
        super().load_state_dict(state_dict)


class LeNet5RGBModel(SimpleTorchXYModel):
    """A model for colour images `(b, 3, 32, 32)` and 10 classes, with one ReLU and maximum pooling.

    The ReLU follows the first convolution. There is no activation between the three linear layers.

    The options and the loss are the same as for `LeNet5Model`. There are 62,006 parameters.
    """

    def build_model(  # type: ignore[override]  # other options are mistakes
        self, *, optimizer: str = "sgd", lr: float = 0.01, weight_decay: float | None = None
    ) -> tuple[nn.Module, optim.Optimizer, nn.Module]:
        """Return LeNet-5 for colour 32x32 images, its optimiser, and the cross-entropy loss."""
        module = nn.Sequential(
            nn.Conv2d(3, 6, kernel_size=5),
            nn.ReLU(),
            nn.MaxPool2d(kernel_size=2, stride=2),
            nn.Conv2d(6, 16, kernel_size=5),
            nn.MaxPool2d(kernel_size=2, stride=2),
            nn.Flatten(),
            nn.Linear(16 * 5 * 5, 120),
            nn.Linear(120, 84),
            nn.Linear(84, 10),
        )
        return (
            module,
            _make_optimizer(optimizer, module.parameters(), lr, weight_decay),
            nn.CrossEntropyLoss(),
        )


def _make_optimizer(
    name: str, parameters: Iterable[nn.Parameter], lr: float, weight_decay: float | None
) -> optim.Optimizer:
    """Create the optimiser "sgd" or "adam". Adam requires `weight_decay`, and SGD ignores it."""
    if name == "sgd":
        return optim.SGD(parameters, lr=lr)
    if name == "adam":
        if weight_decay is None:
            raise TypeError("optimizer 'adam' needs the option weight_decay, e.g. weight_decay=0.0")
        return optim.Adam(parameters, lr=lr, weight_decay=weight_decay)
    raise ValueError(f"unknown optimizer {name!r}: choose 'sgd' or 'adam'")
