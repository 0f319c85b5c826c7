"""The tests of an open run: a cohort validates each round, and a sample of the fleet tests the last model."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterator
from typing import Any

import numpy as np

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.floors import floors, state_file
from roleml.library.models.arrays import named
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.rotation import LARGEST_GROUP, Rotation
from roleml.library.rounds.results.evaluation import Evaluation, report_outliers
from roleml.library.rounds.results.stopping import Goal
from roleml.library.rounds.sums.secure_sums import SecureSums, Total
from roleml.library.scoring.tally import OF_NUMBERS
from roleml.library.secure.means import columns_with_outliers
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.secure.vector import Arrays
from roleml.shared.accounting.scopes import measuring
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text

#: To replace the sites that fail or have no test set, the final test asks up to this many times its sample.
_MOST_ASKED = 2


class SampledEvaluation(Evaluation):
    """The tests of a server whose clients rotate. Only the final test has scores by class."""

    def __init__(self, aggregation: Aggregation, scores: Collection[str], rotation: Rotation) -> None:
        super().__init__(aggregation, scores)
        self._rotation = rotation
        self._validation = Evaluation(aggregation, [name for name in self.scores if name in OF_NUMBERS])

    def untested_clients(self) -> set[RoleInstanceID]:
        """Return no clients, since a test is not meant to cover all of them."""
        return set()

    def validate(
        self, model: Any, clients: Collection[RoleInstanceID], goal: Goal, timeout_s: float | None
    ) -> dict[str, Any]:
        """Let some clients validate a model. If all of them fail, warn, and return no metrics."""
        others = self._aggregation.pool.all().difference(clients)
        try:
            return self._validation.at_clients(model, goal=goal, without=others, timeout_s=timeout_s)
        except RuntimeError as error:  # the next cohort may do better
            self._role.logger.warning("a round has no validation: %s", error)
            return {}

    @measuring()
    def test_sample(self, model: Any, goal: Goal, timeout_s: float | None, key: str) -> dict[str, Any]:
        """Let a sample of the fleet test a model, one group after the other. Return the scores of all.

        A restarted server has the same `key` for the same model. It is "" without checkpoints.

        Raises:
            RuntimeError: no site has tested the model.
        """
        message = Message(self.request("test"), {"update": self._aggregation.sent(model.get_params())})
        sample = _Sample(self._aggregation, self._rotation, message, timeout_s)
        if self._aggregation.sums is None:
            answers = [answer for group in sample.groups() for answer in group]
            scores = self.of_clients(answers, goal, self._role.logger)
        else:
            scores = self._add_up_groups(sample, self._aggregation.sums, key)
        if not scores:
            raise RuntimeError("too few sites were online, or have a test set")
        return scores

    def _add_up_groups(self, sample: _Sample, sums: SecureSums, key: str) -> dict[str, Any]:
        """Make a secure sum of each group, and return only the scores of their total."""
        total = _TotalOfGroups(key)
        for answers in sample.groups(done=total.clients):
            try:
                receipts = self._receipts_by_part(answers, self._role.logger).get("test", {})
                total.add(sums.add_up(receipts))
            except (TooFewClientsError, RuntimeError) as error:
                self._role.logger.warning("a group of sites is missing from the test scores: %s", error)
            sample.counted = len(total.clients)
        if not total.clients:
            return {}
        report_outliers(columns_with_outliers(total.values), self._role.logger)
        return self._scores_of_sum(total.values, "test", total.clients, is_complete=True)


class _TotalOfGroups:
    """The total of the secure sums of a final test so far.

    A hub stores it under the `key` of the tested model. So a restarted server puts no site into a second sum.
    """

    def __init__(self, key: str) -> None:
        self.clients: list[RoleInstanceID] = []
        self.values: Arrays = {}
        self._key = key
        self._file = state_file("sampled-test.json") if key and floors().is_hub else None
        if self._file is None or not exists(self._file):
            return
        stored = json.loads(self._file.read_bytes())
        if stored["key"] == key:
            self.clients = list(map(RoleInstanceID.of, stored["clients"]))
            self.values = {name: np.array(each) for name, each in stored["values"].items()}

    def add(self, group: Total) -> None:
        """Add the sum of a further group. Only the arrays that all groups have remain."""
        values = group.values
        if self.clients:
            values = {name: each + values[name] for name, each in self.values.items() if name in values}
        self.values = values
        self.clients = [*self.clients, *group.clients]
        if self._file is not None:
            lists = {name: each.tolist() for name, each in values.items()}
            stored = {"format": 1, "key": self._key, "clients": list(map(str, self.clients)), "values": lists}
            replace_text(self._file, json.dumps(stored))


class _Sample:
    """The disjoint groups of sites that test one model. Only one group and the next have processes."""

    def __init__(
        self, aggregation: Aggregation, rotation: Rotation, message: Message, timeout_s: float | None
    ) -> None:
        #: the number of tests so far. The caller lowers it if a secure sum loses some
        self.counted = 0
        self._pool = aggregation.pool
        self._rotation = rotation
        self._message = message
        self._timeout_s = timeout_s
        self._asks_left = _MOST_ASKED * rotation.sizes.sample
        self._usual_size = min(max(rotation.sizes.cohort, rotation.sizes.at_least), LARGEST_GROUP)
        self._task = "evaluate"
        self._smallest_size = 1
        if aggregation.sums is not None:
            self._task = "evaluate-for-sum"
            self._smallest_size = max(aggregation.secure_threshold, min(self._usual_size, LARGEST_GROUP // 2))

    def groups(self, done: Collection[RoleInstanceID] = ()) -> Iterator[list[Answer]]:
        """Yield the answers of each group. Its sites stay active until the next group is requested.

        The clients that are `done` have tested before a restart. They count, and are not asked again.
        """
        rotation = self._rotation
        rotation.begin_sample()
        rotation.retire(done)
        self.counted = len(done)
        if done and min(rotation.sizes.sample, rotation.fleet.size()) - len(done) < self._smallest_size:
            return
        size = max(self._next_size(), self._smallest_size)
        at_least = self._smallest_size  # the first group outlasts an outage
        while size >= self._smallest_size:
            answers = self._ask_group(size, at_least)
            if not answers:
                return
            self.counted += sum(map(_has_samples, answers))
            yield answers
            rotation.release(rotation.taken())
            size = self._next_size()
            at_least = 0

    def _next_size(self) -> int:
        """Return the size of the next group. The last one is larger, so that no small sum remains."""
        rotation = self._rotation
        remaining = min(rotation.sizes.sample - self.counted, self._asks_left)
        if not rotation.fleet.has_undecided():
            remaining = min(remaining, rotation.count_free())
        if remaining >= 2 * self._usual_size or remaining > LARGEST_GROUP:
            return self._usual_size
        return remaining

    def _ask_group(self, size: int, at_least: int) -> list[Answer]:
        """Ask sites until `size` of them have tested the model, or no others come. Return all answers."""
        answers: list[Answer] = []
        testers: set[RoleInstanceID] = set()
        while len(testers) < size and self._asks_left > 0:
            clients = self._rotation.gather(min(size - len(testers), self._asks_left), at_least)
            if not clients:
                break
            at_least = 0
            self._asks_left -= len(clients)
            messages = dict.fromkeys(clients, self._message)
            answers += self._pool.ask(self._task, messages, timeout_s=self._timeout_s)
            testers = {answer.client for answer in answers if _has_samples(answer)}
            self._rotation.release(set(clients) - testers)
        return answers


def _has_samples(answer: Answer) -> bool:
    """Return True if an answer has the result of a test, or a receipt for it."""
    value = named(answer.value)
    return answer.error is None and bool(value.get("receipt") or value.get("data_size"))
