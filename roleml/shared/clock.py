"""A timer that runs jobs later, with one thread for all of them."""

from __future__ import annotations

import heapq
import itertools
import threading
import time
from collections.abc import Callable
from typing import Any

from roleml.shared.executors import ElasticPool, shared_pool
from roleml.shared.forks import call_in_forks

Job = Callable[[], Any]


class Clock:
    """A timer that runs jobs later, on a pool, with one thread for the timing of all of them.

    The thread starts with the first job. :meth:`after` returns a function that cancels the job.
    """

    def __init__(self, pool: ElasticPool) -> None:
        self._pool = pool
        self.forget_thread()

    def forget_thread(self) -> None:
        """Begin without a thread and jobs. A forked process needs this: it lacks its parent's threads."""
        self._condition = threading.Condition()
        #: due time, number and job of each entry; a cancelled one has no job
        self._entries: list[tuple[float, int, list[Job]]] = []
        self._ids = itertools.count()
        self._thread: threading.Thread | None = None

    def after(self, delay_s: float, job: Job) -> Callable[[], None]:
        due = time.monotonic() + delay_s
        with self._condition:
            entry = (due, next(self._ids), [job])
            heapq.heappush(self._entries, entry)
            if self._thread is None:
                self._thread = threading.Thread(target=self._tick, name="roleml-clock", daemon=True)
                self._thread.start()
            if self._entries[0] is entry:
                self._condition.notify()
        return entry[2].clear

    def end_idle_thread(self) -> None:
        """End the timer's thread, unless a job is pending. The next job starts a new one."""
        with self._condition:
            thread = self._thread
            if thread is None or any(jobs for _, _, jobs in self._entries):
                return
            self._entries.clear()
            self._thread = None
            self._condition.notify()
        thread.join()

    def _tick(self) -> None:
        thread = threading.current_thread()
        while True:
            with self._condition:
                while self._thread is thread and (wait_s := self._next_wait_s()) != 0:
                    self._condition.wait(wait_s)
                if self._thread is not thread:
                    return
                jobs = heapq.heappop(self._entries)[2]
            for job in tuple(jobs):
                self._pool.submit(job)

    def _next_wait_s(self) -> float | None:
        """Drop cancelled entries, for which the thread need not wake up, and return the time until the next.

        The last entry stays. Otherwise, each new one would be the first, and would wake the thread.
        """
        entries = self._entries
        while len(entries) > 1 and not entries[0][2]:
            heapq.heappop(entries)
        return max(0.0, entries[0][0] - time.monotonic()) if entries else None


_clock = Clock(shared_pool())
call_in_forks(_clock.forget_thread)


def shared_clock() -> Clock:
    """Return the process's clock, which all its actors share."""
    return _clock
