"""The only code that runs in real time beside a virtual clock. It reaches a thread that does not wait."""

from __future__ import annotations

import os
import select
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import NamedTuple

from gevent import monkey

from roleml.shared.forks import handle_signal
from roleml.shared.stop_limit import LOOK_S, ArrivedSignals, sleep_until_next_look, stop_limit
from roleml.virtual.world import World

#: A process computes if it uses at least this share of a processor. The watchdog itself uses far less.
COMPUTING_SHARE = 0.02


class Stall(NamedTuple):
    """The time for which `World.position` has not changed, and the time for which the run has been ending."""

    #: the processor time
    busy_s: float
    #: the real time since the process has last computed
    blocked_s: float
    #: the real time since the halt or SIGTERM, without that for writing results
    halted_s: float


def watch(
    world: World,
    caller_fd: int,
    is_halted: Callable[[], bool],
    is_due: Callable[[Stall], bool],
    act: Callable[[Stall, FrameType | None], object],
    end_if_stuck: Callable[[Stall, FrameType | None], object],
) -> None:
    """Look at the present turn a few times per second, in a real thread.

    If `is_due` returns true, `act` is called in the middle of the turn, with the frame. That is impossible
    while compiled code blocks the turn. So the real thread also calls `end_if_stuck`, which may end the
    process. If the other end of the socket `caller_fd` is closed, even before this call, it gets SIGTERM.
    """
    stall = Stall(0.0, 0.0, 0.0)
    signals = ArrivedSignals()
    caller = select.poll()
    caller.register(caller_fd, select.POLLHUP)

    def look() -> None:
        nonlocal stall
        turn = position = -1
        began_s = used_s = halted_s = 0.0
        is_terminated = False
        while True:
            slept_s = sleep_until_next_look(world.real_sleep, world.real_s)
            if (is_terminated or is_halted()) and not stop_limit.is_paused:
                halted_s += slept_s
            if not is_terminated and caller.poll(0):
                os.kill(os.getpid(), signal.SIGTERM)
                is_terminated = True
            is_terminated |= signal.SIGTERM in signals.take()
            now_s = world.processor_s()
            # the looks are counted, so that a suspended process does not seem blocked
            blocked_s = stall.blocked_s + LOOK_S
            if now_s - used_s > COMPUTING_SHARE * LOOK_S or world.waits_for_caller:
                blocked_s = 0.0
            used_s = now_s
            if position != world.position():
                position = world.position()
                began_s = now_s
                blocked_s = 0.0
            stall = Stall(now_s - began_s, blocked_s, halted_s)
            if stop_limit.is_paused and (is_terminated or is_halted()):
                continue
            if turn != world.loop.turns:
                turn = world.loop.turns
            elif is_due(stall):
                signal.pthread_kill(main, signal.SIGUSR1)
            end_if_stuck(stall, sys._current_frames().get(main))

    handle_signal(signal.SIGUSR1, lambda _, frame: act(stall, frame))
    main = monkey.get_original("_thread", "get_ident")()
    monkey.get_original("_thread", "start_new_thread")(look, ())
