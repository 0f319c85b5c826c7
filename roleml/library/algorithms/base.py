"""The base class of algorithms, which is federated averaging."""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass, field
from typing import Any, Literal

from roleml.core.context import RoleInstanceID
from roleml.library.declarations import declared
from roleml.library.models.batch_terms import adding_batch_term
from roleml.library.models.entries import Entries
from roleml.library.models.turns import moving_along

Params = Mapping[str, Any]
Answers = Mapping[RoleInstanceID, Mapping[str, Any]]


def _without_trainer(*_: object) -> Any:
    raise RuntimeError("this LocalTraining was not made by a trainer, so it has no batches and no rate")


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
    epochs: int = field(default=1, kw_only=True)
    """The number of epochs in this round. With `local_steps`, it is 1."""
    read_batches: Callable[[bool], Iterator[Any]] = field(default=_without_trainer, kw_only=True)
    """The trainer's function behind `batches`."""
    read_lr: Callable[[], float] = field(default=_without_trainer, kw_only=True)
    """The trainer's function behind `lr`."""

    @property
    def lr(self) -> float:
        """The learning rate of a torch model in this round, after any schedule."""
        return self.read_lr()

    def batches(self, *, measuring: bool = False) -> Iterator[Any]:
        """Return the training batches of one epoch, for an algorithm that takes its own steps.

        With `local_steps`, these are the next so many batches. A torch model gets tensors on its device. Its
        module is set to training mode, and its optimiser has the round's learning rate during the pass.
        The next call of `batches` or `train` ends the pass.

        Args:
            measuring: return all training batches, and set the module to evaluation mode. Such a pass, as for
                a loss or for class counts, takes simulated time, but does not count as training.

        Raises:
            CallerError: the client uses record-level differential privacy.
        """
        return self.read_batches(measuring)

    def params(self) -> Any:
        """Return a copy of the model's current parameters."""
        return copy.deepcopy(self.model.get_params())

    def weights(self) -> dict[str, Any]:
        """Return a copy of those parameters that are trained, without statistics and counters."""
        return copy.deepcopy(Entries.of(self.model).trained(self.model.get_params()))

    def train(
        self,
        *,
        prefix: str = "",
        tensors: Sequence[dict[str, Any]] = (),
        batch_term: Callable[[Any, Any], Any] | None = None,
        **hooks: Callable[[Params], Any] | bool,
    ) -> None:
        """Train the model for the epochs of this round.

        Args:
            prefix: added to the names of the metrics, if a client trains a second model.
            tensors: dicts of tensors that the hooks use. Their values follow the model to its GPU and back.
            batch_term: gets each batch and the module's outputs for it, and returns a term that is added to
                the loss. It needs RoleML's loop for torch modules. Record-level DP rejects it.
            hooks: `loss_term` and `correct`, which modify each step: see `HookedModel`. A torch model also
                accepts `keep_graph=True`, for a term that uses outputs of layers.
        """
        with (
            moving_along(self.model, tensors),
            self.model.hooked(**hooks) if hooks else nullcontext(),
            adding_batch_term(self.model, batch_term) if batch_term and self.epochs else nullcontext(),
        ):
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

    changes_training = False
    """True if clients need this algorithm's `train`. Otherwise, they are not told of the algorithm."""

    acts_at_server = False
    """True if the server does more than to pass on the `options`. Only a single server can use it then."""

    trains_as_usual = True
    """True if `train` returns the model's own statistics, and reads no gradients of an earlier round."""

    checks_answers = False
    """True if `check` must see each client's answer. Otherwise, a simulation's workers may add them up."""

    stacks_as: Literal["fedavg", "fedprox"] | None = "fedavg"
    """The algorithm that a stack may compute instead of calling `train`, or None if `train` must run."""

    keeps_only_copies = True
    """True if this class neither keeps nor returns any part of a client's model, and does not recognise one.

    Simulated clients can then share a model without further checks. A subclass does not inherit this promise.
    """

    names_its_tensors = True
    """True if `train` passes all tensors that its hooks use to `local.train`, as `tensors`.

    Its other copies of a simulated model then stay on the CPU. Otherwise, all of `train` runs on the GPU.
    """

    needs_hooks = False
    """True if `train` needs a `HookedModel`. The models of the torch template are such models."""

    reports = False
    """True if the answers of clients have a `state`. Protected clients cannot send one."""

    partial = False
    """True if clients have personal layers: all that `travelling` leaves out. Only clients can test then."""

    has_personal_model = False
    """True if `train` sets `personal`. The clients' scores then choose the round, and their models are saved.
    """

    personalizes_before_tests = False
    """True if clients call `personalize_copy`, which is the default of a class that overrides that method.

    Their scores then choose the round, and its models are saved.

    For these four flags, only the value True counts. A subclass may use their names for something else.
    """

    entries = Entries()
    """At the server: the kinds of the entries of its model."""

    clients: Collection[RoleInstanceID] | None = None
    """At the server: all clients that can take part, selected or not."""

    personal: Any = None
    """A client's personal model, as `local.model.state_dict()` returns it. The client's tests use it."""

    #: the attributes after the constructor, each with its length
    _initial_attributes: Mapping[str, tuple[Any, int | None]] | None = None

    def __init_subclass__(cls, **arguments: Any) -> None:
        super().__init_subclass__(**arguments)
        bases = (each for each in cls.__mro__ if each is not Algorithm)
        is_declared = any("personalizes_before_tests" in vars(each) for each in bases)
        if not is_declared and cls.personalize_copy is not Algorithm.personalize_copy:
            cls.personalizes_before_tests = True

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
        is_needed = declared(self, "changes_training") or self.personalizes_before_tests is True
        return {"algorithm": self.spec} if is_needed else {}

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

    def personalize_copy(self, local: LocalTraining) -> None:
        """Turn `local.model`, the model that is being tested, into this client's personal model.

        If a subclass overrides this, a client calls it before each validation and test, and before its
        model is stored. `local.train` trains for one whole epoch, with a new optimiser and the run's first
        rate, or the peak of its warm-up. The client then restores its model and its order of samples. `self`
        is a copy, which is dropped.
        """
        raise NotImplementedError

    # at both

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""
        return {}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Continue from an earlier `state_dict`."""
