"""SCAFFOLD, which corrects the drift of clients with control variates."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any
from uuid import uuid4

from roleml.core.context import RoleInstanceID
from roleml.library.algorithms.base import Algorithm, Answers, LocalTraining, Params
from roleml.shared.errors import option_error

#: the length of the id of a control variate
ID_LENGTH = len(uuid4().hex)


class Scaffold(Algorithm):
    """SCAFFOLD: clients correct each gradient by how their own gradients differ from those of all clients.

    Karimireddy et al., "SCAFFOLD: Stochastic Controlled Averaging for Federated Learning", ICML 2020
    (arXiv:1910.06378). The control variate of a client is the mean of its gradients in a round. With plain
    SGD, this is the paper's option II.

    Client and server may disagree about a round, because an answer can arrive too late to be merged. The
    server therefore sends the id of the control variate that it last counted for each client. A client
    answers with the change `since` that one, or with None there if it has lost it in a restart.
    """

    changes_training = trains_as_usual = needs_hooks = True
    has_personal_model = False
    keeps_only_copies = True
    names_its_tensors = True
    reports = True

    #: the weights that the counted clients have in the mean
    weights: Mapping[RoleInstanceID, float] = {}
    #: the divisor of the mean: the weight of all clients, also of those that have not taken part yet
    total = 0.0
    #: True if the run began with a checkpoint of format 2, in whose mean all clients count the same
    __unweighted = False

    def __init__(self) -> None:
        #: at the server: the mean of the control variates of all clients, and the id of each one included
        self.control: Params = {}
        self.counted: dict[RoleInstanceID, str] = {}
        #: at a client: the control variates that the server has counted or may still count, by id
        self.own: dict[str, Params] = {}

    def state(self) -> Any:
        return {"control": self.control, "counted": self.counted}

    def check(self, answer: Mapping[str, Any], params: Any) -> None:
        from roleml.library.models.parameters import validate_update

        state = answer.get("state")
        if not isinstance(state, Mapping) or state.keys() - {"since"} != {"id", "change"}:
            raise ValueError("the answer has no control variate, which the algorithm 'scaffold' needs")
        if not isinstance(state["id"], str) or len(state["id"]) != ID_LENGTH:
            raise ValueError("the 'id' of the control variate is not one that a client makes")
        if not isinstance(state.get("since"), str | None):
            raise option_error("since", "of the control variate is not an id")  # a client's value
        names = state["change"] if isinstance(state["change"], Mapping) else ()
        validate_update(state["change"], {name: params[name] for name in names if name in params}, "change")

    def next_model(self, before: Any, merged: Any, answers: Answers, num_clients: int) -> Any:
        states = {client: answers[client]["state"] for client in sorted(answers)}
        weights = {
            client: 1.0 if self.__unweighted else answers[client].get("weight", 1.0) for client in states
        }
        since = {client: state.get("since", self.counted.get(client, "")) for client, state in states.items()}
        if None in since.values() or self.__is_outdated(weights):
            self.control, self.counted, self.__unweighted = {}, {}, False
            self.weights = {}
            return super().next_model(before, merged, answers, num_clients)
        # a late answer may have the change since a control variate that is no longer in the mean
        states = {
            client: states[client] for client in states if since[client] == self.counted.get(client, "")
        }
        weights, clients = {**weights, **self.weights}, self.clients
        # clients that have not taken part yet count like the others
        everyone = max(num_clients if clients is None else len(clients), len(weights))
        total = everyone * math.fsum(weights.values()) / max(1, len(weights))
        earlier = self.total or total
        control = {name: value * (earlier / total) for name, value in self.control.items()}
        for client, state in states.items():
            share = weights[client] / total
            for name, change in state["change"].items():
                control[name] = control.get(name, 0) + change * share
        self.control = control
        self.counted = {**self.counted, **{client: state["id"] for client, state in states.items()}}
        self.weights = weights
        self.total = total
        return super().next_model(before, merged, answers, num_clients)

    def __is_outdated(self, weights: Mapping[RoleInstanceID, float]) -> bool:
        """Tell whether the mean has clients that have left, or whose weight has changed by a tenth.

        Only the clients know their part of the mean, so all of them have to send it again.
        """
        counted, clients = self.weights, self.clients
        if clients is not None and not counted.keys() <= set(clients):
            return True
        return any(
            abs(weight - counted.get(client, weight)) > 0.1 * weight for client, weight in weights.items()
        )

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        counted = state["counted"].get(local.client, "")
        own, since = self.own.get(counted, {}), counted if not counted or counted in self.own else None
        correction = {name: value - own.get(name, 0) for name, value in state["control"].items()}
        total: dict[str, Any] = {}
        steps = 0

        def correct(gradients: Params) -> None:
            nonlocal steps
            steps += 1
            for name, gradient in gradients.items():
                if getattr(gradient, "is_sparse", False):
                    raise ValueError(
                        f"the gradient of {name!r} is sparse, and the algorithm 'scaffold' corrects all of "
                        "its rows; create the embedding with sparse=False, or use the algorithm 'fedavg'"
                    )
                total[name] = total.get(name, 0) + gradient
                if name in correction:
                    correction[name] = correction[name].to(gradient.device)
                    gradient += correction[name]

        local.train(correct=correct, tensors=[correction, total])
        latest = {**own, **{name: (value / steps).cpu() for name, value in total.items()}}
        kept = {each: self.own[each] for each in (counted, *list(self.own)[-1:]) if each in self.own}
        self.own = {**kept, (new := uuid4().hex): latest}
        change = {name: value - own.get(name, 0) for name, value in latest.items()}
        return local.model.get_params(), {"id": new, "since": since, "change": change}

    def state_dict(self) -> dict[str, Any]:
        mean = {"weights": self.weights, "total": self.total}
        state = {"control": self.control, "counted": self.counted, **mean, "own": self.own}
        return {**state, "unweighted": True} if self.__unweighted else state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.control, self.counted, self.own = state_dict["control"], state_dict["counted"], state_dict["own"]
        # The server cannot give weights to the parts of a mean afterwards, so the run goes on as it began.
        without_weights = not state_dict.keys() >= {"weights", "total"}
        self.__unweighted = bool(self.counted) and state_dict.get("unweighted", without_weights)
        self.weights = dict.fromkeys(self.counted, 1.0) if without_weights else state_dict["weights"]
        self.total = 0.0 if without_weights else state_dict["total"]
