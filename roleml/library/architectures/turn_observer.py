"""The observer of peers that run by themselves. It counts their turns, and ends the run.

It keeps one small request open at each peer. The answer has the peer's totals, so it repairs any gap, and a
broker never stores more than one message from each peer for an absent observer.
"""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from contextvars import Context
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.architectures.active_peer import MOST_SILENT_TURNS
from roleml.library.architectures.peer_observer import PeerObserver, trainer_of
from roleml.library.architectures.turns import Turns
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.results.stopping import Progress
from roleml.library.rounds.round import Round
from roleml.shared.accounting.scopes import measuring
from roleml.shared.deadline import Deadline

#: the longest time for which a peer goes on without its observer
ALONE_S = 86_400.0
#: the number of rounds for which a peer gets the values of the run's schedules
SCHEDULED_ROUNDS = 1000
#: A peer may always begin one turn while its last report is on the way.
_LEAST_SHARE = 2


class TurnObserver(PeerObserver):
    """The observer of some `ActivePeer` roles. A round has as many turns as there are peers."""

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "report-turns"), ("peer", "stop-turns"))

    def __init__(self, limits_turns: bool = False, **options: Any) -> None:
        """With `limits_turns`, no peer takes more turns than the run has rounds, for its privacy budget."""
        super().__init__(**options)
        self._limits_turns = limits_turns
        self.__reports = Turns(self, "report-turns", pool=self.peers)
        self._counted_turns: Counter[RoleInstanceID] = Counter()
        self._counted_bytes: Counter[RoleInstanceID] = Counter()
        #: the counted turns beyond the last complete round
        self._surplus = 0
        self.__started: set[RoleInstanceID] = set()
        self.__end_s = math.inf
        #: with noise for records, the largest epsilon that a peer's trainer allows
        self.__epsilon_budget = 0.0
        #: the options of the training in the coming rounds, by round
        self.__coming_options: dict[int, dict[str, Any]] = {}
        #: the last two runs of this process
        self.__runs: list[str] = []

    @measuring(messages_only=True)
    def train_round(self, this: Round) -> None:
        """Listen until the peers have taken a round's turns. After an absence, catch up on several rounds."""
        rounds_before = this.number
        self._listen(this)
        for report in this.answers.values():
            self.__epsilon_budget = max(self.__epsilon_budget, report.get("epsilon_budget", 0.0))
        self.__advance(this, rounds_before)
        if this.answers and self._is_measured(rounds_before, this):
            asked = set(self._unseen)
            for answer in self._fetch_models():
                self._count_report(answer, this)
            if self._unseen - asked:  # only these answers have shown that this role was away
                for answer in self._fetch_models():
                    self._count_report(answer, this)
            self.__advance(this, rounds_before)
        self._surplus = max(self._surplus - (this.shown - rounds_before) * len(self.peers.all()), 0)

    def _listen(self, this: Round) -> None:
        """Count the peers' reports until they fill a round, or no peer can take a turn."""
        self.__reports.begin_round(this)
        self.run_asynchronously(self._stop_peers)
        request = self._training_request(this)
        schedules = self.__coming_schedules(this)
        most_turns = this.cohort.rounds * (1 if self._limits_turns else len(self.peers.all()))
        while self._surplus < len(self.peers.all()) or not this.answers:
            request["alone_s"] = min(ALONE_S, self.__end_s - time.monotonic())
            share, own_schedules = self.__share_of_peer(this, schedules)
            request["start"] = {**request["start"], "schedules": own_schedules, "known_runs": self.__runs}
            messages = {}
            for peer in self.__reports.idle():
                counted = {"turns": self._counted_turns[peer], "nbytes": self._counted_bytes[peer]}
                if counted["turns"] < most_turns:
                    request["most_turns"] = min(counted["turns"] + share, most_turns)
                    messages[peer] = Message({**request, "counted": counted}, {})
                else:
                    self.__reports.exclude(peer)
            self.__started.update(messages)
            answer = self.__reports.next(messages)
            if answer is not None:
                self._count_report(answer, this)
            elif self.__reports.is_stalled():
                break

    def __coming_schedules(self, this: Round) -> dict[str, list[Any]]:
        """Return the values of each option of the training from this round on, or `{}` without schedules."""
        if not self._varies_by_round():
            return {}
        coming = {}
        for number in range(this.number, min(this.number + SCHEDULED_ROUNDS, this.cohort.rounds)):
            try:
                coming[number] = self.__coming_options.get(number) or self.training_options(number)
            except ValueError, TypeError, ArithmeticError, LookupError:
                break  # the run fails only if it reaches that round
        self.__coming_options = coming
        first = coming.get(this.number, {})
        return {name: [each.get(name, value) for each in coming.values()] for name, value in first.items()}

    def __share_of_peer(
        self, this: Round, schedules: Mapping[str, list[Any]]
    ) -> tuple[int, dict[str, list[Any]]]:
        """Return one peer's share of the remaining turns, and the values of the schedules in these turns."""
        begun_rounds = math.ceil(self._surplus / max(len(self.peers.all()), 1))
        remaining = {name: values[begun_rounds:] for name, values in schedules.items()}
        share = min(map(len, remaining.values()), default=this.cohort.rounds - this.number - begun_rounds)
        return max(share, _LEAST_SHARE), remaining

    def _count_report(self, answer: Answer, this: Round) -> None:
        """Add the turns and bytes that are new in a peer's totals to the round, or record its failure."""
        peer = answer.client
        totals = answer.value
        if answer.error is not None:
            self._record_answer(answer, this)
        elif totals["turns"] > self._counted_turns[peer]:
            turns = totals["turns"] - self._counted_turns[peer]
            report = {**totals["answer"], "nbytes": totals["nbytes"] - self._counted_bytes[peer]}
            self._record_answer(answer._replace(value=report), this)
            if trainer_of(peer) in this.answers:
                this.update_counts[trainer_of(peer)] += turns - 1
            if turns > MOST_SILENT_TURNS:  # this role was away, so it has missed the others' turns, too
                self._unseen |= self.__started
            self._surplus += turns
            self._counted_turns[peer] = totals["turns"]
            self._counted_bytes[peer] = totals["nbytes"]
        if trainer_of(peer) in this.failed or trainer_of(peer) in this.empty:
            self.__reports.exclude(peer)

    def __advance(self, this: Round, rounds_before: int) -> None:
        """Give the round the number that the counted turns have reached. After the last, stop the peers."""
        complete = max(self._surplus // max(len(self.peers.all()), 1), 1)
        this.number = min(rounds_before + complete, this.cohort.rounds) - 1
        if this.answers and this.shown == this.cohort.rounds:
            self._unseen |= self.__started.intersection(self._counted_turns)  # a report may be on its way
            self._cancel_open_calls()

    def _stop_peers(self) -> None:
        """Tell the peers to end their loops, without waiting for those that are offline."""
        peers = sorted(self.__started)
        self.__started.clear()
        if peers:
            Context().run(self._send_stop, peers)  # outside of the run's task, which may be cancelled

    def _send_stop(self, peers: list[RoleInstanceID]) -> None:
        with self.ctx.activate(), measuring():
            self.call_task_group(peers, "stop-turns", on_result=lambda _, task: task.exception(), wait=False)

    def _test_chosen(self, progress: Progress) -> dict[str, Any]:
        """Add the `turns` to the result, and correct its epsilon by the turns that no round has counted."""
        turns = self.__taken_turns(progress)
        if not (progress.epsilon or self.__epsilon_budget):  # a user's trainer may name no budget
            return {**super()._test_chosen(progress), **turns}
        self._cancel_open_calls()
        progress.epsilon = max(progress.epsilon, self.__final_epsilon())
        return {**super()._test_chosen(progress), **turns, "epsilon": progress.epsilon}

    def __taken_turns(self, progress: Progress) -> dict[str, int]:
        """Return the entry `turns` of the result. Warn if they exceed its rounds by more than one."""
        turns = self._counted_turns.total()
        peers = len(self.peers.all().union(self._counted_turns))
        if turns > (progress.rounds_done + 1) * peers:
            self.logger.warning(
                "the peers took %d turns instead of %d, because they continued without the observer",
                turns,
                progress.rounds_done * peers,
            )
        return {"turns": turns} if turns else {}

    def __final_epsilon(self) -> float:
        """Stop the peers, and return their largest epsilon. A peer that tells none counts with the budget."""
        spent = dict.fromkeys(self.peers.all().union(self._counted_turns), self.__epsilon_budget)
        with self.peers.calls("stop-turns") as calls:
            calls.ask(dict.fromkeys(self.peers.online(), Message({}, {})))
            for answer in calls.until(Deadline(self._test_timeout_s())):
                if answer.error is None and (answer.value or not self._counted_turns[answer.client]):
                    spent[answer.client] = answer.value.get("epsilon_of_records", 0.0)
        return max(spent.values())

    def _leave_best_so_far(self) -> dict[str, Any] | None:
        result = super()._leave_best_so_far()
        if result is not None and self.__epsilon_budget:  # a cancelled run cannot ask its peers
            return {**result, "epsilon": self.__epsilon_budget}
        return result

    def _before_rounds(self) -> None:
        super()._before_rounds()
        assert self._progress is not None
        self.__end_s = time.monotonic() + (self.goal.max_seconds or math.inf) - self._progress.seconds
        self.__coming_options = {}
        self.__runs = [*self.__runs[-1:], self._progress.run]
        if not self._progress.rounds_done:
            self._counted_turns.clear()
            self._counted_bytes.clear()
            self._surplus = 0
        self.__started = set(self._counted_turns)  # by an earlier process

    def state_dict(self) -> dict[str, Any]:
        counted = {"turns": dict(self._counted_turns), "counted_bytes": dict(self._counted_bytes)}
        own = {**counted, "surplus": self._surplus, "epsilon_budget": self.__epsilon_budget}
        return {**super().state_dict(), **own}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self._counted_turns.clear()
        self._counted_turns.update(state_dict["turns"])
        self._counted_bytes = Counter(state_dict["counted_bytes"])
        self._surplus = state_dict["surplus"]
        self.__epsilon_budget = state_dict["epsilon_budget"]
