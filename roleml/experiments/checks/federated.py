"""Checks for options of federated learning that would make a run fail."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Collection
from functools import partial
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.experiments.checks.consistency import ActorView, Check, RoleView
from roleml.experiments.checks.findings import Code
from roleml.library.algorithms import Algorithm, make_algorithm
from roleml.library.architectures import Coordinator
from roleml.library.architectures.hierarchy import EdgeAggregator, Root
from roleml.library.declarations import declared
from roleml.library.federated.aggregator import (
    MERGER_HINT,
    CollectiveAggregator,
    WeightedCollectiveAggregator,
)
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.mergers.robust import (
    CoordinateMedian,
    MultiKrum,
    TrimmedMean,
    merger_factory,
)
from roleml.library.rounds.clients.participation import Participation
from roleml.library.rounds.clients.presence import CLIENT
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.library.rounds.metrics import CLIENTS, plain_name
from roleml.library.rounds.schedules import Schedule
from roleml.library.rounds.sums.merger_rules import conflict_with_steps, sparse_update_warning
from roleml.library.scoring.tally import SCORES
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.updates.downloads import read_downloads
from roleml.library.updates.pipeline import STEPS, Pipeline
from roleml.library.updates.step import Cohort, Stage
from roleml.shared.collections.merger import KeyValueMerger, ValueMerger
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_of
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean

_ADAPTIVE = ("fedadam", "fedyogi", "fedadagrad")
#: the share of the numbers in a download below which these server optimisers, and `random-k`, get a warning
_LEAST_SHARE = 0.1


def check_rounds(check: Check) -> None:
    """Check the options of each coordinator in a configuration, and of its clients and aggregator.

    Errors and warnings are added to `check.findings`.
    """
    for actor in check.actors.values():
        for role in actor.roles.values():
            if role.cls is not None and issubclass(role.cls, BaseCoordinator):
                _CoordinatorCheck(check, actor, role).check()


class _CoordinatorCheck:
    """The check of one coordinator's rounds. It adds each error to the findings, at the option concerned."""

    def __init__(self, check: Check, actor: ActorView, coordinator: RoleView) -> None:
        """Prepare to check the role `coordinator` of `actor`, and to report to `check.findings`."""
        self._check = check
        self._actor = actor
        self._coordinator = coordinator

    def check(self) -> None:
        """Build a coordinator from the configured options, and report those that would make a run fail."""
        options = self._coordinator.options
        if not self._check_metric_name(options.get("metric")):
            return
        parsed: dict[str, Any] = {}
        for name, parse in (
            ("algorithm", make_algorithm),
            ("clients", Schedule),
            ("updates", Pipeline),
        ):
            if name in options:
                parsed[name] = self._call_or_report(self._coordinator, partial(parse, options[name]), name)
                if parsed[name] is None:
                    return
        if issubclass(self._coordinator.cls or object, FLCoordinator):
            cls: type[BaseCoordinator] = FLCoordinator
        else:
            cls = Coordinator
        build = partial(_build_role, cls, self._coordinator, algorithm=parsed.get("algorithm"))
        coordinator = self._call_or_report(self._coordinator, build)
        if coordinator is None:
            return
        if isinstance(coordinator, FLCoordinator):
            self._check_cohorts(coordinator)
        else:
            self._check_merger_option(coordinator.updates)
        self._check_algorithm(coordinator.algorithm)
        self._check_updates(coordinator.updates)
        self._check_delay(coordinator.updates)
        self._check_rounding(coordinator.updates)
        self._check_downloads(coordinator.updates)
        self._check_evaluation(coordinator)

    def _check_cohorts(self, coordinator: FLCoordinator) -> None:
        """Check that each configured cohort size is possible, and that schedules fit the number of rounds."""
        rounds = coordinator.rounds or 1
        self._call_or_report(
            self._coordinator, partial(coordinator.clients.require_rounds, rounds), "clients"
        )
        members = self._actor.members(CLIENT)
        cohort_sizes = coordinator.clients.values if members else ()  # else clients join during the run
        for clients in cohort_sizes:
            planned = self._call_or_report(
                self._coordinator, partial(_plan_round, coordinator, clients, len(members), rounds)
            )
            if planned is None or not self._check_merger(coordinator, *planned):
                break
        configurator = self._actor.roles.get("configurator")
        if configurator is not None and configurator.cls is ClientConfigurator:
            built = self._call_or_report(configurator, partial(_build_role, ClientConfigurator, configurator))
            if built is None:
                return
            for name, schedule in built.schedules.items():
                self._call_or_report(configurator, partial(schedule.require_rounds, rounds), name)

    def _check_rounding(self, pipeline: Pipeline) -> None:
        """Warn if updates are quantised before secure aggregation, where that saves no bytes."""
        if not pipeline.secure:
            return
        for spec in pipeline.specs:
            if spec.cls.stage == Stage.ROUND:
                text = (
                    f"{spec.name!r} saves no bytes before 'secure-sum'; give that step fewer 'bits' instead"
                )
                self._check.warn((*self._coordinator.path, "options", "updates"), text, Code.ROUNDS)

    def _check_delay(self, pipeline: Pipeline) -> None:
        """Warn if a server optimiser is combined with `random-k`, whose delayed changes it may amplify."""
        aggregator = self._actor.roles.get("aggregator")
        if aggregator is None or not aggregator.options.get("optimizer"):
            return
        if any(step.scattered and step.feedback for step in pipeline.steps):
            text = (
                "'random-k' delays each change by about 1 / share rounds, so the server's optimiser may "
                "diverge; use a third of its usual 'lr', or 'top-k'"
            )
            self._check.warn((*aggregator.path, "options", "optimizer"), text, Code.ROUNDS)

    def _check_downloads(self, updates: Pipeline) -> None:
        """Check the steps for downloads, and warn if they delay changes that matter for many rounds."""
        role = self._coordinator
        if "downloads" not in role.options or not _has_our_downloads(role):
            return
        pipeline = self._call_or_report(
            role,
            lambda: Pipeline(read_downloads(role.options["downloads"], updates.specs), of_changes=True),
            "downloads",
        )
        holder = self._actor.roles.get("aggregator", role)
        optimizer = holder.options.get("optimizer")
        name = value_at(optimizer, "type") or optimizer
        for spec in pipeline.specs if pipeline else ():
            if spec.name not in STEPS or spec.arguments.get("share", 1) >= _LEAST_SHARE:
                continue
            if name in _ADAPTIVE:
                cause = f"{name} moves nearly all weights in each round"
            elif spec.name == "random-k":
                cause = "'random-k' delays even the largest changes"
            else:
                continue
            text = (
                f"{cause}, and 'downloads' sends only a share of {spec.arguments['share']:g}, which can cost "
                f"much accuracy; send at least {_LEAST_SHARE}, as 'small' does, or use int8 alone"
            )
            self._check.warn((*role.path, "options", "downloads"), text, Code.ROUNDS)

    def _check_merger(self, coordinator: FLCoordinator, cohort: Cohort, quorum: int) -> bool:
        """Check that the aggregation rule suits the aggregator, the update steps and the cohort size.

        Return False if an error was reported. For example, a median does not work with secure aggregation.
        """
        aggregator = self._actor.roles.get("aggregator")
        if aggregator is None or "merger" not in aggregator.impls:
            return True
        merger = aggregator.impls["merger"]
        if isinstance(merger.constructor, type):
            cls: object = merger.constructor
        else:
            cls = merger.cls
        if not isinstance(cls, type) or not issubclass(cls, ValueMerger | KeyValueMerger):
            return True
        parameters = signature_of(cls).parameters
        weighted = "weights" in parameters
        # other mergers may have another name for the weights, or work both ways
        if weighted:
            is_clear = parameters["weights"].default is inspect.Parameter.empty
        else:
            is_clear = not parameters
        is_clear |= declared(cls, "merges_only_models")
        if weighted:
            wrong: type = CollectiveAggregator
        else:
            wrong = WeightedCollectiveAggregator
        if is_clear and aggregator.cls is wrong and "weights" not in merger.constructor_args:
            self._error(
                aggregator, f"{cls.__name__} {'needs' if weighted else 'takes no'} weights; {MERGER_HINT}"
            )
            return False
        conflict = conflict_with_steps(cls, coordinator.updates)
        if conflict:
            self._error(aggregator, conflict)
            return False
        self._warn_of_sparse_updates(aggregator, cls, coordinator.updates)
        if cls in (CoordinateMedian, TrimmedMean):
            robust = self._call_or_report(aggregator, partial(cls, **merger.constructor_args))
            if robust is None:
                return False
            is_drawn = cohort.probability is not None and cls is TrimmedMean  # such a round has no quorum
            reason = robust.why_plain_mean(int(cohort.wanted) if is_drawn else quorum)
            if reason and cls is TrimmedMean:
                self._error(aggregator, reason)
                return False
            if reason:
                self._check.warn(aggregator.path, reason, Code.ROUNDS)
        if issubclass(cls, MultiKrum):
            krum: Any = self._call_or_report(aggregator, partial(cls, **merger.constructor_args))
            if krum is None:
                return False
            if cohort.at_least < krum.least:
                text = (
                    f"{cls.__name__} needs {krum.least} models to tolerate {krum.f} bad ones, and a round "
                    f"may end with {cohort.at_least}; select so many, and write 'at_least: {krum.least}'"
                )
                self._error(self._coordinator, text, "at_least")
                return False
        return True

    def _check_merger_option(self, steps: Pipeline) -> None:
        """Check the option `merger` of a `Coordinator`, or of the edge aggregators below it."""
        roles = (role for actor in self._check.actors.values() for role in actor.roles.values())
        aggregators = [role for role in roles if issubclass(role.cls or object, EdgeAggregator)]
        for role in (self._coordinator, *aggregators):
            make = self._call_or_report(role, partial(merger_factory, role.options.get("merger")), "merger")
            if make is not None:
                self._warn_of_sparse_updates(role, type(self._call_or_report(role, make, "merger")), steps)
                return

    def _warn_of_sparse_updates(self, role: RoleView, merger: type, steps: Pipeline) -> None:
        """Warn at `role` if its merger would discard most of the numbers that the steps leave."""
        warning = sparse_update_warning(merger, steps)
        if warning:
            self._check.warn(role.path, warning, Code.ROUNDS)

    def _check_algorithm(self, algorithm: Algorithm) -> None:
        """Report an error if the clients do not allow the algorithm, or it cannot train their models."""
        name = algorithm.spec["type"]
        for client in self._clients().values():
            model = client.impls.get("model")
            if model is not None and isinstance(model.cls, type):
                try:
                    algorithm.require_hooks(model.cls)
                except TypeError as error:
                    text = (
                        f"{name} cannot train this model: it changes each step of the optimiser, so it needs "
                        "a torch module as 'model', such as my_app.CNN. For other models, choose fedavg, "
                        "fedavgm or fedadam, which work at the server"
                    )
                    self._error(self._coordinator, text if self._check.is_short else str(error), "algorithm")
                    return
            if client.cls is EpochTrainer and algorithm.options():
                trainer = self._call_or_report(
                    client, partial(_build_role, EpochTrainer, client), "algorithms"
                )
                if trainer is not None and name not in trainer.algorithms:
                    text = f"the server uses the algorithm {name!r}; allow it with 'algorithms: [{name}]'"
                    self._error(client, text, "algorithms")
                    return

    def _check_updates(self, pipeline: Pipeline) -> None:
        """Report an error if a client would refuse the server's update steps, such as compression."""
        server = RoleInstanceID(self._actor.name, str(self._coordinator.path[-1]))
        checked = None
        for member, client in self._clients().items():
            if client.cls is not EpochTrainer or repr(client.options) == checked:
                continue
            checked = repr(client.options)  # thousands of clients may have the same
            trainer = self._call_or_report(client, partial(_build_role, EpochTrainer, client), "updates")
            if trainer is None:
                return
            text = trainer.updates.objection(member, server, pipeline.request())
            if text:
                self._error(client, text, "updates")
                return

    def _check_evaluation(self, coordinator: BaseCoordinator) -> None:
        """Check that some role has the test data for the coordinator's `evaluate_every` and `metric`."""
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
        if metric is None or metric.startswith(CLIENTS):
            return
        if coordinator.algorithm.partial is True:
            text = (
                f"the server cannot measure {metric!r}: with the algorithm "
                f"{coordinator.algorithm.spec['type']!r}, the clients keep part of the model; use "
                f"'{CLIENTS}{metric}' and 'evaluate_every'"
            )
            self._error(self._coordinator, text, "metric")
        elif not _can_test(self._coordinator):
            text = (
                f"no role reports {metric!r}, as the coordinator has no element 'dataset' to test on; "
                f"add it, or use '{CLIENTS}{metric}' and 'evaluate_every'"
            )
            self._error(self._coordinator, text, "metric")

    def _check_metric_name(self, metric: Any) -> bool:
        """Report an error and return False if no model reports the coordinator's `metric`.

        Only models whose classes list their metrics can be checked.
        """
        if not isinstance(metric, str):
            return True
        name = metric.removeprefix(CLIENTS)
        if name == metric:
            testers: Collection[RoleView] = [self._coordinator]
        else:
            testers = self._clients().values()
        known = {reported for tester in testers for reported in _metrics(tester)}
        if not known or not known.isdisjoint({name.split(".")[0], plain_name(name).split(".")[0]}):
            return True
        if plain_name(name) in (self._coordinator.options.get("scores") or ()):
            return True
        hint = ""
        if plain_name(name) in SCORES:
            hint = f"; to measure it, add 'scores: [{plain_name(name)}]'"
        self._error(
            self._coordinator, f"no role reports {metric!r}{did_you_mean(name, known)}{hint}", "metric"
        )
        return False

    def _clients(self) -> dict[RoleInstanceID, RoleView]:
        """Return the coordinator's client roles that this configuration defines."""
        clients: dict[RoleInstanceID, RoleView] = {}
        for member in self._actor.members(CLIENT):
            actor = self._check.actors.get(member.instance.actor_name)
            if actor is not None and member.instance.instance_name in actor.roles:
                clients[member.instance] = actor.roles[member.instance.instance_name]
        return clients

    def _call_or_report[T](self, role: RoleView, function: Callable[[], T], option: str = "") -> T | None:
        """Return `function()`. If it raises, report the error at the role's `option`, and return None."""
        try:
            return function()
        except (ValueError, TypeError, ImportError, AttributeError) as error:
            self._error(role, str(error), option or option_of(error))
            return None

    def _error(self, role: RoleView, text: str, option: str = "") -> None:
        """Report an error at the role's `option`, or at the role itself if that option is not written."""
        if option in role.options:
            path = (*role.path, "options", option)
        else:
            path = role.path
        self._check.error(path, text, Code.ROUNDS)


def _has_our_downloads(role: RoleView) -> bool:
    """Return True if a role's option `downloads` is the library's. A subclass may give it its own meaning."""
    classes = (role.cls or object).__mro__
    declaring = (cls for cls in classes if "__init__" in vars(cls) and cls is not object)
    first = next((cls for cls in declaring if "downloads" in signature_of(cls).parameters), None)
    return first in (FLCoordinator, Root)


def _can_test(role: RoleView) -> bool:
    """Return False only if a role declares a test dataset, but is given no test or validation data."""
    if role.cls is not None and issubclass(role.cls, BaseCoordinator):
        element = "dataset"
    else:
        element = "dataset-test"
    return (
        role.cls is None
        or element not in role.cls.elements
        or not {element, "dataset-validation"}.isdisjoint(role.impls)
    )


def _metrics(role: RoleView) -> Collection[str]:
    """Return the names of the metrics that a role's model class declares, or none if it does not."""
    model = role.impls.get("model")
    names: Collection[str] = declared(model.cls, "test_metrics") if model else ()
    return names


def _plan_round(coordinator: FLCoordinator, clients: Any, available: int, rounds: int) -> tuple[Cohort, int]:
    """Return the cohort and the quorum of a round. Raises ValueError if such a round cannot begin.

    `clients` is the number or the fraction to select from the `available` clients.
    """
    cohort, quorum = coordinator.plan(clients, available, rounds)
    coordinator.updates.end(cohort)
    return cohort, quorum


def _build_role[T](cls: type[T], role: RoleView, **replacements: Any) -> T:
    """Instantiate the role class `cls` with those of a role's configured options that it accepts.

    `replacements` take the place of the options with their names.
    """
    parameters = signature_of(cls).parameters
    options = {name: value for name, value in role.options.items() if name in parameters}
    options.pop("downloads", None)  # `_check_downloads` knows whose option it is
    if cls is Coordinator and role.cls not in (None, cls):  # a subclass may give these its own meaning
        for name in vars(Participation()).keys() & signature_of(role.cls or cls).parameters.keys():
            options.pop(name, None)
    return cls(**options | replacements)
