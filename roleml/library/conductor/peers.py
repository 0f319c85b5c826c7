"""The Conductor for algorithms without a server. It starts all peers, and measures how far they agree."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from typing import Any

from roleml.core.actor.group.makers import Relationship
from roleml.core.context import RoleInstanceID
from roleml.library.conductor.base import Conductor
from roleml.messaging.codec import Codec
from roleml.shared.accounting.scopes import measuring
from roleml.shared.executors import waiting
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
    """

    def __init__(self, title: str = "peers", done_event: str = "completed", rounds: int | str = 75) -> None:
        super().__init__(title)
        self.done_event = done_event
        #: the distance between the models at each comparison, see
        #: `roleml.library.peers.consensus.spread`
        self.spreads: list[float] = []
        self._results: dict[RoleInstanceID, Mapping[str, Any]] = {}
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
        """Train, and wait until all peers have done this number of rounds."""
        coordinators = list(Relationship("coordinator", self.ctx).targets)
        for coordinator in coordinators:
            self.subscribe(coordinator, self.done_event, self._note_end)
        self.spreads.append(self._spread())
        self.call_task_group(self.starting(), "start", {"num_rounds": num_rounds})
        look_s = LOOKS_EVERY_S
        with waiting(lambda: f"{len(self._results)} of {len(coordinators)} peers have finished their rounds"):
            while not self._all_done(len(coordinators), look_s):
                self.spreads.append(self._spread())
                if is_clock_virtual() and len(self.spreads) >= MOST_LOOKS:
                    self.spreads, look_s = self.spreads[::2], 2 * look_s
        self.spreads.append(self._spread())
        self.finish()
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

    def _note_end(self, source: RoleInstanceID, args: Any, _: Any) -> None:
        with self._news:
            self._results[source] = args["result"]
            self._news.notify_all()

    def _all_done(self, number: int, look_s: float) -> bool:
        with self._news:
            self._news.wait_for(lambda: len(self._results) == number or self._ended, look_s)
            if self._ended:
                raise RuntimeError("the actor stopped before all peers had finished")
            return len(self._results) == number

    def _spread(self) -> float:
        from roleml.library.peers.consensus import spread  # needs NumPy

        trainers = list(Relationship("trainer", self.ctx).targets)
        with measuring():
            models = dict(iter(self.call_group(trainers, "get-model")))
        sent = (model for trainer, model in models.items() if trainer.actor_name != self.id.actor_name)
        nbytes = sum(Codec(allow_pickle=True).encode(model).nbytes for model in sent)
        Conductor.measured_bytes.put(self, Conductor.measured_bytes.of(self) + nbytes)
        return spread(list(models.values()))
