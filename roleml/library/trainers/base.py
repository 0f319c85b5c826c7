"""The base class of all trainers: a model that can be read, replaced and tested."""

from __future__ import annotations

import copy
import threading
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager, nullcontext
from functools import cached_property, partial
from typing import Any

from roleml.core.actor.actor import is_simulated
from roleml.core.advisories import OptionalSearch
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Event, Service, Task
from roleml.core.role.elements import Element
from roleml.core.role.exceptions import CallerError
from roleml.library.data.generic.bases import IterableDataset
from roleml.library.data.generic.views import DatasetViewFactory
from roleml.library.declarations import declared
from roleml.library.models.bases import Kind, TrainableModel
from roleml.library.models.entries import Entries
from roleml.library.rounds.validation_data import validation_data
from roleml.library.scoring.paired import has_samples
from roleml.library.trainers.local_testing import LocalTester, within_sum
from roleml.library.trainers.local_training import ParamLoader
from roleml.library.trainers.personal import KeptLayers
from roleml.library.trainers.saved_state import params_to_save
from roleml.shared.training_time import run_at_device_speed


class BaseModelMaintainer(Role):
    """A role that keeps a model. Only one handler uses the model at a time: each one holds `lock`.

    Handlers of subclasses should do the same.
    """

    made_on_demand = True
    only_sets_params = True
    """True if `apply_update` does nothing else, so that a round may load the parameters without it."""
    evaluates_as_usual = True
    """True if `evaluate` does nothing else, so that a borrowed model need not be saved for each test."""
    tests_kept_layers = True
    """True if `evaluate` and `store_personal_model` apply `layers`, so that the best round can be tested."""
    #: at a site, the function that stores the personal model, which is then never sent
    on_personal_model: Callable[[Any], None] | None = None

    def __init__(self) -> None:
        super().__init__()
        self.lock = threading.RLock()
        self._param_loader = ParamLoader()
        #: the names of the parameters that the next update will replace before they are used. In a
        #: simulation, an idle trainer does not keep them: see `Freeable`.
        self.replaced_params: frozenset[Any] = frozenset()

    model: Element[Any] = Element(TrainableModel)
    dataset_test: Element[Any] = Element(
        IterableDataset, default_constructor=DatasetViewFactory, optional=True
    )
    dataset_validation: Element[Any] = Element(IterableDataset, optional=True)
    #: in a run with `deliver_as`, the delivered model that the final test also scores
    model_in_use: Element[Any] = Element(object, optional=True)
    #: all samples with the preprocessing of `model_in_use`, if that differs from the run's
    dataset_in_use: Element[Any] = Element(IterableDataset, optional=True)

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
        return {**params_to_save(self.model, self.logger), **self._kept_personal_layers.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore a state that `state_dict` returned."""
        if "model" in state_dict:
            self.model().set_params(state_dict["model"])
        self._kept_personal_layers.load_state_dict(state_dict)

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
            metrics = self.__tester.test(self.dataset_test)[0]
        self._report_test(metrics)
        return metrics

    @Task(expand=True, self_contained=True)
    def evaluate(
        self,
        _: RoleInstanceID,
        update: Any = None,
        part: str | None = None,
        scores: Sequence[str] = (),
        layers: str | None = None,
        personalize_with: Mapping[str, Any] | None = None,
    ) -> dict[str, Any]:
        """Test a model, and return `{"data_size": 120, "metrics": {...}}`.

        If the algorithm gives this role its own model, that model is tested. Otherwise, it is the model with
        the parameters in `update`. For names missing in `update`, the current values of this role's model are
        used, or those that `keep_personal_layers` has kept with the label `layers`. The model is not changed.
        `personalize_with` is the `spec` of an algorithm, whose `personalize_copy` first adapts that model.

        If there is a `dataset_validation`, it is used unless `part` is `test`, and the answer names the
        `part`. With `scores`, the answer has the counts of a `Tally` as `tally`. The answer for the part
        `test` has `has_groups` if its samples are not independent, since they were read with `group`.
        Without a `dataset_test`, that answer has `lacks_test_set`. With a `model_in_use`, it has the terms of
        the comparison as `paired`. If a required comparison fails, so does the test. Outside of
        simulations, `series` has the terms of `roleml.library.scoring.series_terms`.
        """
        self.require_public()
        with self.lock:
            loaded_model = self.__loaded(update, layers, personalize_with, is_charged=True)
            answer, metrics = self.__tester.evaluate(
                loaded_model, self.dataset_test, validation_data(self), part, scores
            )
            if part == "test" and answer["data_size"] and self.model_in_use.implemented:
                in_use = self.model_in_use()
                optional = OptionalSearch("the model in use", "this site does not compare the two models")
                with nullcontext() if in_use.is_required else optional:
                    own_data = self.dataset_in_use() if self.dataset_in_use.implemented else None
                    with self.__loaded(update, layers, personalize_with):
                        paired = in_use.compare(self.model(), self.dataset_test(), own_data)
                    if has_samples(paired) or within_sum.get():
                        answer["paired"] = paired
        if metrics is not None:
            self._report_test(metrics)
        return answer

    @Task(expand=True, self_contained=True)
    def store_personal_model(
        self,
        _: RoleInstanceID,
        update: Any,
        layers: str | None = None,
        personalize_with: Mapping[str, Any] | None = None,
    ) -> Any:
        """Store the model that `evaluate` tests for this `update`. A site keeps it, and returns None.

        Elsewhere, return the model's parameters for the caller to store, without those that `update` has set.
        """
        if self.on_personal_model is None and (self.private or not is_simulated(self)):
            self.require_public()
        with self.lock, self.__loaded(update, layers, personalize_with):
            if self.on_personal_model is not None:
                self.on_personal_model(self.model())
                return None
            params = self.model().get_params()
            if self._personal_state() is None and personalize_with is None and isinstance(params, Mapping):
                params = {name: value for name, value in params.items() if name not in update} or params
            return copy.deepcopy(params)

    @Task(expand=True, checkpoint=True, self_contained=True)
    def keep_personal_layers(
        self, _: RoleInstanceID, label: str, shared_names: Sequence[str], others: Sequence[str] = ()
    ) -> None:
        """Keep a copy of the model's entries that are not in `shared_names`, for a later test.

        Of the earlier copies, only those with the labels in `others` stay. No copy leaves this role.
        """
        with self.lock:
            self._kept_personal_layers.keep(self.model(), label, shared_names, others)

    @Task(expand=True, self_contained=True)
    def describe_personal(self, _: RoleInstanceID) -> dict[str, Any]:
        """Tell whether this role has a personal model (`has_model`), and which kept `layers` it can test."""
        self.require(
            not self.private, f"{self.id} protects its data, and sends nothing but updates with noise"
        )
        with self.lock:
            has_model = self._personal_state() is not None
            can_test_layers = declared(self, "tests_kept_layers") and not has_model
            labels = list(self._kept_personal_layers.by_label) if can_test_layers else []
        return {"has_model": has_model, "layers": labels}

    @cached_property
    def _kept_personal_layers(self) -> KeptLayers:
        return KeptLayers()

    def __loaded(
        self, update: Any, layers: str | None, spec: Mapping[str, Any] | None, *, is_charged: bool = False
    ) -> AbstractContextManager[None]:
        """Return a context in which the model is the one that `evaluate` tests.

        With `is_charged`, a simulated device needs time to personalise it with the algorithm `spec`.
        """
        adapt: Callable[[], None] | None = None
        if spec is not None:
            adapt = partial(self._personalize_before_test, spec)
            if is_charged:
                adapt = partial(run_at_device_speed.get(), adapt)
        return self.__tester.loaded(self.__with_layers(update, layers), self._personal_state(), adapt)

    def __with_layers(self, update: Any, label: str | None) -> Any:
        """Return a server's parameters with the kept layers of a label. Raises CallerError without them."""
        if label is None:
            return update
        kept = self._kept_personal_layers.by_label
        self.require(label in kept, f"{self.id} has not kept its personal layers of the chosen round")
        return {**copy.deepcopy(kept[label]), **update}

    def _report_test(self, metrics: dict[str, Any]) -> None:
        self.test_completed.emit(args=metrics)

    @cached_property
    def __tester(self) -> LocalTester:
        return LocalTester(self, self.model, self._param_loader)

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
        return self._param_loader.load(self.model(), update)

    def _personal_state(self) -> Any:
        """Return the state of a model that an algorithm keeps for this role alone, or None."""
        return None

    def _personalize_before_test(self, spec: Mapping[str, Any]) -> None:
        """Let the algorithm `spec` adapt the model to this role's training data."""
        raise CallerError(f"{self.id} cannot train with the algorithm {spec['type']!r}; use EpochTrainer")
