"""The server's optimisers for federated learning. They use the average of a round as a direction.

FedAvgM is Hsu, Qi, Brown, "Measuring the Effects of Non-Identical Data Distribution for Federated Visual
Classification", 2019 (arXiv:1909.06335). FedAdagrad, FedYogi and FedAdam are Reddi et al.,
"Adaptive Federated Optimization", ICLR 2021 (arXiv:2003.00295), algorithm 2.

An aggregator has the option `optimizer`, such as `{type: fedadam, options: {lr: 0.1}}`. Its step is the last
one of a round: from the server's model to the model that the clients' answers, the steps for updates and the
algorithm propose. Only trained entries take part: see `Entries`.

An optimiser can also be the constructor of an aggregator's `merger`, which then merges by a mean::

    merger:
      constructor: {type: roleml.library.mergers.server.FedAdam, options: {lr: 0.1}}

Without the library's coordinator, the merger makes the step itself. If it does not know the server's model,
it counts from its previous result. The first round then has none, and returns the mean.
"""

from __future__ import annotations

import copy
import pickle
import threading
from abc import ABC, abstractmethod
from collections.abc import Mapping
from typing import IO, Any

import numpy as np
import numpy.typing as npt

from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.models.arrays import as_array, as_like
from roleml.library.models.entries import Entries
from roleml.shared.collections.merger import KeyValueMerger, as_kv_merger
from roleml.shared.errors import option_error
from roleml.shared.importing import load

Array = npt.NDArray[Any]
Arrays = dict[str, Array]


class ServerOptimizer(ABC):
    """The base class of optimisers. It creates the merger of each round, and keeps its moments.

    To continue a run later, save the state with `serialize`, and load it with `deserialize`.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        #: the model from which `step` counts
        self._model: Arrays | None = None
        self._state: dict[str, Arrays] = {}

    def __call__(self, weights: Mapping[Any, float] | None = None) -> RoundMerger[Any]:
        """Return the merger for a round, with the weights of the clients if there are any."""
        return RoundMerger(self, weights)

    def next_model(self, model: Mapping[str, Any], proposal: Mapping[str, Any]) -> dict[str, Any]:
        """Return the server's next model: a step from its `model` towards a `proposal`.

        Both have trained entries only. The result has the types of `model`.
        """
        with self._lock:
            self._model = {name: as_array(value).astype(np.float64) for name, value in model.items()}
            step = self.step({name: as_array(proposal[name]).astype(np.float64) for name in model})
            self._model = None
        with np.errstate(over="ignore"):
            return {name: as_like(np.asarray(step[name]), value) for name, value in model.items()}

    def step(self, mean: Arrays) -> Arrays:
        """Return the next model, given the mean of the clients' models as float64 arrays."""
        with self._lock:
            if self._model is None:
                self._model = mean
                return dict(mean)
            updated = {}
            for name in mean:  # a state of format 2 has statistics, too
                before = self._model[name]
                updated[name] = before + self._change(name, mean[name] - before)
            self._model = updated
            return dict(updated)

    @abstractmethod
    def _change(self, name: str, direction: Array) -> Array:
        """Return the change for an array of the model, and update the state."""

    def _remembered(self, kind: str, name: str, like: Array, initial: float = 0.0) -> Array:
        return self._state.setdefault(kind, {}).setdefault(name, np.full_like(like, initial))

    def state_dict(self) -> dict[str, Any]:
        """Return the state that is kept between rounds, for checkpoints."""
        with self._lock:
            return copy.deepcopy({"model": self._model, "state": self._state})

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        with self._lock:
            self._model, self._state = state_dict["model"], dict(state_dict["state"])

    def serialize(self, file: IO[bytes]) -> None:
        """Write the state to a binary file."""
        with self._lock:
            pickle.dump((self._model, self._state), file)

    def deserialize(self, file: IO[bytes]) -> None:
        """Continue from a state that `serialize` wrote. The file must be trusted, because it is a pickle."""
        with self._lock:
            self._model, self._state = pickle.load(file)


class RoundMerger[Key](KeyValueMerger[Key, Mapping[str, Any], dict[str, Any]]):
    """A merger that averages the models of a round as they arrive, and passes the mean to the optimiser.

    A coordinator uses only `mean`, and makes the step later. A subclass that overrides `push` or `merge`
    gets all models, and makes the step itself.
    """

    merges_only_models = True
    is_only_mean_and_step = True
    """True if a caller may use `mean` and `optimizer` in place of this merger."""

    entries = Entries()
    """The kinds of the entries of the models. Those that are not trained are only averaged."""
    model: Mapping[str, Any] | None = None
    """The server's model, from which the step counts, if it is known."""

    def __init__(self, optimizer: ServerOptimizer, weights: Mapping[Key, float] | None = None) -> None:
        self.optimizer = optimizer
        self.mean = ArrayDictAverager() if weights is None else WeightedArrayDictAverager(weights)
        """The merger of the mean."""
        self.__merger: KeyValueMerger[Any, Any, Any] = as_kv_merger(self.mean)
        #: the names of the floats in the first model; in the mean, integers are floats too
        self.__floats: list[str] | None = None
        self._merged: dict[str, Any] | None = None

    @property
    def allow_append(self) -> bool:
        return bool(self.__merger.allow_append)

    def push(self, key: Key, value: Mapping[str, Any]) -> None:
        """
        Raises:
            KeyError: there are weights, but not for this key; or an array is missing.
            ValueError, TypeError: see `ArrayDictSum.add`; or the weight is not a finite number.
            RuntimeError: the step of this round was made already.
        """
        if self._merged is not None:
            raise RuntimeError("this round is already merged; push a late model in the next one")
        self.__merger.push(key, value)
        if self.__floats is None:
            self.__floats = list(Entries().trained(value))

    def merge(self) -> dict[str, Any]:
        """Return the next model, with the types of the first one that arrived, or `{}` without any.

        Further calls return the same model, since a round is one step.
        """
        if self._merged is None:
            if not (mean := self.__merger.merge()):
                return {}
            trained = self.entries.trained({name: mean[name] for name in self.__floats or ()})
            floats = {name: as_array(value).astype(np.float64) for name, value in trained.items()}
            if (model := self.model) is not None and floats.keys() <= model.keys():
                step = self.optimizer.next_model({name: model[name] for name in floats}, floats)
            else:
                step = self.optimizer.step(floats)
            self._merged = {**mean, **{name: as_like(as_array(step[name]), mean[name]) for name in floats}}
        return dict(self._merged)


class FedAvgM(ServerOptimizer):
    """Momentum at the server: `m = momentum * m + direction; x = x + lr * m`.

    With momentum 0 and lr 1 this is FedAvg.
    """

    __nesterov = False  # a subclass may have its own constructor, and its own attribute `nesterov`

    def __init__(self, lr: float = 1.0, momentum: float = 0.9, *, nesterov: bool = False) -> None:
        """
        Args:
            lr: the server's learning rate.
            momentum: the share of `m` that remains from round to round.
            nesterov: use Nesterov's momentum, as `torch.optim.SGD` does. The step is then
                `lr * (direction + momentum * m)`.

        Raises:
            TypeError, ValueError: `nesterov` is not a bool, or has no momentum between 0 and 1.
        """
        if not isinstance(nesterov, bool):
            raise option_error("nesterov", f"of fedavgm is {nesterov!r}; write true or false", TypeError)
        is_fraction = isinstance(momentum, float | np.floating)
        if nesterov and not (is_fraction and 0 < momentum < 1):
            raise option_error(
                "momentum", f"of fedavgm is {momentum!r}; 'nesterov' needs one between 0 and 1"
            )
        super().__init__()
        self.lr, self.momentum = lr, momentum
        self.__nesterov = nesterov

    def _change(self, name: str, direction: Array) -> Array:
        m = self._remembered("m", name, direction)
        m *= self.momentum
        m += direction
        step: Array = direction + self.momentum * m if self.__nesterov else m
        return self.lr * step


class _Adaptive(ServerOptimizer):
    """`m = beta1 * m + (1 - beta1) * direction; x = x + lr * m / (sqrt(v) + tau)`. v starts at tau**2."""

    def __init__(self, lr: float = 0.1, beta1: float = 0.9, beta2: float = 0.99, tau: float = 1e-3) -> None:
        """
        Args:
            lr: the server's learning rate.
            beta1: the share of the momentum `m` that remains from round to round.
            beta2: the decay of the second moment `v`. The closer it is to 1, the more slowly `v` changes.
            tau: the constant in the step `lr * m / (sqrt(v) + tau)`. A smaller value adapts more.
        """
        super().__init__()
        self.lr, self.beta1, self.beta2, self.tau = lr, beta1, beta2, tau

    def _change(self, name: str, direction: Array) -> Array:
        m = self._remembered("m", name, direction)
        v = self._remembered("v", name, direction, self.tau**2)
        m *= self.beta1
        m += (1 - self.beta1) * direction
        self._update_v(v, np.square(direction))
        step: Array = self.lr * m / (np.sqrt(v) + self.tau)
        return step

    def _update_v(self, v: Array, squared: Array) -> None:
        """Update `v` in place, given the square of the direction."""
        raise NotImplementedError


class FedAdagrad(_Adaptive):
    """Adagrad at the server: `v = v + direction**2`. The default of beta1 is 0."""

    def __init__(self, lr: float = 0.1, beta1: float = 0.0, tau: float = 1e-3) -> None:
        super().__init__(lr, beta1, tau=tau)

    def _update_v(self, v: Array, squared: Array) -> None:
        v += squared


class FedYogi(_Adaptive):
    """Yogi at the server: `v = v - (1 - beta2) * direction**2 * sign(v - direction**2)`."""

    def _update_v(self, v: Array, squared: Array) -> None:
        v -= (1 - self.beta2) * squared * np.sign(v - squared)


class FedAdam(_Adaptive):
    """Adam at the server: `v = beta2 * v + (1 - beta2) * direction**2`."""

    def _update_v(self, v: Array, squared: Array) -> None:
        v *= self.beta2
        v += (1 - self.beta2) * squared


OPTIMIZERS: dict[str, type[ServerOptimizer]] = {
    "fedavgm": FedAvgM,
    "fedadagrad": FedAdagrad,
    "fedyogi": FedYogi,
    "fedadam": FedAdam,
}
"""The optimisers that configurations can select by name."""


def make_optimizer(spec: Any) -> ServerOptimizer:
    """Make the optimiser that a configuration names, such as `fedadam`.

    `spec` is a name in `OPTIMIZERS`, the dotted name of a subclass of `ServerOptimizer`, or a mapping with
    such a name as `type`, and the arguments of the constructor as `options`.

    Raises:
        TypeError, ValueError, ModuleNotFoundError, AttributeError: there is no such optimiser, or it does not
            accept these options.
    """
    optimizer: ServerOptimizer = load(spec, ServerOptimizer, builtin_sources=OPTIMIZERS)
    return optimizer
