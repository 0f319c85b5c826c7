"""The limit for the concurrent tasks of one channel. Further ones wait in order, without a thread."""

from __future__ import annotations

import threading
from collections import OrderedDict
from dataclasses import dataclass, field
from functools import partial

from roleml.messaging.cancellation import Cancellation
from roleml.messaging.envelope import Address
from roleml.shared.executors import Job, OrderedExecutor, Started


@dataclass(eq=False)
class _Turn:
    """The place of a task. Its repeated calls share it, since they only wait for the same result."""

    #: the caller and its key
    name: tuple[Address, str]
    first_call: Cancellation
    #: the calls that wait for this turn
    jobs: dict[Cancellation, Job] = field(default_factory=dict)
    #: the number of calls that have got the turn, and have not ended
    running: int = 0


class ConcurrencyLimit:
    """The running and the waiting tasks of one channel. Thread-safe.

    Each job runs exactly once. That of a cancelled task does not wait, and must not call the handler.
    """

    def __init__(self, most: int, executor: OrderedExecutor) -> None:
        self.most = most
        self._executor = executor
        self._lock = threading.Lock()
        self._free = most
        self._waiting = OrderedDict[_Turn, None]()
        self._by_name: dict[tuple[Address, str], _Turn] = {}
        #: the calls that have waited, and whose handlers are about to start. No later one may overtake them.
        self._starting: set[Cancellation] = set()

    def try_run(self, task: Cancellation, job: Job, started: Started) -> bool:
        """Run a job in this thread, unless it would have to wait. Return true if it has run."""
        with self._lock:
            turn = self._turn_of_earlier_call(task)
            if turn is None and self._free and not self._starting:
                turn = self._new_turn(task)
                self._free -= 1
            elif turn is None or not turn.running:
                return False
            turn.running += 1
        self._run(turn, task, job, started)
        return True

    def enqueue(self, task: Cancellation, job: Job) -> None:
        """Run a job in another thread, when its turn has come."""
        with self._lock:
            turn = self._turn_of_earlier_call(task) or self._new_turn(task)
            turn.jobs[task] = job
            if turn.running:
                self._start(turn)
            else:
                self._waiting[turn] = None
                self._start_next()
        task.when_cancelled(partial(self._withdraw, turn, task))

    def _run(self, turn: _Turn, task: Cancellation, job: Job, started: Started) -> None:
        def report_start() -> None:
            started()
            self._starting.discard(task)

        try:
            job(report_start)
        finally:
            with self._lock:
                self._starting.discard(task)
                turn.running -= 1
                if not turn.running:
                    self._forget(turn)
                    self._free += 1
                    self._start_next()

    def _withdraw(self, turn: _Turn, task: Cancellation) -> None:
        with self._lock:
            job = turn.jobs.pop(task, None)
            if job is None:
                return
            if not turn.jobs:
                del self._waiting[turn]
                self._forget(turn)
        self._executor.submit((self, "cancelled"), job)

    # these need the lock

    def _turn_of_earlier_call(self, task: Cancellation) -> _Turn | None:
        turn = self._by_name.get((task.source, task.key))
        return None if turn is None or turn.first_call.cancelled else turn

    def _new_turn(self, task: Cancellation) -> _Turn:
        turn = _Turn((task.source, task.key), task)
        if task.key:
            self._by_name[turn.name] = turn
        return turn

    def _forget(self, turn: _Turn) -> None:
        if self._by_name.get(turn.name) is turn:
            del self._by_name[turn.name]

    def _start_next(self) -> None:
        if self._free and self._waiting:
            self._free -= 1
            turn, _ = self._waiting.popitem(last=False)
            self._start(turn)

    def _start(self, turn: _Turn) -> None:
        jobs, turn.jobs = turn.jobs, {}
        turn.running += len(jobs)
        self._starting.update(jobs)
        for task, job in jobs.items():
            self._executor.submit(self, partial(self._run, turn, task, job), computes=True)
