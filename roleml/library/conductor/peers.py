"""The Conductor for algorithms without a server. It starts all peers, and measures how far they agree."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any

from roleml.core.actor.error_translation import is_unreachable
from roleml.core.actor.group.makers import Relationship
from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import MemberChange, MemberHandler
from roleml.core.role.exceptions import HandlerError, TaskResultTimeoutError
from roleml.core.role.types import ErrorHandlingStrategy, TaskInvocation
from roleml.library.conductor.base import Conductor
from roleml.messaging.codec import Codec
from roleml.shared.accounting.scopes import measuring
from roleml.shared.executors import waiting
from roleml.shared.units import some_of
from roleml.shared.waiting import is_clock_virtual

#: The interval at which the models are compared.
LOOKS_EVERY_S = 0.5
#: With a virtual clock, the interval doubles at this number of comparisons, and every second one is dropped.
MOST_LOOKS = 201


class PeersConductor(Conductor):
    """A Conductor whose command ``start`` runs all members of ``coordinator``, and waits for them.

    Each coordinator has a task ``start`` with the argument ``num_rounds``. At its end, it emits the event
    ``done_event`` with its last test ``result`` among the args. Meanwhile, the Conductor regularly calls the
    service ``get-model`` of the members of ``trainer``.

    The run goes on without a peer that is lost. If an unfinished peer returns while others still work, its
    task ``start`` is called again. That task should emit the event again if the peer has already finished.
    """

    def __init__(self, title: str = "peers", done_event: str = "completed", rounds: int | str = 75) -> None:
        super().__init__(title)
        self.done_event = done_event
        #: the distance between the models at each comparison, see
        #: `roleml.library.peers.consensus.spread`
        self.spreads: list[float] = []
        self._results: dict[RoleInstanceID, Mapping[str, Any]] = {}
        self._lost: set[RoleInstanceID] = set()
        #: the coordinators that are back, and that `start` has yet to call again
        self._returned: set[RoleInstanceID] = set()
        #: the tasks `start` whose outcome has not been read
        self._starts: dict[RoleInstanceID, TaskInvocation] = {}
        self._news = threading.Condition()
        self._ended = False
        parser = self.cli.add_command("start", self.start, expand_arguments=True)
        parser.set_defaults(num_rounds=rounds)  # the parser converts a string

    def stop(self) -> None:
        super().stop()
        with self._news:
            self._ended = True
            self._news.notify_all()

    def start(self, num_rounds: int = 75) -> dict[str, Any]:
        """Train, and wait until all peers that are not lost have done this number of rounds."""
        coordinators = set(Relationship("coordinator", self.ctx).targets)
        with self._news:
            self._returned.clear()
        for coordinator in sorted(coordinators):
            self._follow(coordinator)
        self.spreads.append(self._spread())
        self._start_peers([each for each in self.starting() if each not in self._lost], num_rounds)
        look_s = LOOKS_EVERY_S
        with waiting(lambda: f"{len(self._results)} of {len(coordinators)} peers have finished their rounds"):
            while not self._all_done(coordinators, look_s):
                self._check_starts()
                self._restart_returned_peers(num_rounds)
                self.spreads.append(self._spread())
                if is_clock_virtual() and len(self.spreads) >= MOST_LOOKS:
                    self.spreads, look_s = self.spreads[::2], 2 * look_s
        self.spreads.append(self._spread())
        self._check_starts()
        for peer in self._starts.keys() & self._lost:  # or else the run's end would wait for it
            self._starts.pop(peer).cancel()
        self.finish()
        if unfinished := sorted(map(str, coordinators - self._results.keys())):
            self.logger.warning("the result lacks the peers that were lost: %s", some_of(unfinished))
        accuracies = [result["accuracy"] for result in self._results.values()]
        return {
            "rounds": num_rounds,
            "accuracy": sum(accuracies) / len(accuracies),
            "spread_before": self.spreads[0],
            "spread_after": self.spreads[-1],
            "spreads": list(self.spreads),
        }

    def starting(self) -> list[RoleInstanceID]:
        """Return the instances whose task ``start`` is called: by default, all coordinators."""
        return list(Relationship("coordinator", self.ctx).targets)

    def finish(self) -> None:
        """Do nothing. Subclasses override this; it is called when all peers are done."""

    @MemberHandler("coordinator", "lost", "back", initial=False)
    def _record_presence(self, coordinator: RoleInstanceID, change: MemberChange) -> None:
        with self._news:
            if change == "lost":
                self._lost.add(coordinator)
                self._returned.discard(coordinator)
            else:
                self._lost.discard(coordinator)
                self._returned.add(coordinator)
            self._news.notify_all()

    def _follow(self, coordinator: RoleInstanceID) -> None:
        """Subscribe to the end of a peer's rounds, unless the peer cannot be reached."""
        try:
            self.subscribe(coordinator, self.done_event, self._note_end)
        except HandlerError as error:
            if not is_unreachable(error):
                raise

    def _start_peers(self, peers: list[RoleInstanceID], num_rounds: int) -> None:
        """Call the task `start` of these peers, without waiting for an absent one."""
        self._starts |= self.call_task_group(peers, "start", {"num_rounds": num_rounds}, wait=False)

    def _check_starts(self) -> None:
        """Forget the tasks `start` that have ended. Raise the error of one, unless its peer was lost."""
        for peer, task in list(self._starts.items()):
            try:
                error = task.exception(timeout=0)
            except TaskResultTimeoutError:
                continue
            del self._starts[peer]
            if error is not None and not (isinstance(error, HandlerError) and error.lost):
                raise error

    def _restart_returned_peers(self, num_rounds: int) -> None:
        """Follow the unfinished peers that are back, and start each again once its last `start` has ended."""
        with self._news:
            unfinished = self._returned - self._results.keys()
            self._returned = unfinished & self._starts.keys()
        for coordinator in sorted(unfinished):
            self._follow(coordinator)
        if due := unfinished - self._starts.keys():
            self._start_peers([each for each in self.starting() if each in due], num_rounds)

    def _note_end(self, source: RoleInstanceID, args: Any, _: Any) -> None:
        with self._news:
            self._results[source] = args["result"]
            self._news.notify_all()

    def _all_done(self, coordinators: set[RoleInstanceID], look_s: float) -> bool:
        """Wait for the next look. Return True once a peer has finished, and all others have or are lost."""

        def is_done() -> bool:
            return bool(self._results) and coordinators <= self._results.keys() | self._lost

        with self._news:
            self._news.wait_for(lambda: is_done() or self._ended, look_s)
            if self._ended:
                raise RuntimeError("the actor stopped before all peers had finished")
            return is_done()

    def _spread(self) -> float:
        """Return the distance between the models of the peers that can be reached. At least one must be."""
        from roleml.library.peers.consensus import spread  # needs NumPy

        trainers = list(Relationship("trainer", self.ctx).targets)
        with measuring():
            answers = self.call_group(trainers, "get-model", on_error=ErrorHandlingStrategy.KEEP)
        models = {trainer: answer for trainer, answer in answers if not isinstance(answer, Exception)}
        for _, answer in answers:
            if isinstance(answer, Exception) and not (models and is_unreachable(answer)):
                raise answer
        sent = (model for trainer, model in models.items() if trainer.actor_name != self.id.actor_name)
        nbytes = sum(Codec(allow_pickle=True).encode(model).nbytes for model in sent)
        self.measured_bytes += nbytes
        return spread(list(models.values()))
