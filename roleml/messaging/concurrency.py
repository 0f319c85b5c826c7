"""The limit for the concurrent tasks of one channel. Further ones wait in order, without a thread."""

from __future__ import annotations

import threading
from collections import Counter, OrderedDict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial

from roleml.messaging.cancellation import Cancellation
from roleml.messaging.envelope import Address
from roleml.shared.executors import Job, OrderedExecutor, Started, waiting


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
    #: the number of those that wait for their paused role
    paused: int = 0
    #: true if its role has admitted it already, and cannot pause before it has run
    is_admitted: bool = False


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
        #: the calls whose jobs are running
        self._running: dict[Cancellation, _Turn] = {}
        #: the turns that run in the place of a paused one
        self._borrowers: set[_Turn] = set()
        self._turn_ended = threading.Condition(self._lock)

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

    def enqueue(self, task: Cancellation, job: Job, *, is_admitted: bool = False) -> None:
        """Run a job in another thread, when its turn has come."""
        with self._lock:
            turn = self._turn_of_earlier_call(task) or self._new_turn(task)
            turn.jobs[task] = job
            turn.is_admitted = is_admitted
            if turn.running:
                self._start(turn)
            else:
                self._waiting[turn] = None
                self._start_next()
        task.when_cancelled(partial(self._withdraw, turn, task))

    def holds_back(self, task: Cancellation) -> bool:
        """Return true if other tasks take all places, so that this unfinished one has to wait."""
        return not self._free and task not in self._running and task not in self._starting

    @contextmanager
    def lending_place(self, task: Cancellation) -> Iterator[None]:
        """Let admitted tasks use the place of one that waits for its role, since the pause waits for them."""
        with self._lock:
            turn = self._running.get(task)
            if turn is not None:
                turn.paused += 1
                self._start_next()
        try:
            yield
        finally:
            if turn is not None:
                with waiting(), self._turn_ended:
                    turn.paused -= 1
                    self._turn_ended.wait_for(lambda: len(self._borrowers) <= self._count_lenders())

    def _run(self, turn: _Turn, task: Cancellation, job: Job, started: Started) -> None:
        def report_start() -> None:
            started()
            self._starting.discard(task)

        with self._lock:
            self._running[task] = turn
        try:
            job(report_start)
        finally:
            with self._lock:
                self._starting.discard(task)
                del self._running[task]
                turn.running -= 1
                if not turn.running:
                    self._end(turn)
                self._start_next()

    def _withdraw(self, turn: _Turn, task: Cancellation) -> None:
        with self._lock:
            job = turn.jobs.pop(task, None)
            if job is None:
                return
            if not turn.jobs:
                del self._waiting[turn]
                self._forget(turn)
        self._executor.submit((self, "cancelled", turn.is_admitted), job)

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

    def _end(self, turn: _Turn) -> None:
        self._forget(turn)
        if turn in self._borrowers:
            self._borrowers.remove(turn)
            self._turn_ended.notify_all()
        else:
            self._free += 1

    def _count_lenders(self) -> int:
        return sum(turn.paused == calls for turn, calls in Counter(self._running.values()).items())

    def _start_next(self) -> None:
        if self._free and self._waiting:
            self._free -= 1
            turn, _ = self._waiting.popitem(last=False)
            self._start(turn)
        elif self._waiting and len(self._borrowers) < self._count_lenders():
            borrower = next((turn for turn in self._waiting if turn.is_admitted), None)
            if borrower is not None:
                del self._waiting[borrower]
                self._borrowers.add(borrower)
                self._start(borrower)

    def _start(self, turn: _Turn) -> None:
        jobs, turn.jobs = turn.jobs, {}
        turn.running += len(jobs)
        self._starting.update(jobs)
        lane = (self, turn.is_admitted)  # an admitted task must not queue behind one that waits for its role
        for task, job in jobs.items():
            self._executor.submit(lane, partial(self._run, turn, task, job), computes=True)
