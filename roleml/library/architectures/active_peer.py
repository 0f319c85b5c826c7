"""A peer with a loop of its own, which goes on without its observer."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from roleml.core.actor.actor import is_stopping
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Event, MemberChange, Service, Task
from roleml.core.role.helpers import check_cancelled
from roleml.core.role.types import TaskInvocation
from roleml.library.architectures.peer import BasePeer, PeerModels
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.shared.accounting.notes import LEARNING
from roleml.shared.accounting.scopes import Scope, current_scope, measuring, working_for
from roleml.shared.clock import shared_clock
from roleml.shared.executors import waiting

#: The least time between the starts of two turns, unless the observer has counted the first. Otherwise,
#: peers with tiny models would finish the run while the observer measures its first round.
PACE_S = 5.0
#: the same time once the observer has missed a turn
PACE_ALONE_S = 1.0
#: A peer that has heard from nobody for this many turns is cut off, and pauses until it hears from anybody.
MOST_SILENT_TURNS = 2
#: A peer that starts during a run warns after this time without a word from the observer.
WARN_AFTER_S = 10.0

NO_TURNS: Mapping[str, Any] = {"turns": 0, "nbytes": 0, "answer": {}}


@dataclass(frozen=True)
class _Limits:
    """The observer's last word: the turns that it has counted, and how far a peer may go without it."""

    observer: RoleInstanceID
    counted: int
    most_turns: int
    end_s: float
    #: the values of options such as `lr` in each turn after the counted ones
    schedules: Mapping[str, Sequence[Any]]


class ActivePeer(BasePeer):
    """A peer that calls `turn` again and again, in its own thread, until the run ends.

    This class applies the run's compression and limits, and saves a checkpoint after each turn.
    """

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "deliver"),)

    inbox_size = 4
    """The number of models that wait for the next turn. A further one replaces the oldest."""

    turn_completed = Event()
    """Has this peer's totals `turns` and `nbytes`, and never a model."""

    def __init__(self, *args: Any, **options: Any) -> None:
        super().__init__(*args, **options)
        self._training: Mapping[str, Any] = {}
        self._answer: dict[str, Any] = {}
        #: guards the following attributes, and announces their changes
        self._changed = threading.Condition()
        #: the compressed models that wait for the next turn, oldest first, and their senders' `details`
        self.inbox: dict[RoleInstanceID, Any] = {}
        self._sender_details: dict[RoleInstanceID, Mapping[str, Any]] = {}
        self._undelivered: dict[RoleInstanceID, TaskInvocation] = {}
        self._totals = NO_TURNS
        #: None while the loop is stopped
        self._limits: _Limits | None = None
        self._current_turn: Cancellation | None = None
        self._silent_turns = 0
        self._error: BaseException | None = None
        self._is_looping = False
        self._last_began_s = 0.0
        self.__has_started = False
        self.__has_met_observer = False
        self.__cancel_warning: Callable[[], object] | None = None

    # for the algorithm

    def turn(self) -> None:
        """Take one turn, in which `train_model` is called once."""
        raise NotImplementedError(f"{type(self).__name__} needs a method 'turn'")

    def arrived(self) -> PeerModels:
        """Return the latest model of each neighbour that has sent one since the last call."""
        with self._changed:
            return {
                peer: {**self._sender_details.pop(peer, {}), "update": self.inbox.pop(peer)}
                for peer in list(self.inbox)
            }

    def train_model(self) -> None:
        """Train this peer's model on the client's data, with the run's epochs and algorithm."""
        self._answer = self._train(self._training)
        check_cancelled()

    def send(self, *peers: RoleInstanceID) -> None:
        """Send this peer's model to neighbours without waiting. It replaces an earlier, undelivered one."""
        for peer in peers:
            self._withdraw_model(peer)
        payloads = {"update": self._packed_params()}
        pushes = self.call_task_group(peers, "deliver", self.details(), payloads, wait=False)
        with self._changed:
            self._undelivered |= pushes
        for peer, push in pushes.items():
            push.add_done_callback(partial(self._end_push, peer))

    # the loop

    def _loop(self) -> None:
        """Take turns as long as the limits allow it."""
        with self.ctx.activate():
            while (turn := self._wait_for_turn()) is not None:
                try:
                    with turn.here():
                        self._take_counted_turn(observer=turn.source[0])
                except (Exception, SystemExit) as error:  # noqa: BLE001  # the observer gets it
                    if not turn.cancelled:
                        self.logger.info("%s paused because its turn failed: %s", self.id, error)
                        with self._changed:
                            self._error = error
                            self._limits = None

    def _wait_for_turn(self) -> Cancellation | None:
        """Wait until a turn may begin, and return the means to cancel it. None ends the loop's thread."""
        with self._changed:
            self._current_turn = None
            self._changed.notify_all()
            while pause_s := self._pause_s():
                self._changed.wait(pause_s)
            if is_stopping(self.base):
                self._limits = None
                self._changed.notify_all()
            if pause_s is None or self._limits is None:
                self._is_looping = False
                return None
            self.__follow_schedules(self._limits)
            self._last_began_s = time.monotonic()
            self._current_turn = Cancellation(self._limits.observer, self.id, "turn", "")
            return self._current_turn

    def __follow_schedules(self, limits: _Limits) -> None:
        """Move on to the next round's options, once the observer has missed a turn."""
        uncounted = self._totals["turns"] - limits.counted
        if uncounted > 1:
            scheduled = {
                name: values[uncounted] for name, values in limits.schedules.items() if values[uncounted:]
            }
            self._training = {**self._training, **scheduled}

    def _pause_s(self) -> float | None:
        """Return the time until the next turn, or None if it needs a message from another actor."""
        limits = self._limits
        if limits is None or self._totals["turns"] >= limits.most_turns:
            return None
        uncounted = self._totals["turns"] - limits.counted
        if not uncounted:
            return 0
        now_s = time.monotonic()
        has_no_samples = self._answer.get("data_size") == 0
        if now_s >= limits.end_s or self._silent_turns >= MOST_SILENT_TURNS or has_no_samples:
            return None
        pace_s = PACE_S if uncounted == 1 else PACE_ALONE_S
        return max(round(self._last_began_s + pace_s - now_s, 3), 0)

    def _take_counted_turn(self, observer: str) -> None:
        """Call `turn`, add it to the totals, and save a checkpoint."""
        self._begin_step(self._totals["turns"])
        self._answer = {}
        cost = Scope(self.id.actor_name, "turn", observer, False, time.monotonic())
        with working_for(cost, LEARNING):
            self.turn()
        if not self._answer:
            raise ValueError(f"{type(self).__name__}.turn did not train; call self.train_model() in it")
        with self._changed:
            counts = {"turns": self._totals["turns"] + 1, "nbytes": self._totals["nbytes"] + cost.nbytes}
            self._totals = {**counts, "answer": self._answer}
            self._silent_turns += 1
        if self.keeps_checkpoints:
            self.call(self.id, "save")
        with measuring(messages_only=True):
            self.turn_completed.emit(args=counts)

    @Service("save", expand=True, checkpoint=True)
    def _save(self, _: RoleInstanceID) -> None:
        """Let the runtime save only this role. `save_checkpoint` would wait for a trainer that is testing."""

    def _wake(self, *, has_heard: bool = False) -> None:
        """Wake all waiting threads, and start the loop if it may run. `has_heard` ends a silence."""
        with self._changed:
            if has_heard:
                self._silent_turns = 0
            self._changed.notify_all()
            if not self._is_looping and self._pause_s() is not None:
                self._is_looping = True
                # A `Runnable` peer would keep a run from ending that waits for all of its runnable roles.
                threading.Thread(target=self._loop, name=f"role-{self.name}", daemon=True).start()

    # for the neighbours

    @Task(expand=True, self_contained=True)
    def deliver(self, caller: RoleInstanceID, update: Any, **details: Any) -> None:
        """Keep a neighbour's model for the next turn."""
        with self._changed:
            self.inbox.pop(caller, None)
            self.inbox[caller] = update
            self._sender_details[caller] = details
            if len(self.inbox) > self.inbox_size:
                oldest = next(iter(self.inbox))
                del self.inbox[oldest]
                self._sender_details.pop(oldest, None)
        self.__expect_observer()
        self._wake(has_heard=True)

    def on_peer(self, peer: RoleInstanceID, change: MemberChange) -> None:
        super().on_peer(peer, change)
        with self._changed:
            had_started, self.__has_started = self.__has_started, True
        if not (had_started or self.__has_met_observer):
            self.logger.info("%s trains once an observer asks for that", self.id)
            self.__expect_observer()
        if change in ("lost", "left"):
            self._withdraw_model(peer)
        elif self._silent_turns:
            self._wake(has_heard=True)

    def _withdraw_model(self, peer: RoleInstanceID) -> None:
        """Cancel the delivery of a model that a neighbour has not taken yet."""
        with self._changed:
            push = self._undelivered.pop(peer, None)
        if push is not None:
            push.cancel()

    def _end_push(self, peer: RoleInstanceID, push: TaskInvocation) -> None:
        """Forget a delivery that has ended, and log its failure."""
        with self._changed:
            if self._undelivered.get(peer) is push:
                del self._undelivered[peer]
        if push.exception() is None:
            self._wake(has_heard=True)
        else:
            self.logger.info("%s did not accept the model: %s", peer, push.exception())

    # for the observer

    def __expect_observer(self) -> None:
        """Plan a warning if a checkpoint or a neighbour shows that this process has started during a run."""
        with self._changed:
            is_waiting = self.__has_started and not self.__has_met_observer
            if is_waiting and (self.inbox or self._totals["turns"]) and self.__cancel_warning is None:
                self.__cancel_warning = shared_clock().after(WARN_AFTER_S, self.__warn_of_waiting)

    def __warn_of_waiting(self) -> None:
        if not is_stopping(self.base):
            with self.ctx.activate():
                self.logger.warning(
                    "%s started during a run, and takes no turn until the observer asks for one; check that "
                    "the observer is running",
                    self.id,
                )

    def __meet_observer(self) -> None:
        with self._changed:
            self.__has_met_observer = True
            if self.__cancel_warning is not None:
                self.__cancel_warning()

    @Task(expand=True, self_contained=True)
    def report_turns(
        self,
        observer: RoleInstanceID,
        start: Any,
        training: Mapping[str, Any],
        counted: Mapping[str, int],
        most_turns: int,
        alone_s: float,
    ) -> Mapping[str, Any]:
        """Start the loop or renew its limits. Answer with the totals once they exceed the `counted` ones.

        Without another call, the loop ends after `alone_s`, or when this peer has taken `most_turns`.
        """
        self.__meet_observer()
        if start["run"] != self.run:
            if self._totals["turns"] and self.run not in start.get("known_runs", ()):
                self.logger.warning(
                    "%s drops its model after %d turns, because the observer started a new run. To continue "
                    "a run after a restart, the observer needs --checkpoint and --resume",
                    self.id,
                    self._totals["turns"],
                )
            self.stop_turns(observer)
        if self._limits is None:
            self._join_run(observer, **start)
        task = current_cancellation.get()
        if task is not None:
            task.when_cancelled(self._wake)
        with waiting(), self._changed:
            check_cancelled()
            if self._totals["turns"] < counted["turns"]:  # a restart has lost them
                self._totals = {**NO_TURNS, **counted}
            self._training = training
            if self._error is None:
                end_s = time.monotonic() + alone_s
                schedules = start.get("schedules", {})
                self._limits = _Limits(observer, counted["turns"], most_turns, end_s, schedules)
            self._wake(has_heard=True)
            while self._limits and self._totals["turns"] == counted["turns"]:
                self._changed.wait()
                check_cancelled()
            error, self._error = self._error, None
        if error is not None:
            raise error
        scope = current_scope.get()
        if scope is not None:
            scope.has_trained = True  # the run's account shows this wait as the peer's training
        return self._totals

    @Task(expand=True, self_contained=True)
    def stop_turns(self, _: RoleInstanceID) -> Mapping[str, Any]:
        """Cancel the current turn, and take no further one until the observer asks for a report.

        Return the trainer's last answer, whose epsilon covers all models that this peer has given away.
        """
        self.__meet_observer()
        with self._changed:
            self._limits = None
            turn = self._current_turn
            self._changed.notify_all()
        if turn is not None:
            turn.cancel()
        return self._answer or dict(self._totals["answer"])

    @Task(expand=True, self_contained=True)
    def show_model(self, _: RoleInstanceID, run: str) -> dict[str, Any]:
        """Give the observer this peer's model to measure it, with the totals that have led to it."""
        shown = super().show_model(_, run)
        return shown and {**shown, **self._totals}

    def _forget_run(self) -> None:
        super()._forget_run()
        self._totals = NO_TURNS
        if self.run:  # before its first run, a peer may already have got models of that run
            self.arrived()

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "totals": self._totals}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self._totals = state_dict["totals"]
