"""The replacement of this process's clocks and threads."""

from __future__ import annotations

import gc
import math
import os
import queue
import random
import sys
import time
import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

import gevent
from gevent import monkey
from gevent.queue import SimpleQueue

from roleml.virtual.callers import is_application
from roleml.virtual.loop import Loop

#: A turn that has read a clock this often is waiting for it.
MOST_READS = 1_000_000


class World:
    """Makes threads, locks, queues, `sleep` and the clocks of `time` virtual, for the rest of the process.

    Create it before the import of anything that makes a lock. Threads cannot wait until `loop` has a
    supervisor.

    Args:
        now_s: holds the value of `time.monotonic`.
        real_s: the real function `time.monotonic`.
    """

    def __init__(self, now_s: list[float], real_s: Callable[[], float]) -> None:
        self.real_s, self.processor_s, self.real_sleep = real_s, time.process_time, time.sleep
        #: called in a thread that reads the clock again and again, without a wait
        self.when_spinning: Callable[[], object] = lambda: None
        #: returns a number that rises with each turn, and with any other sign that the run gets somewhere
        self.position: Callable[[], int] = lambda: self.loop.turns
        #: True while the process waits for the one that has started it, as for the input of a debugger
        self.waits_for_caller = False
        self._now_s = Loop.now_s = now_s
        self._reads, self._read_at = 0, 0
        gc.set_threshold(0)  # the loop collects
        gevent.config.loop = Loop
        gevent.config.track_greenlet_tree = False
        unchanged = ("socket", "dns", "select", "os", "ssl", "subprocess", "signal", "queue")
        monkey.patch_all(**dict.fromkeys(unchanged, False))
        # The other queues are made of locks. A pickle names this one by the module that defines it.
        for module in (sys.modules[queue.SimpleQueue.__module__], queue):
            vars(module)["SimpleQueue"] = SimpleQueue
        self._ids = random.Random()
        uuid.uuid4 = self._uuid4  # now, since modules may import this name before the seed is known
        self.loop: Loop = gevent.get_hub().loop

        from roleml.shared import waiting
        from roleml.virtual.locks import replace_locks
        from roleml.virtual.pipes import replace_pipe_wait
        from roleml.virtual.switches import around_waits, follow_switches

        self._replace_clocks(waiting.VIRTUAL_EPOCH_S)
        replace_locks()
        replace_pipe_wait(self.loop)
        follow_switches()
        waiting.use_virtual_clock(around_waits)

    def begin(self, time_s: float, seed: str, *, names: str, secrets: bool) -> None:
        """Set the clock, and seed the order of turns.

        Args:
            names: the seed of `uuid.uuid4`.
            secrets: whether `os.urandom` and `random.SystemRandom` follow that seed, too.
        """
        self._now_s[0] = time_s
        self.loop.order.seed(f"{seed}/order")
        self._ids.seed(f"{names}/uuid")
        if secrets:
            draws = random.Random(f"{names}/secrets")
            vars(os)["urandom"] = draws.randbytes
            vars(random)["SystemRandom"] = lambda: random.Random(draws.getrandbits(128))

    def _uuid4(self) -> uuid.UUID:
        return uuid.UUID(int=self._ids.getrandbits(128), version=4)

    def _replace_clocks(self, epoch_s: float) -> None:
        clocks = {
            "monotonic": self._clock(lambda: self._now_s[0], rises=False),
            "perf_counter": self._clock(lambda: self._now_s[0]),
            "time": self._clock(lambda: epoch_s + self._now_s[0]),
            "process_time": self._clock(lambda: 0.0),
            "thread_time": self._clock(lambda: 0.0),
        }
        for name, (seconds, nanoseconds) in clocks.items():
            vars(time).update({name: seconds, f"{name}_ns": nanoseconds})

    def _clock(self, exact: Callable[[], float], *, rises: bool = True) -> tuple[Any, Any]:
        """Return the two functions of a clock. If it `rises`, the application never reads a value twice.

        Code that divides by a duration then keeps working, although computing takes no time.
        """
        last = -math.inf

        def read() -> float:
            nonlocal last
            value = exact()
            if not is_application(sys._getframe(2)):
                return value
            self._count_read()
            if rises:
                value = last = max(value, last + 1e-9, math.nextafter(last, math.inf))
            return value

        def seconds() -> float:
            return read()

        def nanoseconds() -> int:
            return round(read() * 1e9)

        return partial(seconds), partial(nanoseconds)  # like the real ones, these never become methods

    def _count_read(self) -> None:
        if self._read_at != (position := self.position()):
            self._reads, self._read_at = 0, position
        self._reads += 1
        if self._reads == MOST_READS:
            self.when_spinning()
