"""Algorithms for federated learning. Each defines its steps at the server and at the clients.

A coordinator selects one by name. The base class is federated averaging. Other algorithms override the
methods that differ, so that they read like their papers. They need not know how models and messages are
transferred.
"""

from __future__ import annotations

import copy
import inspect
import logging
import math
import re
from collections import deque
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from typing import Any
from uuid import uuid4

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.library.federated.compat import names_in
from roleml.library.models.entries import Entries
from roleml.shared.added import Added
from roleml.shared.importing import load
from roleml.shared.suggestions import nearest

__all__ = [
    "ALGORITHMS",
    "Algorithm",
    "Ditto",
    "FedBN",
    "FedNova",
    "FedProx",
    "LocalTraining",
    "Scaffold",
    "make_algorithm",
    "name_of",
    "saved_state",
]

logger = logging.getLogger("roleml.algorithms")

Params = Mapping[str, Any]
Answers = Mapping[RoleInstanceID, Mapping[str, Any]]


@dataclass
class LocalTraining:
    """One client's part of a round, as provided to an algorithm."""

    client: RoleInstanceID
    model: Any
    """The client's model, with the parameters that the server has sent."""
    run_epochs: Callable[[str], dict[str, Any]]
    """Trains for the epochs of this round, and returns the metrics. Their names get the given prefix."""
    metrics: dict[str, Any] = field(default_factory=dict)
    """The metrics of the last epoch, which are sent to the server."""

    def params(self) -> Any:
        """Return a copy of the model's current parameters."""
        return copy.deepcopy(self.model.get_params())

    def weights(self) -> dict[str, Any]:
        """Return a copy of those parameters that are trained, without statistics and counters."""
        return copy.deepcopy(Entries.of(self.model).trained(self.model.get_params()))

    def train(self, *, prefix: str = "", **hooks: Callable[[Params], Any] | bool) -> None:
        """Train the model for the epochs of this round.

        Args:
            prefix: added to the names of the metrics, if a client trains a second model.
            hooks: `loss_term` and `correct`, which modify each step: see `HookedModel`. A torch model also
                accepts `keep_graph=True`, for a term that uses outputs of layers.
        """
        with self.model.hooked(**hooks) if hooks else nullcontext():
            self.metrics.update(self.run_epochs(prefix))


class Algorithm:
    """Federated averaging: clients train as usual, and the mean of their models is the next global model.

    McMahan et al., "Communication-Efficient Learning of Deep Networks from Decentralized Data", AISTATS 2017
    (arXiv:1602.05629).

    The server and each client have one instance each, made with the same options. `state_dict` and
    `load_state_dict` are for checkpoints, on both sides.
    """

    spec: Mapping[str, Any] = {"type": "fedavg", "options": {}}
    """The name and options that were given to `make_algorithm`."""

    needs_hooks = False
    """True if `train` needs a `HookedModel`. The models of the torch template are such models."""

    reports = False
    """True if the answers of clients have a `state`. Protected clients cannot send one."""

    partial = False
    """True if clients keep a part of the model, so that only they can test it.

    For both flags, only the value True counts. A subclass may use their names for something else.
    """

    entries = Added(Entries(), Entries)
    """At the server: the kinds of the entries of its model."""

    clients: Added[Collection[RoleInstanceID] | None] = Added(None, (frozenset, set, list, tuple))
    """At the server: all clients that can take part, selected or not."""

    personal: Any = None
    """The state (`state_dict`) of a client's own model, if the client does not use the server's model."""

    #: the attributes after the constructor, each with its length
    _initial_attributes: Mapping[str, tuple[Any, int | None]] | None = None

    def require_hooks(self, model: type) -> None:
        """Raise TypeError if this algorithm cannot train models of the given class."""
        if self.needs_hooks and not hasattr(model, "hooked"):
            raise TypeError(
                f"the algorithm {self.spec['type']!r} cannot train {model.__qualname__}, which has no method "
                "'hooked'; use a torch module or a SimpleTorchXYModel, or the algorithm 'fedavg'"
            )

    # at the server

    def options(self) -> dict[str, Any]:
        """Return additional arguments for each client's task `train2`."""
        return {} if type(self).train is Algorithm.train else {"algorithm": self.spec}

    def state(self) -> Any:
        """Return the `state` that is passed to `train` at each client of this round, or None."""
        return None

    def travelling(self, params: Any) -> Any:
        """Return the part of a model's parameters that the server and the clients exchange."""
        return params

    def check(self, answer: Mapping[str, Any], params: Any) -> None:
        """Raise ValueError if a client's answer is invalid, apart from its `update`.

        The coordinator calls this before it merges the answer. `params` are those of the server's model.
        """

    def next_model(self, before: Any, merged: Any, answers: Answers, num_clients: int) -> Any:
        """Return the parameters of the server's model after a round.

        Args:
            before: the parameters before the round, with the same names as `merged`.
            merged: the clients' updates, merged by the merger. Only changes of trained parameters have an
                effect. Statistics stay as they were merged.
            answers: the answer of each of these clients, without `update`, and with the `weight` that its
                model had for the merger.
            num_clients: the number of all clients, selected or not, except those without samples.
        """
        if isinstance(before, Mapping) and isinstance(merged, Mapping):
            # a merger of one's own may return something else than a model, which `set_params` understands
            return merged if merged and merged.keys().isdisjoint(before) else {**before, **merged}
        return merged

    # at each client

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        """Train the model of a client. Return the update, and the `state` for the answer to the server.

        Parameters that are missing in the update are those of the model.
        """
        local.train()
        return local.model.get_params(), None

    # at both

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""
        return {}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Continue from an earlier `state_dict`."""


class FedProx(Algorithm):
    """FedProx: clients stay near the server's model, by the loss term `mu / 2 * |w - w_server|^2`.

    Li et al., "Federated Optimization in Heterogeneous Networks", MLSys 2020 (arXiv:1812.06127).
    """

    needs_hooks = True

    def __init__(self, mu: float = 0.01) -> None:
        self.mu = mu

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start = local.params()
        local.train(loss_term=lambda weights: near(weights, start, self.mu))
        return local.model.get_params(), None


class Scaffold(Algorithm):
    """SCAFFOLD: clients correct each gradient by how their own gradients differ from those of all clients.

    Karimireddy et al., "SCAFFOLD: Stochastic Controlled Averaging for Federated Learning", ICML 2020
    (arXiv:1910.06378). The control variate of a client is the mean of its gradients in a round. With plain
    SGD, this is the paper's option II.

    Client and server may disagree about a round, because an answer can arrive too late to be merged. The
    server therefore sends the id of the control variate that it last counted for each client. A client
    answers with the change `since` that one, or with None there if it has lost it in a restart.
    """

    needs_hooks = True
    reports = True

    #: the weights that the counted clients have in the mean
    weights: Added[Mapping[RoleInstanceID, float]] = Added({})
    #: the divisor of the mean: the weight of all clients, also of those that have not taken part yet
    total = Added(0.0)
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
        from roleml.library.models.parameters import fitted

        state = answer.get("state")
        if not isinstance(state, Mapping) or state.keys() - {"since"} != {"id", "change"}:
            raise ValueError("the answer has no control variate, which the algorithm 'scaffold' needs")
        if not isinstance(state["id"], str) or len(state["id"]) != ID_LENGTH:
            raise ValueError("the 'id' of the control variate is not one that a client makes")
        if not isinstance(state.get("since"), str | None):
            raise ValueError("'since' of the control variate is not an id")  # noqa: TRY004  # a client's value
        names = state["change"] if isinstance(state["change"], Mapping) else ()
        fitted(state["change"], {name: params[name] for name in names if name in params}, "change")

    def next_model(self, before: Any, merged: Any, answers: Answers, num_clients: int) -> Any:
        states = {client: answers[client]["state"] for client in sorted(answers)}
        weights = {
            client: 1.0 if self.__unweighted else answers[client].get("weight", 1.0) for client in states
        }
        since = {client: state.get("since", self.counted.get(client, "")) for client, state in states.items()}
        if None in since.values() or self.__is_outdated(weights):
            self.control, self.counted, self.__unweighted = {}, {}, False
            Scaffold.weights.put(self, {})
            return super().next_model(before, merged, answers, num_clients)
        # a late answer may have the change since a control variate that is no longer in the mean
        states = {
            client: states[client] for client in states if since[client] == self.counted.get(client, "")
        }
        weights, clients = {**weights, **Scaffold.weights.of(self)}, Algorithm.clients.of(self)
        # clients that have not taken part yet count like the others
        everyone = max(num_clients if clients is None else len(clients), len(weights))
        total = everyone * math.fsum(weights.values()) / max(1, len(weights))
        earlier = Scaffold.total.of(self) or total
        control = {name: value * (earlier / total) for name, value in self.control.items()}
        for client, state in states.items():
            share = weights[client] / total
            for name, change in state["change"].items():
                control[name] = control.get(name, 0) + change * share
        self.control = control
        self.counted = {**self.counted, **{client: state["id"] for client, state in states.items()}}
        Scaffold.weights.put(self, weights)
        Scaffold.total.put(self, total)
        return super().next_model(before, merged, answers, num_clients)

    def __is_outdated(self, weights: Mapping[RoleInstanceID, float]) -> bool:
        """Tell whether the mean has clients that have left, or whose weight has changed by a tenth.

        Only the clients know their part of the mean, so all of them have to send it again.
        """
        counted, clients = Scaffold.weights.of(self), Algorithm.clients.of(self)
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
                total[name] = total.get(name, 0) + gradient
                if name in correction:
                    correction[name] = correction[name].to(gradient.device)
                    gradient += correction[name]

        local.train(correct=correct)
        latest = {**own, **{name: (value / steps).cpu() for name, value in total.items()}}
        kept = {each: self.own[each] for each in (counted, *list(self.own)[-1:]) if each in self.own}
        self.own = {**kept, (new := uuid4().hex): latest}
        change = {name: value - own.get(name, 0) for name, value in latest.items()}
        return local.model.get_params(), {"id": new, "since": since, "change": change}

    def state_dict(self) -> dict[str, Any]:
        mean = {"weights": Scaffold.weights.of(self), "total": Scaffold.total.of(self)}
        state = {"control": self.control, "counted": self.counted, **mean, "own": self.own}
        return {**state, "unweighted": True} if self.__unweighted else state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.control, self.counted, self.own = state_dict["control"], state_dict["counted"], state_dict["own"]
        # The server cannot give weights to the parts of a mean afterwards, so the run goes on as it began.
        without_weights = not state_dict.keys() >= {"weights", "total"}
        self.__unweighted = bool(self.counted) and state_dict.get("unweighted", without_weights)
        Scaffold.weights.put(
            self, dict.fromkeys(self.counted, 1.0) if without_weights else state_dict["weights"]
        )
        Scaffold.total.put(self, 0.0 if without_weights else state_dict["total"])


class Ditto(Algorithm):
    """Ditto: each client also trains its own model, near the server's, with the loss term of `FedProx`.

    Li et al., "Ditto: Fair and Robust Federated Learning Through Personalization", ICML 2021
    (arXiv:2012.04221). `lam` is the paper's lambda. The server's model is trained by federated averaging.
    """

    needs_hooks = True

    def __init__(self, lam: float = 0.1) -> None:
        self.lam = lam

    def train(self, local: LocalTraining, state: Any) -> tuple[Any, Any]:
        start, untrained = local.params(), local.model.state_dict()
        local.train()
        update, trained = local.params(), local.model.state_dict()
        try:
            local.model.load_state_dict(self.personal or untrained)
            local.train(loss_term=lambda weights: near(weights, start, self.lam), prefix="personal_")
            self.personal = local.model.state_dict()
        finally:
            local.model.load_state_dict(trained)
        return update, None

    def state_dict(self) -> dict[str, Any]:
        return {"personal": self.personal}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.personal = state_dict["personal"]


class FedBN(Algorithm):
    """FedBN: each client keeps its own batch normalisation: scales, shifts and statistics.

    Li et al., "FedBN: Federated Learning on Non-IID Features via Local Batch Normalization", ICLR 2021
    (arXiv:2102.07623). The server's own batch normalisation is never trained, so test the model at the
    clients.
    """

    partial = True

    def __init__(self, local: Sequence[str] = ()) -> None:
        """
        Args:
            local: patterns of further parameters that stay at the client. With `head.*`, for example, each
                client has its own last layer (Arivazhagan et al., arXiv:1912.00818).
        """
        self.local = [local] if isinstance(local, str) else list(local)

    def travelling(self, params: Any) -> Any:
        normalisation = Algorithm.entries.of(self).normalisation
        # a model of plain arrays has only its names to tell
        layers = tuple(found[1] for name in params if (found := re.fullmatch("(.+)running_mean", str(name))))
        travelling = {
            name: value
            for name, value in params.items()
            if name not in normalisation
            and not str(name).startswith(layers)
            and not any(fnmatchcase(name, pattern) for pattern in self.local)
        }
        if not travelling:
            raise ValueError("algorithm 'fedbn' would keep the whole model at the clients; use 'fedavg'")
        if len(travelling) == len(params):
            raise ValueError(
                "algorithm 'fedbn' has nothing to keep at the clients: the model has no batch normalisation. "
                f"Use 'fedavg', or name parameters in the option 'local'. The model has {', '.join(params)}"
            )
        return travelling


class FedNova(Algorithm):
    """FedNova: clients that take more steps than others do not pull the model towards their data.

    Wang et al., "Tackling the Objective Inconsistency Problem in Heterogeneous Federated Optimization",
    NeurIPS 2020 (arXiv:2007.07481), for SGD with and without momentum. Each client sends its model as it
    would be after one average step. The server moves in the mean of these directions, by the average number
    of steps of the clients.
    """

    needs_hooks = True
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
            name: value.to(before[name].device)
            for name, value in Algorithm.entries.of(self).trained(merged).items()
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


#: the length of the id of a control variate
ID_LENGTH = len(uuid4().hex)


def near(weights: Params, start: Params, strength: float) -> Any:
    """Return a loss term that keeps parameters near their start values."""
    return strength / 2 * sum(((weight - start[name]) ** 2).sum() for name, weight in weights.items())


def walked(start: Params, end: Params, steps: float) -> dict[str, Any]:
    """Scale the change from `start` to `end` by `steps`."""
    return {name: start[name] + steps * (value - start[name]) for name, value in end.items()}


ALGORITHMS: dict[str, type[Algorithm]] = {
    "fedavg": Algorithm,
    "fedprox": FedProx,
    "scaffold": Scaffold,
    "ditto": Ditto,
    "fedbn": FedBN,
    "fednova": FedNova,
}
"""The algorithms that configurations can select by name."""


def name_of(algorithm: type[Algorithm]) -> str:
    """Return the name in `ALGORITHMS`, or the dotted name if it is not listed there."""
    names = [name for name, each in ALGORITHMS.items() if each is algorithm]
    return names[0] if names else f"{algorithm.__module__}.{algorithm.__qualname__}"


def make_algorithm(spec: Any = None) -> Algorithm:
    """Make the algorithm that a configuration names.

    `spec` is a name in `ALGORITHMS` or the dotted name of a subclass of `Algorithm`. It can also be a mapping
    with such a name as `type`, and the arguments of the constructor as `options`. None is federated
    averaging.

    Raises:
        TypeError, ValueError, ModuleNotFoundError, AttributeError: the algorithm does not exist, or does not
            accept these options.
    """
    algorithm: Algorithm = load(spec or "fedavg", Algorithm, builtin_sources=ALGORITHMS)
    options = spec.get("options") if isinstance(spec, Mapping) else None
    algorithm.spec = {"type": name_of(type(algorithm)), "options": dict(options or {})}
    algorithm._initial_attributes = _attributes(algorithm)
    _warn_of_misspelt_methods(type(algorithm))
    return algorithm


def saved_state(algorithm: Algorithm) -> dict[str, Any]:
    """Return the state for a checkpoint. Warn if the algorithm has changed attributes that it would lose."""
    cls, initial = type(algorithm), algorithm._initial_attributes
    lacking = [name for name in ("state_dict", "load_state_dict") if _inherits(cls, name)]
    if lacking and initial is not None:
        changed = [
            name
            for name, (value, length) in _attributes(algorithm).items()
            if name not in initial or initial[name][0] is not value or initial[name][1] != length
        ]
        if changed:
            warn_once(
                logger,
                f"checkpoints lose {', '.join(map(repr, changed))} of the algorithm {name_of(cls)}, so a "
                f"resumed run may have other results; write {' and '.join(lacking)}",
            )
    return algorithm.state_dict()


def _attributes(algorithm: Algorithm) -> dict[str, tuple[Any, int | None]]:
    """Return the algorithm's own attributes. The length of a container shows that it was filled."""
    return {
        name: (value, len(value) if isinstance(value, Mapping | list | set | deque) else None)
        for name, value in vars(algorithm).items()
        if name not in ("spec", "_initial_attributes")
        and value is not Algorithm.entries.of(algorithm)
        and not (name.endswith("clients") and value is Algorithm.clients.of(algorithm))
    }


def _inherits(cls: type[Algorithm], method: str) -> bool:
    return getattr(cls, method) is getattr(Algorithm, method)


def _warn_of_misspelt_methods(cls: type[Algorithm]) -> None:
    """Warn of a method that nothing calls, and whose name is like that of a step which the class lacks."""
    methods = {name: each for name, each in inspect.getmembers(cls, inspect.isfunction) if name[0] != "_"}
    steps = [name for name in methods if hasattr(Algorithm, name) and _inherits(cls, name)]
    used = {
        name for _, each in inspect.getmembers(cls, inspect.isfunction) for name in names_in(each.__code__)
    }
    for name in methods:
        if not hasattr(Algorithm, name) and name not in used and (meant := nearest(name, steps)):
            warn_once(logger, f"nothing calls {cls.__qualname__}.{name}; did you mean {meant!r}?")
