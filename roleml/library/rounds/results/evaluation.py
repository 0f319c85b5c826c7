"""The tests of a model that a server makes: with its own data, and at the clients."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import nullcontext
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import active_actor, warn_once
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Message
from roleml.library.algorithms.registry import (
    ALGORITHMS,
    has_personal_models,
    personalization_args,
    personalizes,
)
from roleml.library.data.batching.batches import Batches
from roleml.library.data.generic.counting import Passes, shown_pass
from roleml.library.data.tables.outliers import outlier_message
from roleml.library.floors import floors
from roleml.library.models.arrays import named
from roleml.library.models.observed import is_read_on_demand
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.backend import backend_of
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.metrics import (
    CLIENTS,
    COMPARISON,
    as_number,
    checked_test,
    failed_loss,
    of_part,
    plain_name,
    summary,
    worst_clients,
)
from roleml.library.rounds.results.stopping import Goal, Progress, Tests
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.secure_sums import SecureSums, checked_receipt
from roleml.library.scoring.by_client import ScoresByClient
from roleml.library.scoring.paired import checked_terms, paired_scores
from roleml.library.scoring.partial_sums import guarded_scores
from roleml.library.scoring.series_terms import (
    checked_seasonal_terms,
    flagged_shares,
    seasonal_scores,
    with_rounded_auc,
)
from roleml.library.scoring.single_pass import ScoredTest
from roleml.library.scoring.tally import PIXELS, Tally, check_scores
from roleml.library.scoring.uncertainty import interval_of_accuracy, intervals_of
from roleml.library.secure.means import columns_with_outliers, means_of
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.secure.vector import Arrays
from roleml.shared.accounting.scopes import measuring
from roleml.shared.deadline import Deadline


class NoTestSetError(RuntimeError):
    """No client has tested a model, since the clients have no `dataset_test`."""


def report_outliers(columns: Collection[str], logger: logging.Logger) -> None:
    """Name the columns in which any site has found outliers, but not these sites.

    Raises:
        ValueError: there are such columns, and the submitted run stops at them.
    """
    if not columns:
        return
    message = outlier_message(sorted(columns))
    if floors().stops_at_outliers:
        raise ValueError(message)
    warn_once(logger, message)


class Measuring:
    """The evaluation of a model, on local data or from clients' answers. `Tally` computes the `scores`."""

    def __init__(self, scores: Collection[str]) -> None:
        if isinstance(scores, str):
            self.scores = [scores]
        else:
            self.scores = list(scores)
        check_scores(self.scores)
        #: True once a client has measured a model on its part for validation
        self.clients_validate = False
        #: the last tests at the clients, with which `Goal.record` compares rounds on the same clients
        self.tests: Tests = {}
        #: the actor with the worst value of each metric, when that metric was last measured
        self.worst_clients: dict[str, str] = {}
        #: the clients whose answers are in the last test at the clients
        self._testers: set[RoleInstanceID] = set()
        self._passes = Passes()
        #: a client for each digest of a schema
        self._schemas: dict[str, object] = {}

    def here(self, model: Any, dataset: Any, part: str | None) -> dict[str, Any]:
        """Test a model on the server's data. The names of the metrics tell the `part`, if there is one.

        Metrics of the part `test` come with their confidence intervals: see `intervals_of`.
        """
        test = ScoredTest(model, self.scores, for_intervals=part == "test")
        return self._complete_metrics(self._run_test(test, dataset), test, dataset, part)

    def _run_test(self, test: ScoredTest, dataset: Any) -> dict[str, Any]:
        """Run a test on the server's data, and return the model's own metrics."""
        counted = self._passes.over(dataset) if isinstance(dataset, Iterator) else nullcontext(dataset)
        with counted as data, shown_pass(active_actor() or "", "testing", dataset, is_public=True):
            return {name: as_number(value) for name, value in test.run(data).items()}

    def _complete_metrics(
        self, own: dict[str, Any], test: ScoredTest, dataset: Any, part: str | None
    ) -> dict[str, Any]:
        """Return a model's `own` metrics with the scores and intervals of its test, named for the part."""
        metrics = own | test.tally.scores()
        if part == "test":
            metrics |= intervals_of(test.model, dataset, metrics, self.scores, test.predictions)
        return of_part(part, metrics)

    def request(self, part: str | None) -> dict[str, Any]:
        """Return the args of the clients' task `evaluate`. Trainers of one's own may accept none."""
        return {name: value for name, value in (("part", part), ("scores", self.scores)) if value}

    def of_clients(self, answers: Iterable[Answer], goal: Goal, logger: logging.Logger) -> dict[str, Any]:
        """Return the means and the spread of the clients' metrics, and the scores of all their samples.

        Raises:
            RuntimeError: the tests of all clients have failed.
        """
        tests: dict[str | None, dict[str, Any]] = {}
        tallies: dict[str | None, Tally] = {}
        clients_with_groups = []
        paired = []
        seasonal = []
        with_outliers: set[str] = set()

        def take(answer: Answer, part: str | None) -> None:
            size, metrics = checked_test(answer.value)
            paired_terms = checked_terms(answer.value.get("paired", {}))
            seasonal_terms = checked_seasonal_terms(answer.value.get("series", {}))
            if self.scores and size:
                tally = answer.value.get("tally")
            else:
                tally = None
            if self.scores and size:
                tallies.setdefault(part, Tally(self.scores)).add(tally)
                if plain_name(goal.metric or "") != "r2":  # only a comparison by r2 needs this large table
                    tally = {name: table for name, table in tally.items() if name != PIXELS}
            tests.setdefault(part, {})[str(answer.client)] = size, of_part(part, metrics), tally
            paired.append(paired_terms)
            if size:
                seasonal.append(seasonal_terms)
            if answer.value.get("has_groups"):
                clients_with_groups.append(answer.client)
            with_outliers.update(name for name, flag in named(answer.value.get("outliers")).items() if flag)

        self._dispatch_tests(answers, take, logger)
        report_outliers(with_outliers, logger)
        self.tests = tests
        found = summary([test[:2] for each in tests.values() for test in each.values()], goal.mode_of)
        for of_one_part in tests.values():
            by_client = {client: metrics for client, (_, metrics, _) in of_one_part.items()}
            self.worst_clients |= worst_clients(found, by_client)
        samples = sum(size for size, own, _ in tests.get("test", {}).values() if "test_accuracy" in own)
        if not clients_with_groups:  # else the interval would need the results of single groups
            found |= interval_of_accuracy(found, samples, f"{CLIENTS}test_accuracy")
        for part, tally in tallies.items():
            found |= of_part(
                part, {CLIENTS + name: value for name, value in tally.explained_scores().items()}
            )
        found |= of_part("test", {CLIENTS + name: value for name, value in seasonal_scores(seasonal).items()})
        return found | _comparison_in(paired)

    def of_sum(
        self,
        answers: Iterable[Answer],
        sums: SecureSums,
        logger: logging.Logger,
        everyone: Collection[RoleInstanceID] = (),
    ) -> dict[str, Any]:
        """Return the clients' mean metrics from a secure sum over their answers to `evaluate-for-sum`.

        At a hub, a sum that lacks some of `everyone` may have no scores by class: see `guarded_scores`.
        """
        receipts = self._receipts_by_part(answers, logger)
        found: dict[str, Any] = {}
        self.tests = tests = dict[str | None, dict[str, None]]()
        for part, held in receipts.items():
            try:
                total = sums.add_up(held)
            except TooFewClientsError as error:
                logger.warning("the clients' scores stay hidden: %s", error)
                continue
            for client, reason in total.failed.items():
                logger.warning("the scores of %s are not in the sum: %s", client, reason)
            self._testers -= held.keys() - set(total.clients)
            report_outliers(columns_with_outliers(total.values), logger)
            tests[part] = dict.fromkeys(map(str, total.clients))
            is_complete = self._testers >= set(everyone)
            found |= self._scores_of_sum(total.values, part, total.clients, is_complete=is_complete)
        return found

    def _receipts_by_part(
        self, answers: Iterable[Answer], logger: logging.Logger
    ) -> dict[str | None, dict[Any, Any]]:
        """Return each client's receipt from its answer to `evaluate-for-sum`, by the tested data split."""
        receipts: dict[str | None, dict[Any, Any]] = {}

        def take(answer: Answer, part: str | None) -> None:
            receipt = named(answer.value).get("receipt")
            if receipt is not None:
                receipts.setdefault(part, {})[answer.client] = checked_receipt(receipt)

        self._dispatch_tests(answers, take, logger)
        return receipts

    def _scores_of_sum(
        self, total: Arrays, part: str | None, clients: Collection[RoleInstanceID], *, is_complete: bool
    ) -> dict[str, Any]:
        """Return the metrics and scores in the secure sum of some clients' tests: see `guarded_scores`."""
        values = Tally(self.scores).add_terms(total).explained_scores()
        values = with_rounded_auc(values, total) | seasonal_scores([total]) | flagged_shares(total)
        values = guarded_scores(values, part, clients, is_complete=is_complete)
        for name, (mean, count) in means_of(total).items():
            values = {name: mean, f"{name}.count": count, **values}
        scores = of_part(part, {CLIENTS + name: value for name, value in values.items()})
        return scores | _comparison_in([total])

    def _dispatch_tests(
        self, answers: Iterable[Answer], take: Callable[[Answer, str | None], None], logger: logging.Logger
    ) -> None:
        """Call `take` with each test answer and its data split. Log failures; raise if all failed."""
        arrived = sorted((each for each in answers if not each.lost), key=lambda each: each.client)
        self._testers = set()
        errors = []
        lacking = {each.client for each in arrived if named(each.value).get("lacks_test_set")}
        if lacking and all(each.client in lacking or each.error for each in arrived):
            raise NoTestSetError("no client has this element")
        for answer in arrived:
            try:
                if answer.client in lacking:
                    raise ValueError("it has no 'dataset_test'")
                part = str(named(answer.result()).get("part"))
                take(answer, part if part in ("validation", "test") else None)
                self._testers.add(answer.client)
                self.clients_validate |= part == "validation"
            except (ValueError, RoleInteractionError) as error:
                logger.warning("%s did not evaluate the model: %s", answer.client, error)
                errors.append(error)
        if errors and len(errors) == len(arrived):
            raise RuntimeError(
                f"no client could evaluate the model; the first error: {errors[0]}"
            ) from errors[0]

    def compare_schemas(self, answers: Mapping[Any, Mapping[str, Any]]) -> None:
        """Raise ValueError if the training answers of two clients report other classes, columns or scales."""
        for client, answer in answers.items():
            if isinstance(answer.get("schema"), str):
                self._schemas.setdefault(answer["schema"], client)
        if len(self._schemas) > 1:
            first, second, *_ = sorted(map(str, self._schemas.values()))
            raise ValueError(
                f"{first} and {second} have different classes, columns or scales, so they cannot train the "
                "same model; give the data of all clients the same 'schema', or the same 'classes' if only "
                "those differ"
            )


def _comparison_in(sums: Iterable[Arrays]) -> dict[str, Any]:
    """Return the entry of a result for the comparison with the model in use, or `{}` without such terms."""
    scores = paired_scores(sums)
    return {} if scores is None else {COMPARISON: scores}


class Evaluation(Measuring):
    """The tests of a server's model. Clients reveal no more in them than the server's aggregation allows."""

    def __init__(self, aggregation: Aggregation, scores: Collection[str] = ()) -> None:
        super().__init__(scores)
        self._aggregation = aggregation
        self._role = aggregation.role

    def untested_clients(self) -> set[RoleInstanceID]:
        """Return the clients that were offline, late or failing in the last test, if there was one."""
        if not self._testers:
            return set()
        return set(self._aggregation.pool.all()) - self._testers

    def read_answers(self, this: Round, progress: Progress) -> None:
        """Check the schemas that the clients of a round have reported, and count their spent privacy."""
        self.compare_schemas(this.late_answers | this.answers)
        if progress.add_epsilons([*this.answers.values(), *this.late_answers.values()]):
            this.cohort.metrics.setdefault("epsilon", progress.epsilon)

    def at_server(self, model: Any, dataset: Any, part: str | None = None) -> dict[str, Any]:
        """Test a model on the server's `dataset`. Return no metrics if the clients keep a part of it."""
        if self._aggregation.algorithm.partial is True:
            return {}
        metrics = self.here(model, dataset, part)
        self._warn_if_diverged(metrics)
        return metrics

    def _warn_if_diverged(self, metrics: Mapping[str, Any]) -> None:
        name = failed_loss(metrics)
        if name is not None:
            warn_once(
                self._role.logger, f"the model of {self._role.id} has diverged: its {name} is not finite"
            )

    def can_test_for_clients(self, dataset: Any) -> bool:
        """Return True if the clients would read the server's test part again, to run the same model on it."""
        algorithm = self._aggregation.algorithm
        may_be_personal = has_personal_models(algorithm) or algorithm.spec["type"] not in ALGORITHMS
        if may_be_personal or self._aggregation.sums or not backend_of(self._role).clients_mirror_server:
            return False
        if not isinstance(dataset, Batches) or not is_read_on_demand(dataset):
            return False
        return len(self._aggregation.pool.all()) == len(dataset.dataset.data.clients)

    def for_server_and_clients(self, model: Any, batches: Batches, goal: Goal) -> tuple[dict[str, Any], bool]:
        """Test a model in one pass, if `can_test_for_clients`. Return the metrics of `at_server`.

        Also return True if they include those of `at_clients`. Otherwise, the clients must still test.
        """
        by_client = ScoresByClient(model, batches, self.scores)
        test = ScoredTest(model, self.scores, for_intervals=True, observers=[by_client.add])
        own = self._run_test(test, batches)
        metrics = self._complete_metrics(own, test, batches, "test")
        metrics |= of_part("test", by_client.rare_class_scores())
        self._warn_if_diverged(metrics)
        values = by_client.answers(own, test.predictions(batches)) if by_client.is_complete else None
        if values is None:
            return metrics, False
        clients = sorted(self._aggregation.pool.all(), key=lambda each: (len(each.actor_name), each))
        answers = [
            Answer(client, Message({}, {}), value) for client, value in zip(clients, values, strict=True)
        ]
        return metrics | self.of_clients(answers, goal, self._role.logger), True

    @measuring()
    def at_clients(
        self,
        model: Any,
        part: str | None = None,
        *,
        goal: Goal | None = None,
        without: Collection[RoleInstanceID] = (),
        timeout_s: float | None = None,
        own: Mapping[RoleInstanceID, Any] | None = None,
        meanwhile: Callable[[], object] | None = None,
        args: Mapping[str, Any] | None = None,
    ) -> dict[str, Any]:
        """Let the online clients test a model. Return the means and the spread of their metrics.

        They use their data for validation if they have any, unless `part` is `test`. With `own`, each client
        that has parameters there tests these instead. The function `meanwhile` runs in place of a wait: only
        the tests that have arrived when it returns count. `args` are added to each request.

        Raises:
            ValueError: the updates have noise, which would not hide the tests.
            RuntimeError: the tests of all clients have failed.
        """
        if self._aggregation.updates.private:
            raise ValueError(
                "an evaluation would reveal more about a client than the noise hides; use 'at_server'"
            )
        pool = self._aggregation.pool
        sums = self._aggregation.sums
        logger = self._role.logger
        request = {**self.request(part), **personalization_args(self._aggregation.algorithm), **(args or {})}
        message = Message(request, {"update": self._aggregation.sent(model.get_params())})
        messages = {client: message for client in pool.expected() if client not in without}
        if own is not None:
            messages = {
                each: Message(message.args, {"update": own[each]}) for each in messages if each in own
            }
        if sums:
            answers = self._ask_for_tests("evaluate-for-sum", messages, part, timeout_s)
            return self.of_sum(answers, sums, logger, pool.all())
        if meanwhile is not None:
            with pool.calls("evaluate") as calls:
                calls.ask(messages)
                meanwhile()
                return self.of_clients(calls.until(Deadline(0)), goal or Goal(), logger)
        answers = self._ask_for_tests("evaluate", messages, part, timeout_s)
        return self.of_clients(answers, goal or Goal(), logger)

    def _ask_for_tests(
        self,
        channel: str,
        messages: Mapping[RoleInstanceID, Message],
        part: str | None,
        timeout_s: float | None,
    ) -> list[Answer]:
        """Return the answers that arrive in time. Warn if clients that must fine-tune first are late."""
        answers = list(self._aggregation.pool.ask(channel, messages, timeout_s=timeout_s))
        late = messages.keys() - {answer.client for answer in answers}
        if late and timeout_s is not None and personalizes(self._aggregation.algorithm):
            warn_once(
                self._role.logger,
                f"{'the test' if part == 'test' else 'a validation'} lacks the scores of "
                f"{'some' if answers else 'all'} clients, which did not finish fine-tuning and testing "
                f"within {timeout_s:g} s; raise 'deadline_s', or train less in 'personalize_copy'",
            )
        return answers
