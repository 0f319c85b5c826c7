"""The wait for pipes within this process. A `ThreadPool`, as in scikit-learn with `n_jobs`, needs it."""

from __future__ import annotations

import selectors
from collections.abc import Iterable
from functools import partial
from multiprocessing import connection
from typing import Any

from gevent.event import Event

from roleml.virtual.loop import Loop


def replace_pipe_wait(loop: Loop) -> None:
    """Let other threads run during `multiprocessing.connection.wait`."""

    def wait(object_list: Iterable[Any], timeout: float | None = None) -> list[Any]:
        with selectors.PollSelector() as selector:
            for each in object_list:
                selector.register(each, selectors.EVENT_READ)
            look = partial(selector.select, 0)
            if not look() and (timeout is None or timeout > 0):
                readable = Event()
                loop.conditions[look] = readable.set
                readable.wait(timeout)
                loop.conditions.pop(look, None)
            return [key.fileobj for key, _ in look()]

    vars(connection)["wait"] = wait
