"""The supervisor of a run with a virtual clock. It ends the run at a deadlock, a busy loop, or a signal."""

from __future__ import annotations

import logging
import math
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from types import FrameType

import gevent
from gevent.exceptions import BlockingSwitchOutError

from roleml.core.logs import warn_once
from roleml.shared.units import duration
from roleml.simulation.main_process.all_hosts import Hosts
from roleml.simulation.virtual.waits import describe_turn, describe_waits
from roleml.virtual.errors import DeadlockError, VirtualClockError
from roleml.virtual.loop import TURN_S
from roleml.virtual.watchdog import Stall, watch
from roleml.virtual.world import World

logger = logging.getLogger("roleml.simulation")

#: The processor time of one turn after which a note says who computes.
LONG_TURN_S = 60.0
#: The processor time that a turn may take while the run stops. Further handlers may be in endless loops.
LAST_TURN_S = 3.0
#: The numbers of turns at one moment that take no time: a base, and more for each actor.
FREE_TURNS, FREE_TURNS_EACH = 20_000, 200
#: The numbers of turns without any finished work after which a run is stuck: a base, and more for each actor.
STUCK_TURNS, STUCK_TURNS_EACH = 200_000, 2000
#: The largest share of the real time that a repeated job may take.
JOB_SHARE = 0.02


class Halt(KeyboardInterrupt):
    """Raised where the main thread waits. The run stops as for Ctrl-C, and then fails with the `error`."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error


@dataclass
class _Job:
    run: Callable[[], object]
    every_s: float
    due_s: float


class Supervisor:
    """The supervisor of the loop: see `roleml.virtual.loop.Supervisor`. Create it in the main thread."""

    def __init__(self, world: World, send_last_error: Callable[[BaseException], object]) -> None:
        """`send_last_error` reports the error with which the watchdog ends a blocked process."""
        self._send_last_error = send_last_error
        self.world, self._loop = world, world.loop
        self.max_busy_s = math.inf
        self._main = gevent.getcurrent()
        self._hosts: Hosts | None = None
        self._jobs: list[_Job] = []
        #: the first reason to end the run, and whether the main thread has yet to learn of it
        self._error: BaseException | None = None
        self._halts = False
        self._has_noted = False
        #: the turn at which the work is counted next, and the count and the time from before
        self._count_at, self._counted = STUCK_TURNS, (0, 0.0)
        world.loop.supervisor, world.when_spinning = self, self._on_spinning
        signal.signal(signal.SIGTERM, lambda *_: self._halt(KeyboardInterrupt()))
        watch(world, self._is_turn_long, self._on_long_turn, self._end_if_stuck)

    def follow(self, hosts: Hosts) -> None:
        """Watch the work of these actors."""
        self._hosts = hosts
        self._loop.free_turns = FREE_TURNS + FREE_TURNS_EACH * len(hosts.names)
        self.world.position = lambda: self._loop.turns + hosts.here.work_done

    def repeat(self, job: Callable[[], object], every_s: float) -> None:
        """Call a function between two turns, at this interval of real time. It must not wake any thread."""
        self._jobs.append(_Job(job, every_s, self.world.real_s() + every_s))

    def stop_repeating(self) -> None:
        self._jobs = []

    def end(self) -> None:
        """Interrupt the main thread no more."""
        self._error, self._halts, self.max_busy_s = KeyboardInterrupt(), False, math.inf

    # the loop

    def between_turns(self) -> None:
        if self._loop.turns >= self._count_at:
            self._count_work()
        if self._halts and self._error is not None:
            self._halts = False
            if isinstance(self._error, Exception):
                logging.disable()  # the stop breaks off each wait, and their errors would bury the reason
            self._main.throw(Halt(self._error))
        now_s = self.world.real_s()
        for job in self._jobs:
            if now_s >= job.due_s:
                with suppress(BlockingSwitchOutError):  # a waiting thread holds a lock; try again later
                    job.run()
                job.due_s = now_s + max(job.every_s, (self.world.real_s() - now_s) / JOB_SHARE)

    def all_wait(self) -> None:
        if self._error is None:
            self._error = self._deadlock("all handlers wait, and nothing will ever wake them")
        self._halts = True

    def clock_creeps(self) -> None:
        text = (
            f"handlers have woken each other {self._loop.free_turns:,} times while no simulated time has "
            f"passed, so each further time counts as {TURN_S * 1000:g} ms; give the devices a cost, such as "
            "'seconds' or 'latency_ms'"
        )
        gevent.spawn_raw(warn_once, logger, text)  # the log may have to wait

    def _count_work(self) -> None:
        """End a run in which time passes, but only polls and crashes follow each other."""
        (work, since_s), now_s = self._counted, self._loop.now()
        done, actors = (0, 0) if self._hosts is None else (self._hosts.here.work_done, len(self._hosts.names))
        self._count_at = self._loop.turns + STUCK_TURNS + STUCK_TURNS_EACH * actors
        self._counted = done, now_s
        awaits_more = self._loop.longest_timer_s() > (now_s - since_s) / 10
        if done == work and now_s > since_s and not awaits_more:
            idle = duration(now_s - since_s)
            self._halt(self._deadlock(f"for {idle}, no handler has finished, and no metric was logged"))

    def _deadlock(self, finding: str) -> DeadlockError:
        lines = describe_waits(self._hosts)
        return DeadlockError(
            "\n  ".join([f"the run is stuck at {duration(self._loop.now())}: {finding}", *lines])
        )

    # within a turn

    def _halt(self, error: BaseException) -> None:
        if self._error is None:
            self._error, self._halts = error, True

    def _is_turn_long(self, stall: Stall) -> bool:
        longest_s = max(stall.busy_s, stall.blocked_s)
        if self._error is not None and longest_s > LAST_TURN_S:
            return True
        needs_note = stall.busy_s > LONG_TURN_S and not self._has_noted
        return self._halts or longest_s > self.max_busy_s or needs_note

    def _end_if_stuck(self, stall: Stall, frame: FrameType | None) -> None:
        """End the process if a blocked turn has not let `_on_long_turn` run. The watchdog calls this."""
        if stall.blocked_s > self.max_busy_s + LAST_TURN_S:
            with suppress(OSError):  # the caller has left
                self._send_last_error(self._error or _blocked_error(stall, frame))
            os._exit(1)

    def _on_long_turn(self, stall: Stall, frame: FrameType | None) -> None:
        busy_s = stall.busy_s
        if gevent.getcurrent() is gevent.get_hub():
            return
        who, *lines = describe_turn(frame)
        text = f"{who} has computed for {busy_s:.0f} s, and the virtual clock stands still until it waits"
        if busy_s > self.max_busy_s:
            remedy = "if it waits in a loop, add a sleep; if it needs that long, raise 'max_busy_s'"
            self._halt(VirtualClockError("\n  ".join([f"{text}; {remedy}", *lines])))
        elif stall.blocked_s > self.max_busy_s:
            self._halt(_blocked_error(stall, frame))
        elif self._error is not None and not self._halts and gevent.getcurrent() is self._main:
            return  # it stops the run, or sends the outcome
        elif self._error is None:
            self._has_noted = True
            os.write(2, ("\n  ".join([f"note: {text}", *lines]) + "\n").encode(errors="replace"))
            return
        self._abandon_turn()

    def _on_spinning(self) -> None:
        who, *lines = describe_turn(None)
        text = (
            f"{who} reads the clock in a loop, but the virtual clock stands still until it waits; add a sleep"
        )
        self._halt(VirtualClockError("\n  ".join([text, *lines])))
        self._abandon_turn()

    def _abandon_turn(self) -> None:
        """Leave the present thread for good, unless it is the main one, which gets the `Halt`."""
        self._halts |= gevent.getcurrent() is self._main
        vars(gevent.getcurrent()).pop("switch_out", None)  # this is no wait that torch could object to
        gevent.get_hub().switch()


def _blocked_error(stall: Stall, frame: FrameType | None) -> VirtualClockError:
    who, *lines = describe_turn(frame)
    text = (
        f"{who} has neither computed nor let another handler run for {stall.blocked_s:.0f} s, and the "
        "virtual clock stands still; it cannot follow a wait in compiled code or in the operating system. "
        "Use 'clock: real', or raise 'max_busy_s' if the wait ends by itself"
    )
    return VirtualClockError("\n  ".join([text, *lines]))
