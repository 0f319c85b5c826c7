"""The parts of a client's round for which it keeps its accelerator.

A client never keeps it during the pause of a simulated device, so that simulated times stay the same.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext
from typing import Any

from roleml.library.algorithms.base import Algorithm, LocalTraining
from roleml.library.declarations import declared
from roleml.library.models.turns import has_accelerator, on_device
from roleml.library.trainers.own_steps import OwnSteps
from roleml.shared.training_time import pacing_afterwards, training_pace


def turn_for_epochs(model: object) -> AbstractContextManager[object]:
    """Return one turn for all epochs of a round. On a simulated device, each epoch takes its own instead."""
    if training_pace.get() is None:
        return on_device(model)
    return nullcontext()


def train_with_algorithm(
    algorithm: Algorithm, local: LocalTraining, state: Any, own_steps: OwnSteps
) -> object:
    """Call `algorithm.train`, within one turn if it may use the accelerator itself. Return CPU tensors."""
    model = local.model
    if not has_accelerator(model):
        with own_steps:
            return algorithm.train(local, state)
    from roleml.library.models.torch.devices import moved_to  # needs torch

    is_offloaded = model.device.type == "cpu"
    if is_offloaded and declared(algorithm, "names_its_tensors"):
        with own_steps:  # it takes a turn if the algorithm reads batches
            returned = algorithm.train(local, state)
            return moved_to(returned, "cpu") if own_steps.has_shown_batches else returned
    with pacing_afterwards(), on_device(model), own_steps:
        return moved_to(algorithm.train(local, state), "cpu")
