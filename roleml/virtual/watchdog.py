"""The only code that runs in real time beside a virtual clock. It reaches a thread that does not wait."""

from __future__ import annotations

import os
import signal
from collections.abc import Callable
from types import FrameType

from gevent import monkey

from roleml.virtual.world import World

__all__ = ["watch"]

LOOK_S = 0.25


def watch(
    world: World, is_due: Callable[[float], bool], act: Callable[[float, FrameType | None], object]
) -> None:
    """Look at the present turn a few times per second, in a real thread.

    `is_due` gets the processor time since `World.position` has changed, and must not use a lock. If it
    returns true, `act` is called in the middle of the turn, with that time and the frame. If the parent
    process ends, this one gets SIGTERM.
    """
    parent, busy_s = os.getppid(), 0.0

    def look() -> None:
        nonlocal parent, busy_s
        turn, position, began_s = -1, -1, 0.0
        while True:
            world.real_sleep(LOOK_S)
            if os.getppid() != parent:
                parent = os.getppid()
                os.kill(os.getpid(), signal.SIGTERM)
            if position != world.position():
                position, began_s = world.position(), world.processor_s()
            if turn != world.loop.turns:
                turn = world.loop.turns
            elif is_due(busy_s := world.processor_s() - began_s):
                signal.pthread_kill(main, signal.SIGUSR1)

    signal.signal(signal.SIGUSR1, lambda _, frame: act(busy_s, frame))
    main = monkey.get_original("_thread", "get_ident")()
    monkey.get_original("_thread", "start_new_thread")(look, ())
