"""Gossip with the peers, observers and checkpoints of earlier releases.

Their observer starts each turn of `mode: push`, and gets the peer's model after it. In rounds, their
Metropolis weights also count the neighbours that are absent.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.core.actor.meter import counting
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Service, Task
from roleml.core.role.exceptions import ChannelNotFoundError, RoleInteractionError
from roleml.core.role.types import TaskInvocation
from roleml.library.architectures.active_peer import NO_TURNS, ActivePeer
from roleml.library.architectures.peer_observer import trainer_of
from roleml.library.architectures.round_peer import RoundObserver
from roleml.library.architectures.turn_observer import TurnObserver
from roleml.library.architectures.turns import Turns
from roleml.library.rounds.clients.answers import Answer, messages_for
from roleml.library.rounds.round import Round


class CompatiblePeer(ActivePeer):
    """The channels of a peer that earlier releases call."""

    @Task(expand=True, checkpoint=True, self_contained=True)
    def take_turn(self, observer: RoleInstanceID, number: int, start: Any, **request: Any) -> dict[str, Any]:
        """Take a single turn, and answer with the model."""
        self.stop_turns(observer)
        self._join_run(observer, **start)
        self._begin_step(number)
        self._training = request["training"]
        with counting(self) as cost:
            self.turn()
        return {**self._answer, "model": self.params, "nbytes": cost.nbytes}

    @Service(expand=True)
    def receive(self, caller: RoleInstanceID, update: Any) -> None:
        """Keep a neighbour's model for the next turn."""
        self.deliver(caller, update=update)

    def _end_push(self, peer: RoleInstanceID, push: TaskInvocation) -> None:
        """Use the service `receive` of a neighbour that lacks the task `deliver`."""
        super()._end_push(peer, push)
        if isinstance(push.exception(), ChannelNotFoundError):
            try:
                self.call(peer, "receive", payloads={"update": self._packed_params()})
            except RoleInteractionError as error:
                self.logger.info("%s did not accept the model: %s", peer, error)

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        added = {"age": 0, "details": {}, "totals": NO_TURNS}
        super().load_state_dict({**added, **state_dict})


class _NoLoopError(Exception):
    """A peer cannot run by itself."""


class CompatibleObserver(RoundObserver, TurnObserver):
    """An observer that starts all turns if a peer needs that, and continues a checkpoint with its weights."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self.turns = Turns(self, "take-turn", limited=self._limits_turns, pool=self.peers)
        self.turns.taken = self._counted_turns
        self._starts_turns = False
        self._counts_absent = False

    def _listen(self, this: Round) -> None:
        if not self._starts_turns:
            try:
                super()._listen(this)
            except _NoLoopError as error:
                self.logger.warning(
                    "%s runs RoleML older than 1.0.0 or a subclass of gossip.Peer, so the observer starts "
                    "each turn and gets each model, and the peers pause without it",
                    error,
                )
                self._cancel_open_calls()
                self._starts_turns = True
                self._unseen.clear()  # such a peer cannot show its model
        if self._starts_turns:
            self._start_turns(this)

    def _count_report(self, answer: Answer, this: Round) -> None:
        if isinstance(answer.error, ChannelNotFoundError):
            raise _NoLoopError(answer.client)
        super()._count_report(answer, this)

    def _start_turns(self, this: Round) -> None:
        """Let each peer begin a turn as soon as its last one has ended, until the round is full."""
        args = {**self._training_request(this), "key": ""}
        self.turns.taken = self._counted_turns  # a subclass may have replaced `turns`
        self.turns.begin_round(this)
        while self._surplus < len(self.peers.all()):
            turns = {peer: {**args, "number": self.turns.taken[peer]} for peer in self.turns.idle()}
            answer = self.turns.next(messages_for(turns, {}))
            if answer is not None:
                self._surplus += 1
                self._record_answer(answer, this)
                if trainer_of(answer.client) in this.failed:
                    self.turns.exclude(answer.client)
            elif self.turns.is_stalled():
                break

    def _reduced_degrees(
        self, graph: Mapping[RoleInstanceID, set[RoleInstanceID]], absent: set[RoleInstanceID]
    ) -> dict[RoleInstanceID, int]:
        return {} if self._counts_absent else super()._reduced_degrees(graph, absent)

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "counts_absent": self._counts_absent}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        added = {"unseen": (), "counted_bytes": {}, "surplus": 0, "epsilon_budget": 0.0}
        super().load_state_dict({**added, **state_dict})
        self._counts_absent = state_dict.get("counts_absent", True)
