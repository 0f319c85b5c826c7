"""The roles of a run whose clients are scripts."""

from __future__ import annotations

import math
from collections.abc import Mapping
from functools import wraps
from typing import Any

from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.channels import Task
from roleml.core.role.elements import Element
from roleml.core.role.types import Message
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.models.bases import Kind
from roleml.library.rounds.metrics import CLIENTS, DETAILS, mode_of, summary, worst_clients
from roleml.library.rounds.round import Round
from roleml.library.rounds.schedules import Schedule
from roleml.library.script_clients.process import Script
from roleml.library.trainers.epoch import EpochTrainer
from roleml.shared.deadline import Deadline


@wraps(Script, updated=())
def _with_run_seed(*arguments: Any, **options: Any) -> Script:
    context = Context.active_context()
    return Script(*arguments, **{"seed": context.seed if context.seeded else 0, **options})


class ScriptTrainer(EpochTrainer):
    """A trainer whose model is a `Script`. The script reads its data itself."""

    answers_in_sums = True
    honours = EpochTrainer.honours

    model: Element[Any] = Element(Script, default_constructor=_with_run_seed, default_destructor=Script.close)
    dataset: Element[Any] = Element(object, default_impl=("the data of the script",))

    @Task(expand=True, self_contained=True)
    def get_first_weights(self, _: RoleInstanceID) -> dict[str, Any]:
        """Return the `params` with which the script has entered its loop, and their `kinds`."""
        self.require_public()
        with self.lock:
            return {"params": self.model().first()[0], "kinds": self.model().param_kinds()}

    @Task(expand=True, self_contained=True)
    def finish(self, _: RoleInstanceID, update: Any) -> None:
        """End the loop of the script with the result of the run, and wait for the end of the script."""
        with self.lock:
            self._start_from(update)
            self.model().finish()

    def _count_samples(self) -> int | None:
        samples: int | None = self.model().samples
        return samples


class Weights:
    """The model of a server that does not know the clients' code: only arrays by name."""

    def __init__(self) -> None:
        self.params: Mapping[str, Any] = {}
        self.kinds: Mapping[str, Kind] = {}

    def get_params(self) -> Mapping[str, Any]:
        return self.params

    def set_params(self, params: Mapping[str, Any]) -> None:
        self.params = dict(params)

    def param_kinds(self) -> Mapping[str, Kind]:
        return self.kinds

    def state_dict(self) -> dict[str, Any]:
        return {"params": self.params, "kinds": self.kinds}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.params = state_dict["params"]
        self.kinds = state_dict["kinds"]

    def unwrapped(self) -> Mapping[str, Any]:
        """Return the arrays."""
        return self.params


class ScriptCoordinator(FLCoordinator):
    """A coordinator of `ScriptTrainer` roles. Without a model of its own, it takes that of a client.

    The metrics of the scripts' answers are logged as `clients.loss` and so on.
    """

    reads_round = True

    model: Element[Any] = Element(object, default_constructor=Weights)

    def _run(self, rounds: int, clients: Schedule) -> dict[str, Any] | None:
        self._reported: dict[str, Any] = {}
        while isinstance(model := self.model(), Weights) and not model.kinds:
            self._clients.wait_for(1, self.logger)
            first = self._fetch_first_weights()
            if first is not None:
                model.params = model.params or first["params"]
                model.kinds = first["kinds"]
        result = super()._run(rounds, clients)
        message = Message({}, {"update": self._merging.sent(model.get_params())})
        with self._clients.pinging():  # no deadline, since the rest of a script may take any time
            for answer in self._clients.ask("finish", dict.fromkeys(self._clients.expected(), message)):
                if answer.error is not None and not answer.lost:
                    self.logger.warning("after the last round, %s", answer.error)
        return {**self._reported, **(result or {})}

    def _fetch_first_weights(self) -> Any:
        """Return a client's answer to `get-first-weights`, or None if all are lost.

        The first client is asked, and after each deadline one more.
        """
        unasked = self._clients.online()
        with self._clients.calls("get-first-weights") as calls:
            while unasked or calls.pending:
                if unasked:
                    calls.ask({unasked.pop(0): Message({}, {})})
                for answer in calls.until(Deadline(self.deadline.seconds)):
                    if not answer.lost:
                        return answer.result()
        return None

    def _test(self, this: Round) -> None:
        super()._test(this)
        told = [(each["data_size"], each["metrics"]) for each in this.answers.values() if each.get("metrics")]
        hidden = DETAILS if self.updates.secure else ()  # a sum does not tell the spread
        found = {name: value for name, value in summary(told).items() if not name.endswith(hidden)}
        self._reported = this.evaluation = found
        by_client = {client: answer.get("metrics") or {} for client, answer in this.answers.items()}
        self._round_tests.worst_clients |= worst_clients(found, by_client)
        for name in {name for _, metrics in told for name in metrics}:
            if f"{CLIENTS}{name}.worst" in self._reported:
                values = [metrics[name] for _, metrics in told if not math.isnan(metrics.get(name, math.nan))]
                best = min(values) if mode_of(name) == "min" else max(values)
                self._reported = {**self._reported, f"{CLIENTS}{name}.best": best}
