"""The supervisor of a run with a virtual clock. It ends the run at a deadlock, a busy loop, or a signal.

With that clock, one thread runs at a time. Its *turn* lasts until it waits.
"""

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

from roleml.core.executions import STOP_MARGIN_S, STOP_TIMEOUT_S
from roleml.core.logs import warn_once
from roleml.shared.forks import handle_signal
from roleml.shared.stop_limit import stop_limit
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
#: After a halt, the real time in which long turns may still end. Further handlers may be in endless loops.
LAST_TURN_S = 3.0
#: After the user's time for a stop, the real time that each further step of the stop may wait.
LATE_STEP_S = 0.1
#: The numbers of turns at one moment that take no time: a base, and more for each actor.
FREE_TURNS = 20_000
FREE_TURNS_EACH = 200
#: The numbers of turns without any finished work after which a run is stuck: a base, and more for each actor.
STUCK_TURNS = 200_000
STUCK_TURNS_EACH = 2000
#: The largest share of the real time that a repeated job may take.
MOST_TIME_SHARE_OF_JOB = 0.02


class Halt(KeyboardInterrupt):
    """Raised where the main thread waits. The run stops as for Ctrl-C, and then fails with the `error`."""

    def __init__(self, error: BaseException) -> None:
        super().__init__()
        self.error = error


@dataclass
class _RepeatedJob:
    """A function that is called at an interval of real time."""

    run: Callable[[], object]
    every_s: float
    due_s: float


class Supervisor:
    """The supervisor of the loop: see `roleml.virtual.loop.Supervisor`. Create it in the main thread."""

    def __init__(
        self, world: World, caller_fd: int, send_last_error: Callable[[BaseException], object]
    ) -> None:
        """Begin to supervise. `send_last_error` reports the error before a blocked process is ended.

        The run halts when the other end of the socket `caller_fd` is closed.
        """
        self._send_last_error = send_last_error
        self.world = world
        self._loop = world.loop
        self.max_busy_s = math.inf
        #: After a halt, the real time in which no turn is abandoned, if the user has given one.
        self.stop_timeout_s: float | None = None
        #: the real time at which the present step of the stop has to end
        self._stop_due_s = math.inf
        self._main = gevent.getcurrent()
        self._hosts: Hosts | None = None
        self._jobs: list[_RepeatedJob] = []
        #: the first reason to end the run, and whether the main thread has yet to learn of it
        self._error: BaseException | None = None
        self._is_halt_pending = False
        self._has_noted = False
        #: the turn at which the work is counted next, and the count and the time from before
        self._turn_of_next_check = STUCK_TURNS
        self._counted = (0, 0.0)
        world.loop.supervisor = self
        world.when_spinning = self._on_spinning
        handle_signal(signal.SIGTERM, lambda *_: self._request_halt(KeyboardInterrupt()))
        watch(world, caller_fd, self._is_halted, self._is_turn_long, self._on_long_turn, self._end_if_stuck)

    def follow(self, hosts: Hosts) -> None:
        """Use the finished work of these actors to tell whether the run makes progress."""
        self._hosts = hosts
        self._loop.free_turns = FREE_TURNS + FREE_TURNS_EACH * len(hosts.names)
        self.world.position = lambda: self._loop.turns + hosts.here.work_done

    def repeat(self, job: Callable[[], object], every_s: float) -> None:
        """Call `job` every `every_s` real seconds, while no thread runs. It must not wake any thread."""
        self._jobs.append(_RepeatedJob(job, every_s, self.world.real_s() + every_s))

    def stop_repeating(self) -> None:
        """Cancel all jobs of :meth:`repeat`."""
        self._jobs = []

    def end(self) -> None:
        """Stop supervising, so that nothing interrupts the main thread while it sends the outcome."""
        self._error = KeyboardInterrupt()
        self._is_halt_pending = False
        self.max_busy_s = math.inf

    # the loop

    def between_turns(self) -> None:
        """Check the progress, raise a requested `Halt`, and run due jobs. The loop calls this."""
        if self._loop.turns >= self._turn_of_next_check:
            self._halt_if_stalled()
        if self._is_halt_pending and self._error is not None:
            self._is_halt_pending = False
            if isinstance(self._error, Exception):
                logging.disable()  # the stop breaks off each wait, and their errors would bury the reason
            self._main.throw(Halt(self._error))
        now_s = self.world.real_s()
        if self.stop_timeout_s is not None and now_s > self._stop_due_s:
            # Computing takes no simulated time, so the actors' deadlines would not pass by themselves.
            self._stop_due_s = now_s + LATE_STEP_S
            self._loop.advance(self._loop.now() + self.stop_timeout_s)
        for job in self._jobs:
            if now_s >= job.due_s:
                with suppress(BlockingSwitchOutError):  # a waiting thread holds a lock; try again later
                    job.run()
                job.due_s = now_s + max(job.every_s, (self.world.real_s() - now_s) / MOST_TIME_SHARE_OF_JOB)

    def all_wait(self) -> None:
        """End the run with a DeadlockError. The loop calls this when no thread can ever run again."""
        if self._error is None:
            self._request_halt(self._deadlock_error("all handlers wait, and nothing will ever wake them"))
        self._is_halt_pending = True

    def clock_creeps(self) -> None:
        """Warn that handlers keep waking each other while no simulated time passes. The loop calls this."""
        text = (
            f"handlers have woken each other {self._loop.free_turns:,} times while no simulated time has "
            f"passed, so each further time counts as {TURN_S * 1000:g} ms; give the devices a cost, such as "
            "'seconds' or 'latency_ms'"
        )
        gevent.spawn_raw(warn_once, logger, text)  # the log may have to wait

    def _halt_if_stalled(self) -> None:
        """End the run if simulated time has passed since the last check, but no work was finished."""
        work, since_s = self._counted
        now_s = self._loop.now()
        done = 0
        actors = 0
        if self._hosts is not None:
            done = self._hosts.here.work_done
            actors = len(self._hosts.names)
        self._turn_of_next_check = self._loop.turns + STUCK_TURNS + STUCK_TURNS_EACH * actors
        self._counted = done, now_s
        awaits_more = self._loop.longest_timer_s() > (now_s - since_s) / 10
        if done == work and now_s > since_s and not awaits_more:
            idle = duration(now_s - since_s)
            self._request_halt(
                self._deadlock_error(f"for {idle}, no handler has finished, and no metric was logged")
            )

    def _deadlock_error(self, finding: str) -> DeadlockError:
        """Return an error with the `finding`, the time, a failed `run()`, and the threads' waits."""
        failure = None if self._hosts is None else self._hosts.runs.look().failure
        lines = [] if failure is None else [f"earlier, {failure}"]
        lines += describe_waits(self._hosts)
        return DeadlockError(
            "\n  ".join([f"the run is stuck at {duration(self._loop.now())}: {finding}", *lines])
        )

    # within a turn

    def _request_halt(self, error: BaseException) -> None:
        """Make the run fail with `error` at the next switch of threads, unless it has failed already."""
        if self._error is None:
            self._error = error
            self._is_halt_pending = True
            self._stop_due_s = self.world.real_s() + (self.stop_timeout_s or math.inf)

    def _is_halted(self) -> bool:
        return self._error is not None

    def _is_turn_long(self, stall: Stall) -> bool:
        """Return True if the watchdog should interrupt the running thread, and call `_on_long_turn`."""
        longest_s = max(stall.busy_s, stall.blocked_s)
        if stall.halted_s > (self.stop_timeout_s or LAST_TURN_S):
            return True
        if self._is_halted() and self.stop_timeout_s is not None:
            return False
        needs_note = stall.busy_s > LONG_TURN_S and not self._has_noted
        return self._is_halt_pending or longest_s > self.max_busy_s or needs_note

    def _end_if_stuck(self, stall: Stall, frame: FrameType | None) -> None:
        """Report an error and exit, if a halt takes too long, or the watchdog cannot interrupt a thread."""
        if stall.halted_s > (self.stop_timeout_s or STOP_TIMEOUT_S) + STOP_MARGIN_S:
            error = self._error
        elif stall.blocked_s > self.max_busy_s + LAST_TURN_S:
            error = self._error or _blocked_error(stall, frame)
        else:
            return
        if error is None or isinstance(error, KeyboardInterrupt):  # SIGTERM, whether or not its handler ran
            os._exit(128 + signal.SIGTERM)
        with suppress(OSError):  # the caller has left
            self._send_last_error(error)
        os._exit(1)

    def _on_long_turn(self, stall: Stall, frame: FrameType | None) -> None:
        """Handle a thread that has not waited for long: print a note, or after `max_busy_s` end the run."""
        busy_s = stall.busy_s
        if gevent.getcurrent() is gevent.get_hub():
            return
        who, *lines = describe_turn(frame)
        text = f"{who} has computed for {busy_s:.0f} s, and the virtual clock stands still until it waits"
        if busy_s > self.max_busy_s:
            remedy = "if it waits in a loop, add a sleep; if it needs that long, raise 'max_busy_s'"
            self._request_halt(VirtualClockError("\n  ".join([f"{text}; {remedy}", *lines])))
        elif stall.blocked_s > self.max_busy_s:
            self._request_halt(_blocked_error(stall, frame))
        elif self._error is not None and not self._is_halt_pending and gevent.getcurrent() is self._main:
            return  # it stops the run, or sends the outcome
        elif self._error is None:
            self._has_noted = True
            os.write(2, ("\n  ".join([f"note: {text}", *lines]) + "\n").encode(errors="replace"))
            return
        self._abandon_turn()

    def _on_spinning(self) -> None:
        """End the run because a thread polls the clock without sleeping, which would never end."""
        who, *lines = describe_turn(None)
        text = (
            f"{who} reads the clock in a loop, but the virtual clock stands still until it waits; add a sleep"
        )
        self._request_halt(VirtualClockError("\n  ".join([text, *lines])))
        self._abandon_turn()

    def _abandon_turn(self) -> None:
        """Switch away from the running thread, and never resume it. The main thread gets a `Halt` instead."""
        self._is_halt_pending |= gevent.getcurrent() is self._main
        stop_limit.forget_pauses()  # the watchdog would wait for ever for the end of an abandoned serializer
        vars(gevent.getcurrent()).pop("switch_out", None)  # this is no wait that torch could object to
        gevent.get_hub().switch()


def _blocked_error(stall: Stall, frame: FrameType | None) -> VirtualClockError:
    """Return the error for a thread that blocks in compiled code, with the user's lines at `frame`."""
    who, *lines = describe_turn(frame)
    text = (
        f"{who} has neither computed nor let another handler run for {stall.blocked_s:.0f} s, and the "
        "virtual clock stands still; it cannot follow a wait in compiled code or in the operating system. "
        "Use 'clock: real', or raise 'max_busy_s' if the wait ends by itself"
    )
    return VirtualClockError("\n  ".join([text, *lines]))
