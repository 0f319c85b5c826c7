"""A bound on the threads of jobs that may wait for each other."""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from functools import partial

from roleml.shared.executors import ElasticPool, Timer, Work

__all__ = ["BoundedThreads"]

logger = logging.getLogger("roleml.threads")

#: The number of jobs that may run at a time, at first.
LIMIT = 64
#: The time without a finished job after which the limit doubles for the first time.
STALLED_S = 1.0
#: The time for which all threads must be in use before that is reported.
FULL_S = 3.0
CHECK_S = 0.25


class BoundedThreads:
    """A share of a pool's threads. Jobs beyond its limit wait in order, and need no thread meanwhile.

    The running jobs may wait for one that is queued. So the limit doubles whenever none has finished for a
    while. Slow jobs look the same at first; that time therefore grows with each doubling, and is at least
    twice the longest pause that was seen between two finished jobs.

    `when_full` is called regularly, in a thread of the timer, once all threads were in use for `FULL_S`.
    """

    def __init__(self, pool: ElasticPool, after: Timer, when_full: Callable[[], object]) -> None:
        self._pool, self._after, self._when_full = pool, after, when_full
        self._lock = threading.Lock()
        self._limit, self._stalled_s = LIMIT, STALLED_S
        self._running = self._finished = 0
        self._queued: deque[Work] = deque()
        #: true from the first queued job until a thread is free
        self.is_full = False

    def submit(self, job: Work) -> None:
        """Run a job as soon as fewer than the limit are running."""
        with self._lock:
            has_room, was_full, finished = self._running < self._limit, self.is_full, self._finished
            if has_room:
                self._running += 1
            else:
                self._queued.append(job)
                self.is_full = True
        if has_room:
            self._pool.submit(partial(self._run, job))
        elif not was_full:
            self._after(CHECK_S, partial(self._check, finished, CHECK_S, CHECK_S))

    def _run(self, job: Work) -> None:
        try:
            job()
        finally:
            with self._lock:
                self._finished += 1
                following = self._queued.popleft() if self._queued else None
                self._running -= following is None
            if following is not None:
                self._pool.submit(partial(self._run, following))

    def _check(self, finished: int, paused_s: float, full_s: float) -> None:
        """Double the limit if the number of `finished` jobs has been the same for too long."""
        begun: list[Work] = []
        with self._lock:
            if self._running < self._limit:
                self.is_full = False
                return
            if self._finished != finished:
                self._stalled_s, paused_s = max(self._stalled_s, 2 * paused_s), 0.0
            elif not self._queued:
                paused_s = 0.0
            elif paused_s >= self._stalled_s:
                begun = [self._queued.popleft() for _ in range(min(self._limit, len(self._queued)))]
                self._running += len(begun)
                self._limit, self._stalled_s, paused_s = 2 * self._limit, 1.5 * self._stalled_s, 0.0
            finished = self._finished
        self._after(CHECK_S, partial(self._check, finished, paused_s + CHECK_S, full_s + CHECK_S))
        if begun:
            logger.info("no handler ends; they may wait for others, so %d may run at a time", self._limit)
        for job in begun:
            self._pool.submit(partial(self._run, job))
        if full_s >= FULL_S:
            self._when_full()
