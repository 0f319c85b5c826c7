"""Independent waits for the network, which overlap and so share their round trips.

Unlike with a ``ThreadPoolExecutor``, Ctrl-C and the end of the program never wait for the work.
"""

from __future__ import annotations

import contextvars
from collections import deque
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait

from roleml.shared.executors import shared_pool

#: The most threads that one call of `for_each_overlapping` uses.
MOST_THREADS = 16


def in_background[**P, T](function: Callable[P, T], *arguments: P.args, **options: P.kwargs) -> Future[T]:
    """Begin a call in a thread of the shared pool, with the caller's context variables."""
    future = Future[T]()
    context = contextvars.copy_context()

    def run() -> None:
        try:
            future.set_result(context.run(function, *arguments, **options))
        except BaseException as error:  # noqa: BLE001  # the future raises it
            future.set_exception(error)

    shared_pool().submit(run)
    return future


def for_each_overlapping[T](function: Callable[[T], object], items: Iterable[T]) -> None:
    """Call a function with each item, several at a time. An error is raised when no call runs any more."""
    waiting = deque(items)

    def work() -> None:
        while True:
            try:
                item = waiting.popleft()
            except IndexError:
                return
            function(item)

    if len(waiting) <= 1:
        work()
        return
    workers = [in_background(work) for _ in range(min(len(waiting), MOST_THREADS))]
    wait(workers)
    for worker in workers:
        worker.result()
