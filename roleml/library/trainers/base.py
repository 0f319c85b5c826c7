"""The base class of all trainers: a model that can be read, replaced and tested."""

from __future__ import annotations

import copy
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager
from functools import cached_property
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import Event, Service, Task
from roleml.core.role.elements import Element
from roleml.core.role.types import Stateful
from roleml.library.compat import declared, validation_data
from roleml.library.data.bases import IterableDataset
from roleml.library.data.counting import Passes, count_samples
from roleml.library.data.views import DatasetViewFactory
from roleml.library.models.bases import Kind, Testable, TrainableModel
from roleml.library.models.entries import Entries
from roleml.library.rounds.current_client import as_client
from roleml.library.rounds.local_training import load_params, names_of
from roleml.library.rounds.scores import Tally
from roleml.library.rounds.uncertainty import has_groups


class BaseModelMaintainer(Role):
    """A role that keeps a model. Only one handler uses the model at a time: each one holds `lock`.

    Handlers of subclasses should do the same.
    """

    made_on_demand = True
    only_sets_params = True
    """True if `apply_update` does nothing else, so that a round may load the parameters without it."""

    def __init__(self) -> None:
        super().__init__()
        self.lock = threading.RLock()
        #: the names of the model's parameters; known after the first update
        self._names: frozenset[Any] | None = None
        #: the names of the parameters that the next update will replace before they are used. In a
        #: simulation, an idle trainer does not keep them: see `Freeable`.
        self.replaced_params: frozenset[Any] = frozenset()

    model: Element[Any] = Element(TrainableModel)
    dataset_test: Element[Any] = Element(
        IterableDataset, default_constructor=DatasetViewFactory, optional=True
    )
    dataset_validation: Element[Any] = Element(IterableDataset, optional=True)

    test_completed = Event()

    @property
    def private(self) -> bool:
        """True if this role keeps its data secret, and sends only updates with noise."""
        return False

    def require_public(self) -> None:
        """Raise CallerError if this role is private."""
        self.require(
            not self.private, f"{self.id} protects its data, and sends nothing but updates with noise"
        )

    def quiescent(self) -> AbstractContextManager[Any]:
        return self.lock

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint. Subclasses add everything else that they need to continue."""
        if not self.model.implemented or isinstance(model := self.model(), Stateful):
            return {}
        parts = getattr(model, "__dict__", {}).items()
        # networks can be called, and their state is in the parameters
        if lost := [name for name, part in parts if isinstance(part, Stateful) and not callable(part)]:
            warn_once(
                self.logger,
                f"only the parameters of {type(model).__qualname__} are saved, and not {', '.join(lost)}; to "
                "continue with all of it after a resume, give it the methods state_dict and load_state_dict",
            )
        return {"model": copy.deepcopy(model.get_params())}  # they may be the model's own arrays

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore a state that `state_dict` returned."""
        if "model" in state_dict:
            self.model().set_params(state_dict["model"])

    @Service(expand=True, checkpoint=True)
    def apply_update(self, _: RoleInstanceID, update: Any) -> None:
        """Replace the parameters of the model."""
        with self.lock:
            self.replaced_params = frozenset()
            self.model().set_params(update)

    @Service(expand=True)
    def get_model(self, _: RoleInstanceID) -> Any:
        """Return the parameters of the model."""
        self.require_public()
        with self.lock:
            return self.model().get_params()

    @Service(expand=True)
    def get_param_kinds(self, _: RoleInstanceID) -> dict[str, Kind]:
        """Return the kinds of the model's entries, for roles that have no model: see `Entries`."""
        with self.lock:
            return Entries.of(self.model(), tied=False).kinds

    @Task(expand=True)
    def test(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return the metrics of the model on `dataset_test`.

        Raises:
            TypeError: the dataset is not implemented, or the model cannot be tested.
        """
        self.require_public()
        with self.lock:
            metrics = self._test(self.dataset_test)[0]
        self._report_test(metrics)
        return metrics

    @Task(expand=True)
    def evaluate(
        self, _: RoleInstanceID, update: Any = None, part: str | None = None, scores: Sequence[str] = ()
    ) -> dict[str, Any]:
        """Test a model, and return `{"data_size": 120, "metrics": {...}}`.

        If the algorithm gives this role its own model, that model is tested. Otherwise, it is the model with
        the parameters in `update`. For names missing in `update`, the current values of this role's model are
        used. This role's model is not changed.

        If there is a `dataset_validation`, it is used unless `part` is `test`, and the answer names the
        `part`. With `scores`, the answer has the counts of a `Tally` as `tally`. The answer for the part
        `test` has `has_groups` if its samples are not independent, since they were read with `group`.
        """
        self.require_public()
        self.require(part in (None, "test"), f"'part' is {part!r}; write test, or leave it out")
        validation = None if part else validation_data(self)
        validates, data = (False, self.dataset_test) if validation is None else (True, validation)
        answer: dict[str, Any] = {"part": part or "validation"} if part or validates else {}
        with self.lock, self._tested(update):
            if data.implemented and count_samples(data()) == 0:
                return {"data_size": 0, "metrics": {}, **answer}
            metrics, size = self._test(data)
            if scores:
                answer["tally"] = Tally(scores).count(self.model(), data()).to_message()
            if part == "test" and has_groups(data()):
                answer["has_groups"] = True
        self._report_test(metrics)
        return {"data_size": size, "metrics": metrics if size else {}, **answer}

    def _report_test(self, metrics: dict[str, Any]) -> None:
        self.test_completed.emit(args=metrics)

    @cached_property
    def _test_passes(self) -> Passes:
        return Passes()

    def _test(self, data: Element[Any]) -> tuple[dict[str, Any], int]:
        """Return the metrics of the model, and the number of samples."""
        if not data.implemented:
            raise TypeError(f"role {self.name!r} cannot test: its element 'dataset-test' is not implemented")
        model = self.model()
        if not isinstance(model, Testable):
            raise TypeError(
                f"role {self.name!r} cannot test: {type(model).__qualname__} has no method 'test'"
            )
        with self._test_passes.over(data()) as dataset, as_client(self, dataset):
            metrics = model.test(dataset)
        return metrics, 1 if self._test_passes.samples is None else self._test_passes.samples

    def _receive(self, caller: RoleInstanceID, update: Any) -> frozenset[Any]:
        """Load parameters like `_start_from`, or with `apply_update` if that does more."""
        if declared(self, "only_sets_params"):
            return self._start_from(update)
        self.apply_update(caller, {}, {"update": update})  # type: ignore[call-arg]  # as a handler
        return frozenset()

    def _start_from(self, update: Any) -> frozenset[Any]:
        """Load parameters that a server sent. Parameters missing in `update` keep their values.

        Return the names of the parameters that were replaced, if they have names.
        """
        model = self.model()
        if not isinstance(update, Mapping):
            model.set_params(update)
            return frozenset()
        if self._names is None:
            self._names = names_of(model)
        load_params(model, update, self._names)
        return self._names & update.keys()

    @contextmanager
    def _tested(self, update: Any) -> Iterator[None]:
        """Make the model that is to be evaluated available as `model` within the context."""
        if update is None:
            yield
        else:
            with self._model_kept():
                self._start_from(update)
                yield

    @contextmanager
    def _model_kept(self) -> Iterator[None]:
        """Restore the model at the end, including the state of its optimiser if it is `Stateful`."""
        model = self.model()
        if isinstance(model, Stateful):
            state = model.state_dict()
            try:
                yield
            finally:
                model.load_state_dict(state)
        else:
            params = copy.deepcopy(model.get_params())
            try:
                yield
            finally:
                model.set_params(params)
