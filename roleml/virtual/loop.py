"""An event loop for gevent whose clock jumps to the next timer. It implements gevent's interface `ILoop`."""

from __future__ import annotations

import gc
import heapq
import itertools
import math
import random
from collections.abc import Callable
from typing import Any, ClassVar, Protocol

#: A timer for more than 30 years stands for a wait without a timeout.
NEVER_S = 1e9
#: Threads that only wake each other would stop the clock. So after `Loop.free_turns` at one moment, each
#: further turn takes this time, which is about its real one.
TURN_S = 1e-4
#: The numbers of turns after which garbage of the three generations is collected. Finalisers may send
#: messages, so their moment must not depend on how much memory a display or a log has used.
COLLECTIONS = (50, 1000, 50_000)


class Supervisor(Protocol):
    """The owner of a loop. Its methods run outside of all threads, and must not wait."""

    def between_turns(self) -> None: ...

    def all_wait(self) -> None:
        """No thread can ever continue. This must end the wait of one."""

    def clock_creeps(self) -> None:
        """`Loop.free_turns` have passed at one moment."""


class Watcher:
    """A function that the loop calls once, unless it is stopped before: gevent's timer and callback."""

    __slots__ = ("_loop", "after_s", "args", "callback", "number")

    def __init__(self, loop: Loop, after_s: float) -> None:
        self._loop, self.after_s = loop, after_s
        self.callback: Callable[..., object] | None = None
        self.args: tuple[Any, ...] | None = None
        #: tells the entries of the loop apart, if it was stopped and started again
        self.number = -1

    def start(self, callback: Callable[..., object], *args: Any, **_: object) -> None:
        self.callback, self.args = callback, args
        self._loop.add(self)

    def stop(self) -> None:
        self.callback = self.args = None
        self.number = -1

    close = stop

    @property
    def active(self) -> bool:
        return self.callback is not None

    pending = active

    def __bool__(self) -> bool:
        return self.args is not None

    def __enter__(self) -> Watcher:
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()


class Loop:
    """The order of all turns. A turn lasts until its thread waits.

    If several threads are ready, `order` chooses one. The same seed then gives the same turns.
    """

    default, approx_timer_resolution, error_handler = True, 1e-9, None
    #: the time, as the only item; set before gevent creates the loop
    now_s: ClassVar[list[float]]

    def __init__(self, *_: object, **__: object) -> None:
        self.order = random.Random(0)
        self.supervisor: Supervisor
        self.turns = 0
        self.free_turns = math.inf
        #: tests of what the loop cannot see, made before each jump; the first success calls the value
        self.conditions: dict[Callable[[], object], Callable[[], object]] = {}
        #: called while all threads wait; returns true if it has let one of them run
        self.before_jump: Callable[[], bool] = lambda: False
        self._ready: list[tuple[float, int, Watcher]] = []
        self._timers: list[tuple[float, int, Watcher]] = []
        self._latest_timer: Watcher | None = None
        self._numbers = itertools.count()
        self._most_timers = 1000
        self._jumped_at_turn = 0

    def add(self, watcher: Watcher) -> None:
        """Call a watcher after its time."""
        now_s, after_s = self.now_s[0], watcher.after_s
        watcher.number = number = next(self._numbers)
        if after_s <= 0:
            self._ready.append((now_s, number, watcher))
        elif after_s < NEVER_S:
            due_s = max(now_s + after_s, math.nextafter(now_s, math.inf))
            heapq.heappush(self._timers, (due_s, number, watcher))
            self._latest_timer = watcher
            if len(self._timers) > self._most_timers:
                self._timers = sorted(each for each in self._timers if each[1] == each[2].number)
                self._most_timers = 2 * len(self._timers) + 1000

    def take_latest_timer(self) -> Watcher | None:
        """Return the last timer that was started since the previous call. That is a wait's timeout."""
        timer, self._latest_timer = self._latest_timer, None
        return timer

    def expire(self, timer: Watcher) -> None:
        """Call a timer at this moment, instead of after its time."""
        self._ready.append((self.now_s[0], timer.number, timer))

    def longest_timer_s(self) -> float:
        """Return the whole length of the longest timer that is under way, or 0."""
        return max((each.after_s for _, number, each in self._timers if number == each.number), default=0.0)

    def run(self, **_: object) -> None:
        """Give turns for ever."""
        ready, draw = self._ready, self.order.random
        while True:
            self.supervisor.between_turns()
            if self.conditions and not ready:
                for test in [each for each in self.conditions if each()]:
                    self.conditions.pop(test)()
            if not ready and self.before_jump():
                continue
            if not ready and not self._jump():
                self.supervisor.all_wait()
                continue
            if len(ready) > 1:
                chosen = int(draw() * len(ready))
                ready[chosen], ready[-1] = ready[-1], ready[chosen]
            self._turn(*ready.pop()[1:])

    def _turn(self, number: int, watcher: Watcher) -> None:
        callback, args = watcher.callback, watcher.args
        if number != watcher.number or callback is None or args is None:
            return
        self.turns += 1
        if self.turns % COLLECTIONS[0] == 0:
            gc.collect(sum(self.turns % each == 0 for each in COLLECTIONS[1:]))
        if (extra := self.turns - self._jumped_at_turn - self.free_turns) > 0:
            if extra == 1:
                self.supervisor.clock_creeps()
            self.advance(self.now_s[0] + TURN_S)
        watcher.callback = None  # gevent reads the arguments during the call
        callback(*args)
        if watcher.number == number:
            watcher.stop()

    def _jump(self) -> bool:
        """Move the clock to the next timer. Return false if no timer is left."""
        timers = self._timers
        while timers and timers[0][1] != timers[0][2].number:
            heapq.heappop(timers)
        if not timers:
            return False
        self.advance(timers[0][0])
        self._jumped_at_turn = self.turns
        return True

    def advance(self, time_s: float) -> None:
        """Set the clock to a later time, and make the timers ready that are due by then."""
        self.now_s[0] = time_s
        while self._timers and self._timers[0][0] <= time_s:
            self._ready.append(heapq.heappop(self._timers))

    # the rest of gevent's interface

    def now(self) -> float:
        return self.now_s[0]

    def update_now(self) -> None:
        """Do nothing: the time is always up to date."""

    def destroy(self) -> None:
        """Do nothing: the loop holds no resources of the system."""

    def timer(self, after: float, *_: object, **__: object) -> Watcher:
        return Watcher(self, after)

    def fork(self, **_: object) -> Watcher:
        return Watcher(self, NEVER_S)

    async_ = fork

    def run_callback(self, function: Callable[..., object], *args: Any) -> Watcher:
        watcher = Watcher(self, 0.0)
        watcher.start(function, *args)
        return watcher

    run_callback_threadsafe = run_callback
