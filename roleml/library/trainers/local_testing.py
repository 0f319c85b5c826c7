"""A client's tests of a model on its own data. `LocalTrainer` is the counterpart for training."""

from __future__ import annotations

import copy
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from typing import Any

from roleml.core.actor.actor import is_simulated
from roleml.core.actor.elements import ElementInstance
from roleml.core.advisories import OptionalSearch
from roleml.core.role.base import Role
from roleml.core.role.elements import Element
from roleml.core.role.types import Stateful
from roleml.library.data.batching.batches import Batches
from roleml.library.data.divided_data import outliers_at_site
from roleml.library.data.generic.counting import Passes, count_samples, shown_pass
from roleml.library.data.generic.views import DatasetViewFactory
from roleml.library.data.series_data import SeriesShare
from roleml.library.floors import floors
from roleml.library.models.bases import Testable
from roleml.library.prediction.calibration import Calibration
from roleml.library.prediction.flag_counts import flag_terms
from roleml.library.scoring.series_terms import seasonal_terms
from roleml.library.scoring.single_pass import ScoredTest
from roleml.library.scoring.tally import Tally
from roleml.library.scoring.uncertainty import has_groups
from roleml.library.trainers.current_client import as_client
from roleml.library.trainers.local_training import ParamLoader
from roleml.library.trainers.personal import explaining_personal_form

_is_restored_later: ContextVar[bool] = ContextVar("roleml_restored_later", default=False)
#: True while a trainer calls its own handlers, whose answers then leave it only in a secure sum
within_sum: ContextVar[bool] = ContextVar("within_sum", default=False)


class LocalTester:
    """The tests of one client. Use it in one thread at a time."""

    def __init__(self, role: Role, get_model: Callable[[], Any], loader: ParamLoader) -> None:
        self._role = role
        self._get_model = get_model
        self._loader = loader
        self._passes = Passes()

    def test(self, data: Element[Any], scores: Sequence[str] = ()) -> tuple[dict[str, Any], int, Tally]:
        """Return the model's metrics on a dataset, its samples (1 if unknown), and the tally of `scores`.

        Raises:
            TypeError: the dataset is not implemented, or the model cannot be tested.
        """
        name = self._role.name
        if not data.implemented:
            raise TypeError(f"role {name!r} cannot test: its element 'dataset-test' is not implemented")
        model = self._get_model()
        if not isinstance(model, Testable):
            raise TypeError(f"role {name!r} cannot test: {type(model).__qualname__} has no method 'test'")
        test = ScoredTest(model, scores)
        with (
            self._passes.over(data()) as dataset,
            as_client(self._role, dataset),
            shown_pass(self._role.id.actor_name, "testing", dataset),
        ):
            metrics = test.run(dataset)
        if self._passes.samples is None:
            return metrics, 1, test.tally
        return metrics, self._passes.samples, test.tally

    @contextmanager
    def loaded(self, update: Any, personal: Any, adapt: Callable[[], None] | None = None) -> Iterator[None]:
        """Give the model an algorithm's `personal` state, or else the parameters in `update`, within a block.

        If both are None, the model keeps its own. `adapt` may then train it, which is undone too.
        """
        if personal is None and update is None and adapt is None:
            yield
            return
        model = self._get_model()
        is_restored_later = personal is None and adapt is None and _is_restored_later.get()
        with nullcontext() if is_restored_later else restoring_model(model):
            if personal is not None:
                with explaining_personal_form(model, lambda: personal):
                    if hasattr(model, "load_state_dict"):
                        model.load_state_dict(personal)
                    else:
                        model.set_params(copy.deepcopy(personal))
            elif update is not None:
                self._loader.load(model, update)
            if adapt is not None:
                adapt()
            yield

    def evaluate(
        self,
        loaded_model: AbstractContextManager[None],
        test_data: Element[Any],
        validation_data: Element[Any] | None,
        part: str | None,
        scores: Sequence[str],
    ) -> tuple[dict[str, Any], dict[str, Any] | None]:
        """Return the answer to the task `evaluate`, and the metrics to report, or None if no test has run.

        `loaded_model` is a context from `loaded`, which has not been entered.
        """
        self._role.require(part in (None, "test"), f"'part' is {part!r}; write test, or leave it out")
        answer: dict[str, Any] = {"data_size": 0, "metrics": {}}
        data = test_data
        if part:
            answer["part"] = part
        elif validation_data is not None:
            answer["part"] = "validation"
            data = validation_data
        if part and _is_missing(test_data):
            return {**answer, "lacks_test_set": True}, None
        with loaded_model:
            if data.implemented and count_samples(data()) == 0:
                return answer, None
            metrics, samples, tally = self.test(data, scores)
            if scores:
                answer["tally"] = tally.to_message(with_pixels=is_simulated(self._role))
            if part == "test" and has_groups(data()):
                answer["has_groups"] = True
            # In a run that goes on, the sums of many rounds would tell which site has the outliers.
            if (part == "test" or floors().stops_at_outliers) and (outliers := outliers_at_site(data())):
                answer["outliers"] = outliers
            if part == "test" and not is_simulated(self._role):  # a simulation measures these on its data
                terms = self._series_terms(data(), scores)
                if terms:
                    answer["series"] = terms
        if samples:
            answer.update(data_size=samples, metrics=metrics)
        return answer, metrics

    def _series_terms(self, test_set: Any, scores: Sequence[str]) -> dict[str, Any]:
        """Return the terms of a forecast's seasonal baseline, or within a secure sum the counts of flags."""
        if not (isinstance(test_set, Batches) and isinstance(test_set.dataset, SeriesShare)):
            return {}
        data = test_set.dataset.data
        client = test_set.dataset.client
        with OptionalSearch("the seasonal baseline or the flagged share", "the result lacks it"):
            if data.forecasts is not None and scores:
                return seasonal_terms(data, test_set.dataset.part, client)
            if data.schema.reconstructs and within_sum.get():
                model = self._get_model()
                with as_client(self._role, test_set):
                    calibration = Calibration.measure(model, data, client, leaves_site=True)
                    return flag_terms(model, data, calibration, client)
        return {}


def _is_missing(data: Element[Any]) -> bool:
    """Return True if nobody has configured a dataset. Its default constructor would need arguments."""
    element: object = data
    return not data.implemented or (
        isinstance(element, ElementInstance) and element.has_only(DatasetViewFactory)
    )


@contextmanager
def without_restoring() -> Iterator[None]:
    """Let tests leave a server's parameters in their model, since the caller restores it if necessary."""
    token = _is_restored_later.set(True)
    try:
        yield
    finally:
        _is_restored_later.reset(token)


@contextmanager
def restoring_model(model: Any) -> Iterator[None]:
    """Restore a model after the block, including the state of its optimiser if it is `Stateful`."""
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
