"""The peer that subclasses of `gossip.Peer` were written for.

They may use any other name, such as `turn`, `age` or `merge`, and override any method. So this class and
its bases must gain no public name. An observer treats such a subclass like a peer of an earlier release.
"""

from __future__ import annotations

import math
import random
from collections.abc import Collection, Mapping
from functools import partial
from typing import Any

from roleml.core.actor.meter import counting
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Service, Task
from roleml.core.role.exceptions import ChannelNotFoundError, RoleInteractionError
from roleml.core.role.types import TaskInvocation
from roleml.library.architectures.round_peer import OfferingPeer
from roleml.library.rounds.clients.participation import answers_needed


class ReleasedPeer(OfferingPeer):
    """A peer whose observer starts each round or turn, and gets the model after it."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        #: without rounds: each neighbour's latest model, and this peer's last push to each neighbour
        self.inbox: dict[RoleInstanceID, Any] = {}
        self._pushes: dict[RoleInstanceID, TaskInvocation] = {}

    # in rounds

    @Task(expand=True, checkpoint=True, self_contained=True)
    def train(self, observer: RoleInstanceID, number: int, start: Any, **request: Any) -> dict[str, Any]:
        """Train the model, and offer it to the neighbours. Return the rest of the trainer's answer."""
        self._join_run(observer, **start)
        answer = self._train(**request)
        self.offer = (number, self._packed_params())
        self.mixed = (-1, 0)
        return answer

    @Task(expand=True, checkpoint=True, self_contained=True)
    def mix(
        self,
        observer: RoleInstanceID,
        number: int,
        start: Any,
        absent: Collection[RoleInstanceID],
        waits: bool,
        deadline_s: float | None = None,
        at_least: int | float = 0,
    ) -> dict[str, Any] | None:
        """Average with the neighbours. Return the new model, to be measured, and the bytes received."""
        self._join_run(observer, **start)
        if self.mixed[0] != number:
            neighbours = self.neighbours()
            with counting(self) as cost:
                offers = self._fetch_offers(number, sorted(set(neighbours) - set(absent)), waits, deadline_s)
            if offers is None:
                return None
            updates = {peer: each["update"] for peer, each in offers.items()}
            weights = {peer: 1 / (1 + max(len(neighbours), each["degree"])) for peer, each in offers.items()}
            with self._mixing:  # a restarted observer asks again, and the later task may have finished first
                if self.mixed[0] != number and self.offer[0] <= number:
                    if len(offers) >= answers_needed(at_least, len(neighbours)):
                        self._merge(number, updates, weights, 1 - math.fsum(weights.values()))
                    self.mixed = number, cost.nbytes
        return {"model": self.params, "nbytes": self.mixed[1]}

    # without rounds

    @Task(expand=True, checkpoint=True, self_contained=True)
    def take_turn(self, observer: RoleInstanceID, number: int, start: Any, **request: Any) -> dict[str, Any]:
        """Merge the models that have arrived, train, and pass the result to a random neighbour."""
        self._join_run(observer, **start)
        arrived = {peer: self.inbox.pop(peer) for peer in list(self.inbox)}
        self._merge(number, arrived, dict.fromkeys(arrived, 1.0), 1.0)
        answer = self._train(**request)
        online = sorted(set(self.neighbours()) - self.pool.away())
        with counting(self) as cost:  # an observer of an earlier release needs the bytes
            if online:
                peer = random.Random(f"{self.ctx.seed}/{self.id}/{number}").choice(online)
                self._push(peer, self._packed_params())
        return {**answer, "model": self.params, "nbytes": cost.nbytes}

    def _push(self, peer: RoleInstanceID, update: Any) -> None:
        """Send a model to a neighbour without waiting. It replaces an earlier one that has not arrived."""
        if peer in self._pushes:
            self._pushes.pop(peer).cancel()
        push = self._pushes[peer] = self.call_task(peer, "deliver", payloads={"update": update}, wait=False)
        push.add_done_callback(partial(self._check_push, peer, update))

    def _check_push(self, peer: RoleInstanceID, update: Any, push: TaskInvocation) -> None:
        """Log a push that has failed. A peer of an earlier release gets the model by its service instead."""
        try:
            if isinstance(push.exception(), ChannelNotFoundError):
                self.call(peer, "receive", payloads={"update": update})
            else:
                push.result()
        except RoleInteractionError as error:
            self.logger.info("%s did not accept the model: %s", peer, error)

    @Task(expand=True, self_contained=True)
    def deliver(self, caller: RoleInstanceID, update: Any) -> None:
        """Work like the service `receive`, as a task, for which its caller need not wait."""
        self.receive(caller, update)

    @Service(expand=True)
    def receive(self, caller: RoleInstanceID, update: Any) -> None:
        """Keep a neighbour's latest model for the next turn."""
        self.inbox[caller] = update

    # in both modes

    def _merge(
        self,
        number: int,
        updates: Mapping[RoleInstanceID, Any],
        weights: Mapping[RoleInstanceID, float],
        own_weight: float,
    ) -> None:
        """Replace this peer's model by its weighted mean with the neighbours' packed models, `updates`."""
        models = {self.id: self.params}
        for peer, update in sorted(updates.items()):
            try:
                models[peer] = self.steps.unpack(update, self.params, self, peer)
            except ValueError as error:
                self.logger.warning("round %d continues without %s: %s", number + 1, peer, error)
        self.params = self.merging.average(self.params, models, {**weights, self.id: own_weight}, number)
