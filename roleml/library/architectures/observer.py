"""The coordinator of clients that have a model each. It measures their models, and gives them none."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, ClassVar

from roleml.core.actor import rng_state
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.elements import Element
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.setup import Setup
from roleml.library.models.arrays import as_array, is_numeric, named
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.peers.consensus import spread
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.metrics import (
    CLIENTS,
    DISTANCE,
    MEAN_MODEL,
    OWN,
    PREFIXES,
    for_model,
    of_part,
    summary,
    worst_clients,
)
from roleml.library.rounds.results.evaluation import Evaluation
from roleml.library.rounds.results.personal_models import OwnModels
from roleml.library.rounds.results.stopping import Best, Progress
from roleml.library.rounds.round import Round
from roleml.shared.intervals import SEASONAL

#: the most models of clients that are tested on the observer's data: in a round, and for the result
SAMPLE = 32
LAST_SAMPLE = 100
_AT_CLIENTS = f"{CLIENTS}test_"


def _shapes_of(params: Any) -> dict[str, tuple[int, ...]]:
    """Return the shape of each entry of a model's parameters, by name."""
    return {name: tuple(getattr(value, "shape", ())) for name, value in named(params).items()}


def _has_shapes(params: Any, shapes: Mapping[str, tuple[int, ...]]) -> bool:
    """Return True if a model's parameters have all of these names, each with its shape."""
    return shapes.items() <= _shapes_of(params).items()


def _without_spread(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return the means among some metrics, without details such as `accuracy.worst`."""
    return {name: value for name, value in metrics.items() if "." not in name}


class Observer(Coordinator):
    """A coordinator whose `train_round` leaves each client's parameters in `models()`.

    The element `model` becomes their mean. The metrics also have the `distance` of the models from that mean.
    Each round has the mean of their scores, as `val_own_accuracy`.
    The result has the spread of their scores, as `test_own_accuracy.worst` and so on.
    """

    models: Element[OwnModels] = Element(OwnModels, default_constructor=OwnModels)

    scores_own_models: ClassVar[bool] = False
    """True if metrics such as `accuracy` are those of the clients' own models, and not of their mean."""

    has_equal_shapes: ClassVar[bool] = True
    """False if the clients' models differ in their shapes, as in distillation. Each client then tests its own
    model, there is no `distance`, and `model` becomes the mean of only those models that have its shapes.
    """

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.__means = Aggregation(self, weighted=False)
        self.__own_tests = Evaluation(self.aggregation, self._round_tests.scores)
        self.first_params: Any = None
        """The parameters with which the run has begun."""
        #: the models of the last round, and of those that may become the result
        self.__candidates: dict[int, dict[RoleInstanceID, Any]] = {}
        #: the round of the candidates that were last put into `models`
        self.__used: int | None = None

    @classmethod
    def configured(cls, setup: Setup, **options: Any) -> dict[str, Any]:
        """Return this role's configuration for `build`. The run then also saves `own-models.npz`."""
        metric = setup.options.get("metric")
        if metric and not cls.has_equal_shapes:
            every = setup.options.get("validate_every", 1)
            options = {"metric": CLIENTS + metric.removeprefix(CLIENTS), "evaluate_every": every, **options}
        role = setup.coordinator(cls, **options)
        if not cls.has_equal_shapes:
            if "records" in setup.uses:
                raise ValueError("only the clients can test its models, and 'of: records' forbids that")
            role["impl"] = {"model": role["impl"]["model"]}
        writer = "roleml.library.recorder.model_file.write_npz"
        role["impl"]["models"] = {"serializer": writer, "serializer_destination": "$run/own-models.npz"}
        return role

    def state_dict(self) -> dict[str, Any]:
        own = {"first": self.first_params, "candidates": dict(self.__candidates), "used": self.__used}
        return {**super().state_dict(), **own}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.first_params = state_dict["first"]
        self.__candidates = dict(state_dict["candidates"])
        self.__load_round(
            state_dict.get("used")
        )  # a complete run does not begin again, but writes its models

    def _weights_in_state(self, state_dict: Mapping[str, Any]) -> Any:
        """Return the parameters of a best round, or else the mean of the clients' last models."""
        params = super()._weights_in_state(state_dict)
        if params is not None or not state_dict["candidates"]:
            return params
        number = max(state_dict["candidates"])
        self.aggregation.describe(self.model())
        fitting = self.__fitting(state_dict["candidates"][number], state_dict["first"])
        return self.__means.average(self.model(), fitting, number=number)

    def __fitting(self, models: Mapping[RoleInstanceID, Any], first_params: Any) -> dict[RoleInstanceID, Any]:
        """Return those of the clients' models that have the shapes of the run's first parameters."""
        shapes = _shapes_of(self.aggregation.entries.trained(named(first_params)))
        return {client: params for client, params in models.items() if _has_shapes(params, shapes)}

    def _before_rounds(self) -> None:
        super()._before_rounds()
        assert self._progress is not None
        if not self._progress.rounds_done:
            self.first_params = copy_to_disk(self.aggregation.sent(self.model().get_params()))
            self.__candidates.clear()
        self.__load_round(self._progress.rounds_done - 1)

    def _test(self, this: Round) -> None:
        """Make `model` the mean of the clients' models, test it, and add their `distance` to the result."""
        distance = self.__load_mean(this.number) if self._has_model_of(this) else {}
        super()._test(this)
        if distance:
            this.result = {**(this.result or {}), **distance}

    def _adopt_models(self, progress: Progress) -> None:
        """Make `models()` those of the last round, although they have arrived after its end."""
        number = progress.rounds_done - 1
        self.__candidates[number] = dict(self.models())
        progress.result = {**(progress.result or {}), **self.__load_mean(number)}

    def __load_mean(self, number: int) -> dict[str, float]:
        """Make `model` the mean of the clients' models. Return the metric `distance`, if they have one."""
        fitting = self.__fitting(self.models(), self.first_params)
        if self.has_equal_shapes and len(fitting) < len(self.models()):
            raise ValueError(
                f"the model of {min(self.models().keys() - fitting.keys())} has other shapes than the run's; "
                f"write 'has_equal_shapes = False' in {type(self).__name__}"
            )
        if self.models() and not fitting:
            warn_once(self.logger, "no client has the shapes of the run's model, so use only own-models.npz")
        self.model().set_params(self.__means.average(self.model(), fitting, number=number))
        if self.models() and self.has_equal_shapes:
            return {DISTANCE: self.__consensus_distance()}
        return {}

    def _snapshot_models(self) -> Callable[[], None]:
        load_mean = super()._snapshot_models()
        own_models = dict(self.models())

        def load() -> None:
            load_mean()
            self.models().clear()
            self.models().update(own_models)

        return load

    def _tell(self, this: Round) -> None:
        """Keep the clients' models of this round and of the best ones, and report the round."""
        assert self._progress is not None
        rounds = [each.round for each in (self._progress.best, self._progress.runner_up) if each is not None]
        self.__candidates = {number: each for number, each in self.__candidates.items() if number in rounds}
        self.__candidates[this.number] = dict(self.models())
        self.__used = this.number
        super()._tell(this)

    def _test_on(self, dataset: Any, part: str | None) -> dict[str, Any]:
        """Test the mean model and a sample of the clients' own models on a dataset."""
        if not self.models():
            return super()._test_on(dataset, part)
        if self.scores_own_models and part == "test":
            mean = {MEAN_MODEL + name: each for name, each in super()._test_on(dataset, None).items()}
            return self.__test_own_models(LAST_SAMPLE, dataset, "test_", part) | of_part(part, mean)
        prefix = PREFIXES.get(part or "", "")
        if self.scores_own_models:
            own = self.__test_own_models(SAMPLE, dataset, prefix)
            return _without_spread(own) if part else own
        tested = super()._test_on(dataset, part)
        if part == "test" or not self.has_equal_shapes:
            return tested
        with rng_state.preserved():
            return tested | _without_spread(self.__test_own_models(SAMPLE, dataset, prefix + OWN))

    def _evaluate(self, part: str | None = None) -> dict[str, Any]:
        """Let the clients test the mean model. If only they have data, a round also tests their own ones."""
        test_mean_model = super()._evaluate
        if part == "test" or self.dataset.implemented or self._scored_models() is not None:
            return test_mean_model(part)
        tested: dict[str, Any] = {}
        if self._trains_during_tests:
            own = self.__test_at_owners(part, meanwhile=lambda: tested.update(test_mean_model(part)))
        else:
            tested = test_mean_model(part)
            own = self.__test_at_owners(part)
        return tested | _without_spread(own)

    @contextmanager
    def _with_model_of(self, best: Best) -> Iterator[None]:
        current = dict(self.models())
        used = self.__used
        self.__load_round(best.round)
        try:
            with super()._with_model_of(best):
                yield
        finally:
            self.__used = used
            self.models().clear()
            self.models().update(current)

    def _scored_models(self) -> OwnModels | None:
        if self.scores_own_models or not self.has_equal_shapes:
            return self.models()
        return None

    def _test_chosen(self, progress: Progress) -> dict[str, Any]:
        """Test the best round's mean model, and add the spread of the clients' own models."""
        if progress.best is not None:
            self.__load_round(progress.best.round)
        tested = super()._test_chosen(progress)
        if self._scored_models() is not None or not self.models():
            return tested
        if self.dataset.implemented:
            return tested | self.__test_own_models(LAST_SAMPLE, self.dataset(), f"test_{OWN}", "test")
        if any(name.startswith(CLIENTS) for name in tested):
            return tested | self.__test_at_owners("test")
        return tested

    def __test_at_owners(
        self, part: str | None, meanwhile: Callable[[], object] | None = None
    ) -> dict[str, Any]:
        """Let each client test its own model on its own data. Return metrics such as `val_own_loss`.

        `Evaluation.at_clients` explains the arguments.
        """
        metrics = self.__own_tests.at_clients(
            self.model(),
            part,
            goal=self.goal,
            timeout_s=self._test_timeout_s(),
            own=self.models(),
            meanwhile=meanwhile,
        )
        for name, actor in self.__own_tests.worst_clients.items():
            self._round_tests.worst_clients[for_model(name, OWN)] = actor
        return {for_model(name, OWN): value for name, value in metrics.items() if not name.endswith(SEASONAL)}

    def __test_own_models(
        self, most: int, dataset: Any, prefix: str, part: str | None = None
    ) -> dict[str, Any]:
        """Test at `most` so many models on the same data. Return the mean and the spread of each number.

        The names begin with `prefix`. With the `part` "test", the scores also have confidence intervals.
        """
        model = self.model()
        tests = {}
        clients = sorted(self.models())
        mean = copy_to_disk(model.get_params())
        try:
            for client in clients[:: math.ceil(len(clients) / most)]:
                model.set_params(self.models()[client])
                tested = of_part("test", super()._test_on(dataset, part))
                tests[client] = {name: each for name, each in tested.items() if isinstance(each, float)}
        finally:
            model.set_params(mean)
        metrics = summary([(1.0, each) for each in tests.values()], self.goal.mode_of)
        for name, actor in worst_clients(metrics, tests).items():
            self._round_tests.worst_clients[prefix + name.removeprefix(_AT_CLIENTS)] = actor
        found = {prefix + name.removeprefix(_AT_CLIENTS): each for name, each in metrics.items()}
        return {name: each for name, each in found.items() if name.count(".") < 2}  # no spread of an interval

    def __consensus_distance(self) -> float:
        """Return the root mean square difference between the clients' weights and their mean."""
        in_order = (each for _, each in sorted(self.models().items()))  # the last bits depend on it
        models = (self.aggregation.entries.trained(named(each) or {"": each}) for each in in_order)
        return spread([{name: as_array(v) for name, v in each.items() if is_numeric(v)} for each in models])

    def _leave_best_so_far(self) -> dict[str, Any] | None:
        result = super()._leave_best_so_far()
        if result is not None:
            self.__load_round(result.get("round", max(self.__candidates)))
        return result

    def __load_round(self, number: int | None) -> None:
        """Put the stored models of round `number` into `models()`. None leaves it empty."""
        self.__used = number
        self.models().clear()
        self.models().update({} if number is None else self.__candidates.get(number, {}))
