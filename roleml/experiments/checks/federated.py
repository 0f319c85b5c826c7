"""Checks for options of federated learning that would make a run fail."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection
from functools import partial
from typing import Any, TypeVar

from roleml.core.context import RoleInstanceID
from roleml.experiments.checks.findings import Code
from roleml.experiments.checks.fitting import ActorView, Check, Hosted
from roleml.library.algorithms import Algorithm, make_algorithm
from roleml.library.architectures import Coordinator
from roleml.library.compat import declared
from roleml.library.federated.aggregator import (
    MERGER_HINT,
    CollectiveAggregator,
    WeightedCollectiveAggregator,
    objection_to_sum,
)
from roleml.library.federated.compat import mode_warning
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.schedules import Schedule
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.mergers.robust import (
    CoordinateMedian,
    MultiKrum,
    RobustMerger,
    TrimmedMean,
)
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.library.rounds.metrics import CLIENTS, mode_of, plain_name
from roleml.library.rounds.presence import CLIENT
from roleml.library.rounds.scores import SCORES
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort, Stage
from roleml.shared.collections.merger import KeyValueMerger, ValueMerger
from roleml.shared.errors import option_of
from roleml.shared.suggestions import did_you_mean

__all__ = ["check_rounds"]

T = TypeVar("T")


def check_rounds(check: Check) -> None:
    """Check the options of all coordinators, and of the roles that they use."""
    for actor in check.actors.values():
        for hosted in actor.roles.values():
            if hosted.cls is not None and issubclass(hosted.cls, BaseCoordinator):
                _Rounds(check, actor, hosted).check()


class _Rounds:
    """The check of one coordinator's rounds. It adds each error to the findings, at the option concerned."""

    def __init__(self, check: Check, actor: ActorView, coordinator: Hosted) -> None:
        self._check = check
        self._actor = actor
        self._coordinator = coordinator

    def check(self) -> None:
        options = self._coordinator.options
        if not self._reported(options.get("metric")):
            return
        for name, make in (
            ("algorithm", make_algorithm),
            ("clients", Schedule),
            ("updates", Pipeline),
        ):
            if name in options and self._tried(self._coordinator, partial(make, options[name]), name) is None:
                return
        cls = FLCoordinator if issubclass(self._coordinator.cls or object, FLCoordinator) else Coordinator
        coordinator = self._tried(self._coordinator, partial(_made, cls, self._coordinator))
        if coordinator is None:
            return
        if isinstance(coordinator, FLCoordinator):
            self._check_cohorts(coordinator)
        self._check_algorithm(coordinator.algorithm)
        self._check_updates(coordinator.updates)
        self._check_delay(coordinator.updates)
        self._check_rounding(coordinator.updates)
        self._check_tests(coordinator)

    def _check_cohorts(self, coordinator: FLCoordinator) -> None:
        """Check the number of clients in each round, and the schedules."""
        rounds = coordinator.rounds or 1
        self._tried(self._coordinator, partial(coordinator.clients.require_rounds, rounds), "clients")
        members = self._actor.members(CLIENT)
        for clients in coordinator.clients.values if members else ():  # else they join during the run
            planned = self._tried(
                self._coordinator, partial(_plan, coordinator, clients, len(members), rounds)
            )
            if planned is None or not self._merges(coordinator, *planned):
                break
        configurator = self._actor.roles.get("configurator")
        if configurator is not None and configurator.cls is ClientConfigurator:
            made = self._tried(configurator, partial(_made, ClientConfigurator, configurator))
            for name, schedule in made.schedules.items() if made else ():
                self._tried(configurator, partial(schedule.require_rounds, rounds), name)

    def _check_rounding(self, pipeline: Pipeline) -> None:
        """Warn if a step loses precision for nothing."""
        for spec in pipeline.specs if pipeline.secure else ():
            if spec.cls.stage == Stage.ROUND:
                text = (
                    f"{spec.name!r} saves no bytes before 'secure-sum'; give that step fewer 'bits' instead"
                )
                self._check.warn((*self._coordinator.path, "options", "updates"), text, Code.ROUNDS)

    def _check_delay(self, pipeline: Pipeline) -> None:
        """Warn if the server's optimiser amplifies changes that arrive many rounds late."""
        aggregator = self._actor.roles.get("aggregator")
        if aggregator is None or not aggregator.options.get("optimizer"):
            return
        if any(step.scattered and step.feedback for step in pipeline.steps):
            text = (
                "'random-k' delays each change by about 1 / share rounds, so the server's optimiser may "
                "diverge; use a third of its usual 'lr', or 'top-k'"
            )
            self._check.warn((*aggregator.path, "options", "optimizer"), text, Code.ROUNDS)

    def _merges(self, coordinator: FLCoordinator, cohort: Cohort, quorum: int) -> bool:
        """Check that the merger suits its aggregator and noise, and that it gets enough models."""
        aggregator = self._actor.roles.get("aggregator")
        merger = aggregator.impls.get("merger") if aggregator else None
        cls = merger and (merger.constructor if isinstance(merger.constructor, type) else merger.cls)
        if aggregator is None or merger is None or not isinstance(cls, type):
            return True
        if not issubclass(cls, ValueMerger | KeyValueMerger):
            return True
        parameters = inspect.signature(cls).parameters
        weighted = "weights" in parameters
        # other mergers may have another name for the weights, or work both ways
        is_clear = parameters["weights"].default is inspect.Parameter.empty if weighted else not parameters
        is_clear |= declared(cls, "merges_only_models")
        wrong = CollectiveAggregator if weighted else WeightedCollectiveAggregator
        if is_clear and aggregator.cls is wrong and "weights" not in merger.constructor_args:
            self._error(
                aggregator, f"{cls.__name__} {'needs' if weighted else 'takes no'} weights; {MERGER_HINT}"
            )
            return False
        if coordinator.updates.secure and (text := objection_to_sum(cls)):
            self._error(aggregator, text)
            return False
        if coordinator.updates.private and not issubclass(cls, ArrayDictAverager | WeightedArrayDictAverager):
            text = f"noise protects clients in a mean, and the merger is {cls.__name__}; use "
            text += "the algorithm 'fedavg'" if self._check.is_short else "'average'"
            self._error(aggregator, text)
            return False
        if coordinator.updates.scattered and issubclass(cls, RobustMerger):
            text = (
                f"with 'random-k', each client sends other numbers, which {cls.__name__} cannot compare; use "
                "the merger 'average'"
            )
            self._error(aggregator, text)
            return False
        if "top-k" in coordinator.updates.names and issubclass(cls, CoordinateMedian | TrimmedMean):
            text = (
                f"{cls.__name__} changes only numbers that most clients send, which are few with 'top-k'; "
                "use a large 'share', or the merger 'average'"
            )
            self._check.warn(aggregator.path, text, Code.ROUNDS)
        if cls in (CoordinateMedian, TrimmedMean):
            robust = self._tried(aggregator, partial(cls, **merger.constructor_args))
            if robust is None:
                return False
            if (warning := robust.why_plain_mean(quorum)) is not None:
                self._check.warn(aggregator.path, warning, Code.ROUNDS)
        if issubclass(cls, MultiKrum):
            made = self._tried(aggregator, partial(cls, **merger.constructor_args))
            if made is None:
                return False
            if cohort.at_least < made.least:
                text = (
                    f"{cls.__name__} needs {made.least} models to tolerate {made.f} bad ones, and a round "
                    f"may end with {cohort.at_least}; select enough, and write 'at_least: {made.least}'"
                )
                self._error(self._coordinator, text, "at_least")
                return False
        return True

    def _check_algorithm(self, algorithm: Algorithm) -> None:
        """Check that the clients may use the algorithm, and that it can train their models."""
        name = algorithm.spec["type"]
        for client in self._clients().values():
            model = client.impls.get("model")
            if isinstance(cls := model.cls if model else None, type):
                try:
                    algorithm.require_hooks(cls)
                except TypeError as error:
                    text = (
                        f"{name} cannot train this model: it changes each step of the optimiser, so it needs "
                        "a torch module as 'model', such as my_app.CNN. For other models, choose fedavg, "
                        "fedavgm or fedadam, which work at the server"
                    )
                    self._error(self._coordinator, text if self._check.is_short else str(error), "algorithm")
                    return
            if client.cls is EpochTrainer and algorithm.options():
                trainer = self._tried(client, partial(_made, EpochTrainer, client), "algorithms")
                if trainer is not None and name not in trainer.algorithms:
                    text = f"the server uses the algorithm {name!r}; allow it with 'algorithms: [{name}]'"
                    self._error(client, text, "algorithms")
                    return

    def _check_updates(self, pipeline: Pipeline) -> None:
        """Check that the clients accept the steps for their updates."""
        server = RoleInstanceID(self._actor.name, str(self._coordinator.path[-1]))
        for member, client in self._clients().items():
            if client.cls is not EpochTrainer:
                continue
            trainer = self._tried(client, partial(_made, EpochTrainer, client), "updates")
            if trainer is None:
                return
            if text := trainer.updates.objection(member, server, pipeline.request()):
                self._error(client, text, "updates")
                return

    def _check_tests(self, coordinator: BaseCoordinator) -> None:
        """Check that the model is tested, also with the metric that defines the best round."""
        if coordinator.evaluate_every:
            testers = self._clients().values()
            if testers and not any(map(_can_test, testers)):
                text = (
                    "'evaluate_every' needs clients that test the model, but none has the element "
                    "'dataset-test'; configure it"
                )
                self._error(self._coordinator, text, "evaluate_every")
                return
        metric = coordinator.goal.metric
        if metric is not None and mode_of(metric) is None and self._coordinator.options.get("mode") is None:
            self._check.warn(
                (*self._coordinator.path, "options", "metric"), mode_warning(metric), Code.ROUNDS
            )
        if metric is None or metric.startswith(CLIENTS):
            return
        if coordinator.algorithm.partial is True:
            text = (
                f"the server cannot measure {metric!r}: with the algorithm "
                f"{coordinator.algorithm.spec['type']!r}, the clients keep a part of the model; use "
                f"'{CLIENTS}{metric}' and 'evaluate_every'"
            )
            self._error(self._coordinator, text, "metric")
        elif not _can_test(self._coordinator):
            text = (
                f"no role reports {metric!r}, as the coordinator has no element 'dataset' to test on; "
                f"add it, or use '{CLIENTS}{metric}' and 'evaluate_every'"
            )
            self._error(self._coordinator, text, "metric")

    def _reported(self, metric: Any) -> bool:
        """Check that the models report a metric, if their classes list what they report."""
        if not isinstance(metric, str):
            return True
        name = metric.removeprefix(CLIENTS)
        testers = [self._coordinator] if name == metric else self._clients().values()
        known = {reported for tester in testers for reported in _metrics(tester)}
        if not known or not known.isdisjoint({name.split(".")[0], plain_name(name).split(".")[0]}):
            return True
        if plain_name(name) in (self._coordinator.options.get("scores") or ()):
            return True
        hint = f"; to measure it, add 'scores: [{plain_name(name)}]'" if plain_name(name) in SCORES else ""
        self._error(
            self._coordinator, f"no role reports {metric!r}{did_you_mean(name, known)}{hint}", "metric"
        )
        return False

    def _clients(self) -> dict[RoleInstanceID, Hosted]:
        """Return the clients that are in the file."""
        found: dict[RoleInstanceID, Hosted] = {}
        for member in self._actor.members(CLIENT):
            actor = self._check.actors.get(member.instance.actor_name)
            client = actor.roles.get(member.instance.instance_name) if actor else None
            found |= {member.instance: client} if client else {}
        return found

    def _tried(self, hosted: Hosted, make: Callable[[], T], option: str = "") -> T | None:
        """Return the result of a function. If it fails, add an error at the option concerned."""
        try:
            return make()
        except (ValueError, TypeError, ImportError, AttributeError) as error:
            self._error(hosted, str(error), option or option_of(error))
            return None

    def _error(self, hosted: Hosted, text: str, option: str = "") -> None:
        path = (*hosted.path, "options", option) if option in hosted.options else hosted.path
        self._check.error(path, text, Code.ROUNDS)


def _can_test(hosted: Hosted) -> bool:
    """Tell whether a role has test data. Roles without the library's element for it may have some."""
    element = (
        "dataset" if hosted.cls is not None and issubclass(hosted.cls, BaseCoordinator) else "dataset-test"
    )
    return (
        hosted.cls is None
        or element not in hosted.cls.elements
        or not {element, "dataset-validation"}.isdisjoint(hosted.impls)
    )


def _metrics(hosted: Hosted) -> Collection[str]:
    """Return the names of the metrics that a role's model reports, if the class that tests lists them."""
    model = hosted.impls.get("model")
    names: Collection[str] = declared(model.cls, "test_metrics") if model else ()
    return names


def _plan(coordinator: FLCoordinator, clients: Any, known: int, rounds: int) -> tuple[Cohort, int]:
    """Return whom a round asks, and its quorum. Raise ValueError if it cannot begin."""
    cohort, quorum = coordinator.plan(clients, known, rounds)
    coordinator.updates.end(cohort)
    return cohort, quorum


def _made(cls: type[T], hosted: Hosted) -> T:
    """Create the library's role with those options that it has. A subclass may have others."""
    known = inspect.signature(cls).parameters
    return cls(**{name: value for name, value in hosted.options.items() if name in known})
