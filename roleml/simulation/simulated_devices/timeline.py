"""The time of a simulation. It is real time, counted from the start of the simulation."""

from __future__ import annotations

import heapq
import itertools
import logging
import threading
import time
from collections.abc import Callable

from roleml.messaging.cancellation import current_cancellation
from roleml.shared.executors import waiting
from roleml.shared.forks import renew_locks, reset_in_forks

logger = logging.getLogger("roleml.simulation")


class Timeline:
    """The seconds since the simulation began, and the thread that delivers messages when they are due.

    Before :meth:`begin` and after :meth:`hurry`, all devices are perfect: there are no delays and no pauses.
    """

    def __init__(self, *, has_visible_outages: bool = False) -> None:
        #: True if any device of the simulation has `outages: visible`
        self.has_visible_outages = has_visible_outages
        self._begin_s: float | None = None
        self._condition = threading.Condition()
        self._due: list[tuple[float, int, Callable[[], object]]] = []
        self._numbers = itertools.count()
        self._hurrying = threading.Event()
        self._pauses: dict[threading.Event, None] = {}  # a set would have the order of their addresses
        self._stopped = False
        self._at_begin: list[Callable[[], object]] = []
        #: for each actor that crashes and has checkpoints, a function that waits for its next restart
        self.restarts: dict[str, Callable[[], bool]] = {}
        self._thread = threading.Thread(
            target=self._run_due_actions, name="roleml-simulated-links", daemon=True
        )
        self._thread.start()
        reset_in_forks(self, renew_locks)

    @property
    def runs(self) -> bool:
        """True between :meth:`begin` and :meth:`hurry`, which is the time in which devices have delays."""
        return self._begin_s is not None and not self._hurrying.is_set()

    @property
    def now_s(self) -> float:
        """The seconds since :meth:`begin`, or 0 before it."""
        if self._begin_s is None:
            return 0.0
        return time.monotonic() - self._begin_s

    def begin(self, begin_s: float | None = None) -> None:
        """Start the simulated devices' clock, and run the actions that have waited for its start.

        Its zero is now, or `begin_s`: a value of `time.monotonic()`, which a machine's processes share.
        """
        self._begin_s = time.monotonic() if begin_s is None else begin_s
        while self._at_begin:
            self._at_begin.pop(0)()

    def when_begun(self, action: Callable[[], object]) -> None:
        """Run an action when the time starts, or now if it has started."""
        if self._begin_s is None:
            self._at_begin.append(action)
        else:
            action()

    def hurry(self) -> None:
        """Switch off all simulated delays: end the pauses, and deliver the waiting messages immediately."""
        self._hurrying.set()
        with self._condition:
            self._condition.notify()
            for over in self._pauses:
                over.set()

    def stop(self) -> None:
        """Stop the thread. No further actions are run."""
        with self._condition:
            self._stopped = True
            self._condition.notify()
        self._thread.join()

    def at(self, due_s: float, action: Callable[[], object]) -> None:
        """Run an action at this time. Actions for the same time run in the order in which they were added."""
        with self._condition:
            heapq.heappush(self._due, (due_s, next(self._numbers), action))
            self._condition.notify()

    def pause(self, seconds: float) -> None:
        """Return after this time, after :meth:`hurry`, or when the current task is cancelled."""
        over = threading.Event()
        cancellation = current_cancellation.get()
        with self._condition:
            if self._hurrying.is_set():
                return
            self._pauses[over] = None
        if cancellation is not None:
            cancellation.when_cancelled(over.set)
        try:
            with waiting():
                over.wait(min(seconds, threading.TIMEOUT_MAX))
        finally:
            with self._condition:
                del self._pauses[over]

    def await_restart(self, actor: str) -> bool:
        """Wait until a crashed actor continues from its checkpoint. Return False if it never will."""
        return actor in self.restarts and self.restarts[actor]()

    def _run_due_actions(self) -> None:
        """Run each scheduled action when it is due, until :meth:`stop`. This is the timeline's thread."""
        while True:
            with self._condition:
                while not self._stopped and not self._is_action_due():
                    self._condition.wait(self._seconds_to_next_action())
                if self._stopped:
                    return
                action = heapq.heappop(self._due)[2]
            try:
                action()
            except Exception:  # this thread must continue for the messages of other actors
                logger.exception("cannot forward a message")
            del action  # it may refer to large objects

    def _is_action_due(self) -> bool:
        """Return True if the earliest scheduled action should run now."""
        return bool(self._due) and (self._hurrying.is_set() or self._due[0][0] <= self.now_s)

    def _seconds_to_next_action(self) -> float | None:
        """Return the time until the earliest scheduled action, or None if nothing is scheduled."""
        if not self._due:
            return None
        return min(self._due[0][0] - self.now_s, threading.TIMEOUT_MAX)
