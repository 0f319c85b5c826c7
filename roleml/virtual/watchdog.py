"""The only code that runs in real time beside a virtual clock. It reaches a thread that does not wait."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import NamedTuple

from gevent import monkey

from roleml.shared.forks import call_in_forks, handle_signal
from roleml.virtual.world import World

LOOK_S = 0.25
#: A process computes if it uses at least this share of a processor. The watchdog itself uses far less.
COMPUTING_SHARE = 0.02
#: After SIGTERM, the process ends if one turn is blocked for the first time, or lasts for the second.
BLOCKED_AFTER_SIGTERM_S = 5.0
BUSY_AFTER_SIGTERM_S = 30.0


class Stall(NamedTuple):
    """The time for which `World.position` has not changed."""

    #: the processor time
    busy_s: float
    #: the real time since the process has last computed
    blocked_s: float


def watch(
    world: World,
    is_due: Callable[[Stall], bool],
    act: Callable[[Stall, FrameType | None], object],
    end_if_stuck: Callable[[Stall, FrameType | None], object],
) -> None:
    """Look at the present turn a few times per second, in a real thread.

    If `is_due` returns true, `act` is called in the middle of the turn, with the frame. That is impossible
    while compiled code blocks the turn. So the real thread also calls `end_if_stuck`, which may end the
    process. If the parent process ends, this one gets SIGTERM, which it does not survive.
    """
    parent = os.getppid()
    stall = Stall(0.0, 0.0)
    # Python runs the handler of a signal only in the main thread, but reports the signal here at once
    signals, wakeup = os.pipe()
    os.set_blocking(signals, False)
    os.set_blocking(wakeup, False)
    signal.set_wakeup_fd(wakeup, warn_on_full_buffer=False)
    call_in_forks(lambda: signal.set_wakeup_fd(-1))

    def look() -> None:
        nonlocal parent, stall
        turn = position = -1
        began_s = used_s = 0.0
        is_terminated = False
        while True:
            world.real_sleep(LOOK_S)
            if os.getppid() != parent:
                parent = os.getppid()
                os.kill(os.getpid(), signal.SIGTERM)
            with suppress(BlockingIOError):
                is_terminated |= signal.SIGTERM in os.read(signals, 4096)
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
            stall = Stall(now_s - began_s, blocked_s)
            if is_terminated and (blocked_s > BLOCKED_AFTER_SIGTERM_S or stall.busy_s > BUSY_AFTER_SIGTERM_S):
                os._exit(128 + signal.SIGTERM)
            if turn != world.loop.turns:
                turn = world.loop.turns
            elif is_due(stall):
                signal.pthread_kill(main, signal.SIGUSR1)
                end_if_stuck(stall, sys._current_frames().get(main))

    handle_signal(signal.SIGUSR1, lambda _, frame: act(stall, frame))
    main = monkey.get_original("_thread", "get_ident")()
    monkey.get_original("_thread", "start_new_thread")(look, ())
