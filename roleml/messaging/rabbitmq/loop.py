"""The loop in which pika waits for the socket of one connection."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Callable

from pika.adapters.select_connection import IOLoop

from roleml.shared.forks import drop_descriptors, reset_in_forks


class Loop(IOLoop):
    """pika's loop. It can also write at once, and end the connection without an answer from the broker.

    Before each write, pika asks the loop to tell when the socket has room. That takes three system calls, and
    each lets other threads go first. The socket nearly always has room, and pika copes if it has none.
    """

    def __init__(self) -> None:
        super().__init__()
        self._sockets: dict[int, Callable[[int, int], None]] = {}
        #: socket -> the events that the loop waits for
        self._polled: dict[int, int] = {}
        self._collecting = False
        #: socket -> the events that pika wants, if the loop does not know yet that it wants to write
        self._unwritten: dict[int, int] = {}
        reset_in_forks(self, Loop.reset_after_fork)

    def reset_after_fork(self) -> None:
        """Let go of the parent's sockets, so that the broker notices the parent's death at once."""
        drop_descriptors(self._sockets)
        self._sockets.clear()

    def close(self) -> None:
        self._sockets.clear()  # other files will get their numbers
        super().close()

    def add_handler(self, fd: int, handler: Callable[[int, int], None], events: int) -> None:
        self._sockets[fd], self._polled[fd] = handler, events
        super().add_handler(fd, handler, events)

    def update_handler(self, fd: int, events: int) -> None:
        if self._collecting and self._polled[fd] == self.READ and events & self.READ and events & self.WRITE:
            self._unwritten[fd] = events
            return
        self._unwritten.pop(fd, None)
        if events != self._polled[fd]:
            self._polled[fd] = events
            super().update_handler(fd, events)

    def remove_handler(self, fd: int) -> None:
        for table in (self._sockets, self._polled, self._unwritten):
            table.pop(fd, None)
        super().remove_handler(fd)

    def collect_writes(self) -> None:
        """Keep pika's requests to write for `write_collected`, which must follow before the loop waits."""
        self._collecting = True

    def write_collected(self) -> None:
        """Let pika write. The loop then waits for room only if something is left."""
        self._collecting = False
        for fd in tuple(self._unwritten):
            self._sockets[fd](fd, self.WRITE)
        for fd, events in tuple(self._unwritten.items()):
            self.update_handler(fd, events)

    def hang_up(self) -> None:
        """End the connection like a network failure. pika then closes it, and calls its callbacks."""
        for fd in self._sockets:
            with socket.fromfd(fd, socket.AF_INET, socket.SOCK_STREAM) as same, contextlib.suppress(OSError):
                same.shutdown(socket.SHUT_RDWR)
