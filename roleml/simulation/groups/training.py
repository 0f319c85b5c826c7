"""The local training of a simulated client: an object that gives the answers of an `EpochTrainer`."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractContextManager
from functools import cached_property, partial
from typing import Any, cast

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import ROUND_HINT
from roleml.core.role.metrics import METRICS
from roleml.core.role.types import Message
from roleml.library.rounds.local_training import LocalTrainer, ParamLoader, Request, drop_unused_gradients
from roleml.library.rounds.memory import Memory
from roleml.library.secure.role import machine_has_keys
from roleml.library.trainers.alone import LoneRun
from roleml.library.trainers.base import SENDS_ONLY_NOISE
from roleml.library.trainers.local_testing import LocalTester
from roleml.library.trainers.saved_state import params_to_save, restore_shuffling, shuffling_states
from roleml.library.trainers.summing import (
    REVEALS_ONLY_SUMS,
    hold_evaluation,
    require_secure_sum,
    update_for_sum,
)
from roleml.simulation.groups.workload import Workload


class ClientTraining(LocalTrainer):
    """A `LocalTrainer` with its client's model and data. Hold `lock` while you use it.

    It has a method for each task of `EpochTrainer`, with the same name, answer and errors. Its `state_dict`
    is that of the role, so a checkpoint of either continues in the other.

    Args:
        log_metrics: records values for a client and a step.
        options: those of the role.
    """

    #: for checkpoints: a trainer has no option `rounds`
    configured_rounds: int | None = None
    #: False if the epochs are not those of the model's own `train`, so that no stack can compute them
    can_be_stacked = True

    def __init__(
        self,
        workload: Workload,
        log_metrics: Callable[[RoleInstanceID, int, Mapping[str, Any]], object],
        **options: Any,
    ) -> None:
        super().__init__(cast("Role", workload), **options)
        self.workload = workload
        self.lock = threading.RLock()
        #: the parameters that the next request will replace, so that an idle model need not keep them
        self.replaced_params: frozenset[Any] = frozenset()
        #: how often the role would have emitted each event, for the client's report
        self.event_counts: Counter[str] = Counter()
        self._log_metrics = log_metrics
        self._param_loader = ParamLoader()

    # the tasks

    def train(self, caller: RoleInstanceID, message: Message) -> Any:
        """Train, and return only the new parameters."""
        return self.update(self.workload.model(), self.workload.dataset(), Request.of(caller, message))

    def train2(self, caller: RoleInstanceID, message: Message) -> dict[str, Any]:
        """Train, and return the update with the number of samples and the metrics."""
        return self.answer(self.workload.model(), self.workload.dataset(), Request.of(caller, message))

    def test(self, caller: RoleInstanceID, message: Message) -> dict[str, Any]:
        """Return the metrics of the client's current model on its test data."""
        self.require_public()
        metrics, _ = self._tester.test(self.workload.dataset_test, **_keywords_of(message))
        self.event_counts["test-completed"] += 1
        return metrics

    def evaluate(self, caller: RoleInstanceID, message: Message) -> dict[str, Any]:
        """Test the parameters in a message, and return the metrics with the number of samples."""
        self.require_public()
        return self._evaluate(**_keywords_of(message))

    def evaluate_for_sum(self, caller: RoleInstanceID, message: Message) -> dict[str, Any]:
        """Test like `evaluate`, but keep the result for a secure sum, and return only a receipt."""
        self.require_public(within_sum=True)
        answer = self._evaluate(**_keywords_of(message))
        hold = partial(self._hold_terms, caller, threshold=self.updates.threshold)
        return hold_evaluation(answer, message.args, message.payloads, hold)

    def secure_sum(self, caller: RoleInstanceID, message: Message) -> Any:
        """Return the client's message in one phase of the caller's secure sum."""
        request = _keywords_of(message)
        phase = request.pop("phase")
        return self.memory().answer_phase(self._role, caller, phase, request)

    def require_public(self, *, within_sum: bool = False) -> None:
        """Raise CallerError if noise or secure sums forbid the client to reveal the result of a test."""
        workload = self.workload
        workload.require(not self.private, f"{workload.id} {SENDS_ONLY_NOISE}")
        needs_sum = self.updates.summed or machine_has_keys()
        workload.require(within_sum or not needs_sum, f"{workload.id} {REVEALS_ONLY_SUMS}")

    @cached_property
    def _tester(self) -> LocalTester:
        return LocalTester(self._role, self.workload.model, self._param_loader)

    def _evaluate(
        self, update: Any = None, part: str | None = None, scores: Sequence[str] = ()
    ) -> dict[str, Any]:
        validation_data: Any = self.workload.element("dataset-validation")
        loaded_model = self._tester.loaded(update, self.memory().algorithm.personal)
        answer, metrics = self._tester.evaluate(
            loaded_model, self.workload.dataset_test, validation_data, part, scores
        )
        if metrics is not None:
            self.event_counts["test-completed"] += 1
        return answer

    def _hold_terms(self, caller: RoleInstanceID, terms: Mapping[str, Any], **options: Any) -> Any:
        """Keep values for a secure sum, and return the receipt."""
        return self.memory().hold(self.workload.id, caller, terms, signs=machine_has_keys(), **options)

    # checkpoints

    def quiescent(self) -> AbstractContextManager[Any]:
        """Return the lock that a checkpoint holds while it reads this object."""
        return self.lock

    def state_dict(self) -> dict[str, Any]:
        return {**params_to_save(self.workload.model, self.workload.logger), **self.state_without_model()}

    def state_without_model(self) -> dict[str, Any]:
        """Return the count of epochs, and the states of the algorithm, the update steps and the shuffling."""
        return {**super().state_dict(), "generators": shuffling_states(self.workload.dataset, self.epoch)}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        if "model" in state_dict:
            self.workload.model().set_params(state_dict["model"])
        super().load_state_dict(state_dict)
        restore_shuffling(self.workload.dataset, state_dict.get("generators"))

    # the hooks of `LocalTrainer`

    def memory(self) -> Memory:
        memory: Memory = self.workload.round_memory()
        return memory

    def accept(self, request: Request) -> None:
        if machine_has_keys():
            require_secure_sum(self.workload.id, request.caller, request.updates)
        super().accept(request)

    def load(self, model: Any, params: Any, caller: RoleInstanceID) -> None:
        if params is None:
            self.replaced_params = frozenset()
        else:
            self.replaced_params = self._param_loader.load(model, params)

    def run(self, model: Any, data: Any, request: Request, prefix: str) -> dict[str, Any]:
        workload = self.workload  # like the role, ask the elements again: they may act at every call
        return self.run_epochs(
            workload.model(),
            workload.dataset(),
            workload.planner(),
            request.num_epochs,
            request.options,
            prefix,
        )

    def report(self, metrics: dict[str, Any], seconds: float) -> None:
        super().report(metrics, seconds)
        self.workload.logger.info("epoch %d: %s", self.epoch, metrics)
        self.event_counts["epoch-completed"] += 1

    def log(self, values: Mapping[str, Any]) -> None:
        self.event_counts[METRICS] += 1
        self._log_metrics(self.workload.id, self.epoch + 1, values)

    def finish(self, model: Any) -> None:
        if self.replaced_params:
            drop_unused_gradients(model, self.memory().algorithm)

    def count(self, data: Any) -> int | None:
        return super().count(self.workload.dataset())

    def hold(self, request: Request, trained: Any, samples: float, metrics: Mapping[str, Any]) -> Any:
        terms, options = update_for_sum(self._role, self, request, trained, samples, metrics)
        return self._hold_terms(request.caller, terms, **options)


class BaselineTraining(ClientTraining):
    """The local training that gives the answers of a `LoneTrainer`."""

    def train_alone(self, caller: RoleInstanceID, message: Message) -> dict[str, Any]:
        """Train all rounds from the first weights, and return the best model or its test."""
        self.require_public()
        self.epoch = -1
        return LoneRun(**_keywords_of(message)).train(
            self.workload.model(),
            lambda options: self.train2(caller, Message(options, {})),
            lambda args: self.evaluate(caller, Message(args, {})),
            validates=self.workload.dataset_validation.implemented,
        )


def _keywords_of(message: Message) -> dict[str, Any]:
    """Return the args and payloads of a message in one dict, without the hint at the round's number."""
    keywords = {**message.args, **message.payloads}
    keywords.pop(ROUND_HINT, None)
    return keywords
