"""The nodes of a Keras model on the torch backend, where it is a torch module."""

from __future__ import annotations

from typing import Any

import torch
from torch import nn

from roleml.library.data.common.reader_tools import Array
from roleml.library.export.graph import Graph
from roleml.library.export.torch_module import add_prediction
from roleml.library.frameworks.keras.model import KerasModel


class _PredictStep(nn.Module):
    """A module that runs a Keras model in inference mode, as Keras's own `predict` does."""

    def __init__(self, network: Any) -> None:
        super().__init__()
        self.network = network

    def forward(self, x: torch.Tensor) -> Any:
        return self.network.predict_step((x,))


def add_keras_model(graph: Graph, model: KerasModel, x: str, example: Array) -> str:
    """Return the model's `scores`. `example` is a batch of inputs. Raise ValueError if torch cannot do it."""
    with model.using_network() as network:  # not a copy, since Keras cannot rebuild every user's class
        outputs = add_prediction(graph, _PredictStep(network), x, example)
    activation = model.score_activation
    if activation == "clip":
        return graph.apply("Clip", outputs, 0.0, 1.0)
    if activation == "softmax":
        return graph.apply("Softmax", outputs)
    return graph.sigmoid(outputs) if activation == "sigmoid" else outputs
