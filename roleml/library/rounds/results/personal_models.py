"""A server's calls about personal models: sites store their own, and a simulation collects them."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.elements import Element
from roleml.core.role.types import Message
from roleml.library.algorithms.registry import personalization_args, personalizes
from roleml.library.floors import floors
from roleml.library.models.arrays import named
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.runner import RoundRunner
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.accounting.scopes import measuring
from roleml.shared.deadline import Deadline
from roleml.shared.units import size, some_of

#: the limits for the personal models that a simulation stores
MOST_CLIENTS = 10_000
MOST_BYTES = 1_000_000_000


class OwnModels(dict[RoleInstanceID, Any]):
    """The parameters of each client's model."""

    def get_params(self) -> dict[str, Any]:
        """Return all entries under names such as `client1/weight`, for a file."""
        return {
            f"{client.actor_name}/{name}": value
            for client, params in sorted(self.items())
            for name, value in (named(params) or {"params": params}).items()
        }


class PersonalModels(OwnModels):
    """The parameters in which each client's model differs from the server's. Checkpoints include them."""

    def state_dict(self) -> dict[str, Any]:
        return {"models": list(self.items())}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.clear()
        self.update(state_dict["models"])


@dataclass(frozen=True)
class PersonalClients:
    """A coordinator's calls about the clients' personal models. They leave out clients that still train."""

    runner: RoundRunner
    aggregation: Aggregation
    #: gets the models of simulated clients, if it is implemented. Sites keep their models.
    collected: Element[PersonalModels]
    timeout_s: Callable[[], float | None]
    #: True if the clients' scores in the result come from the best round, and not from a final test
    only_validate: bool
    #: returns True if the clients train across rounds, so that their layers belong to no single round
    never_pause: Callable[[], bool]

    @property
    def can_store_undeclared(self) -> bool:
        """True if the run has a place for personal models, and its clients may say whether they have any."""
        is_open = self.runner.rotation is not None
        has_place = self.collected.implemented or floors().is_hub
        return has_place and not is_open and not self.aggregation.updates.private

    def has_any_personal_model(self) -> bool:
        """Return True if the algorithm of any client has set `personal`."""
        return any(named(answer.value).get("has_model") for answer in self._ask("describe-personal", {}))

    def keep_layers(self, label: str, shared_names: Sequence[str], others: Sequence[str]) -> list[str]:
        """Let the clients keep their personal layers under a label. Return the actors that have not."""
        args = {"label": label, "shared_names": shared_names, "others": others}
        answers = [] if self.never_pause() else self._ask("keep-personal-layers", args)
        keepers = {answer.client for answer in answers if answer.error is None}
        return sorted(client.actor_name for client in self.aggregation.pool.all() - keepers)

    def without_layers(self, label: str, missed: Collection[str]) -> list[str]:
        """Return the actors that are online, and cannot test with the layers of a label.

        The copy of a client that has `missed` the request does not count: it may have been made too late.
        """
        missed = set(missed)
        return sorted(
            answer.client.actor_name
            for answer in self._ask("describe-personal", {})
            if answer.client.actor_name in missed or label not in named(answer.value).get("layers", ())
        )

    @measuring()
    def _ask(self, task: str, args: Mapping[str, Any]) -> list[Answer]:
        """Return the answers and errors of the clients that reply. A user's trainer may lack the task."""
        pool = self.aggregation.pool
        busy = self.runner.calls.missing
        with pool.calls(task) as calls:
            calls.ask(
                dict.fromkeys((each for each in pool.expected() if each not in busy), Message(args, {}))
            )
            return [answer for answer in calls.until(Deadline(self.timeout_s())) if not answer.lost]

    def forget_models(self) -> None:
        """Drop the models that a simulation has collected."""
        if self.collected.implemented:
            self.collected().clear()

    @measuring()
    def store_models(self, model: Any, args: Mapping[str, Any]) -> None:
        """Store the model that each client would test, given the server's `model` and the test's `args`.

        A warning names the clients whose models are missing.
        """
        if not (self.collected.implemented or floors().is_hub):
            return
        collected = self.collected() if self.collected.implemented else None
        aggregation = self.aggregation
        params = model.get_params()
        pool = aggregation.pool
        logger = aggregation.role.logger
        shared = aggregation.sent(params)
        clients = sorted(pool.all(), key=lambda client: (len(client.actor_name), client))
        if collected is not None:
            collected.clear()
            client_bytes = payload_bytes(params)
            if aggregation.algorithm.partial is True and not personalizes(aggregation.algorithm):
                client_bytes -= payload_bytes(shared)
            most = min(MOST_CLIENTS, max(1, MOST_BYTES // max(1, client_bytes)))
            if len(clients) > most:
                warn_once(
                    logger,
                    f"the run keeps the personal models of only the first {most:,} of {len(clients):,} "
                    f"clients, since its limits are {MOST_CLIENTS:,} models and {size(MOST_BYTES)}",
                )
                del clients[most:]
        reachable = set(pool.expected()).difference(self.runner.calls.missing)
        message = Message({**args, **personalization_args(aggregation.algorithm)}, {"update": shared})
        reasons = dict.fromkeys(clients, "offline or late")
        with pool.calls("store-personal-model") as calls:
            calls.ask({client: message for client in clients if client in reachable})
            for answer in calls.until(Deadline(self.timeout_s())):
                if answer.error is None:
                    del reasons[answer.client]
                    if collected is not None and answer.value is not None:
                        collected[answer.client] = copy_to_disk(answer.value)
                elif not answer.lost:
                    reasons[answer.client] = str(answer.error)
        if reasons:
            missing = [f"{client.actor_name} ({reason})" for client, reason in reasons.items()]
            warn_once(logger, f"no personal model is stored for {some_of(missing, 3)}")
