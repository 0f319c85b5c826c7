"""FedNova, for clients that take different numbers of steps."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any

from roleml.library.algorithms.base import Algorithm, Answers, LocalTraining, Params


class FedNova(Algorithm):
    """FedNova: clients that take more steps than others do not pull the model towards their data.

    Wang et al., "Tackling the Objective Inconsistency Problem in Heterogeneous Federated Optimization",
    NeurIPS 2020 (arXiv:2007.07481), for SGD with and without momentum. Each client sends its model as it
    would be after one average step. The server moves in the mean of these directions, by the average number
    of steps of the clients.
    """

    changes_training = trains_as_usual = needs_hooks = True
    has_personal_model = False
    keeps_only_copies = True
    names_its_tensors = True
    reports = True

    def check(self, answer: Mapping[str, Any], params: Any) -> None:
        steps = answer.get("state")
        if not isinstance(steps, float) or not 0 <= steps < math.inf:
            raise ValueError(f"the answer has {steps!r} as 'state', not the number of steps")

    def next_model(self, before: Any, merged: Any, answers: Answers, num_clients: int) -> Any:
        weights = {
            client: answer.get("weight", answer["data_size"] or 1) for client, answer in answers.items()
        }
        total = math.fsum(weights.values())
        steps = math.fsum(weight * answers[client]["state"] for client, weight in weights.items()) / total
        trained = {
            name: value.to(before[name].device) for name, value in self.entries.trained(merged).items()
        }
        return {**before, **merged, **walked(before, trained, steps)}

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start, optimizer = local.weights(), local.model.optimizer
        optimizer.state.clear()
        #: the sum of the weights of the gradients in the update; without momentum, the number of steps
        steps = weight = 0.0

        def count(_: Params) -> None:
            nonlocal steps, weight
            options = optimizer.param_groups[0]
            momentum = options.get("momentum", 0)
            weight = momentum * weight + 1 - (options.get("dampening", 0) if momentum and weight else 0)
            steps += 1 + momentum * weight if options.get("nesterov") else weight

        local.train(correct=count)
        return walked(start, local.weights(), 1 / (steps or 1)), steps


def walked(start: Params, end: Params, steps: float) -> dict[str, Any]:
    """Scale the change from `start` to `end` by `steps`."""
    return {name: start[name] + steps * (value - start[name]) for name, value in end.items()}
