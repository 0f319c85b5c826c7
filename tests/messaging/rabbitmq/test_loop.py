"""Writing at once, in pika's loop."""

from __future__ import annotations

import contextlib
import socket
import sys
from collections.abc import Iterator

import pytest

from roleml.messaging.rabbitmq.loop import Loop


class Writer:
    """A user of the loop that writes like pika: it asks for room, and stops asking when it is done."""

    def __init__(self, loop: Loop, ours: socket.socket, theirs: socket.socket) -> None:
        self.loop, self.ours, self.theirs, self.left = loop, ours, theirs, b""
        loop.add_handler(ours.fileno(), self.handle, loop.READ)

    def write(self, data: bytes) -> None:
        self.left = data
        self.loop.update_handler(self.ours.fileno(), self.loop.READ | self.loop.WRITE | self.loop.ERROR)

    def handle(self, fd: int, events: int) -> None:
        assert events == self.loop.WRITE
        assert self.left
        with contextlib.suppress(BlockingIOError):
            self.left = self.left[self.ours.send(self.left) :]
        if not self.left:
            self.loop.update_handler(fd, self.loop.READ)

    def poll(self) -> None:
        self.loop.call_later(0, lambda: None)
        self.loop.poll()


@pytest.fixture
def writer() -> Iterator[Writer]:
    ours, theirs = socket.socketpair()
    ours.setblocking(False)
    theirs.settimeout(60)
    with ours, theirs, contextlib.closing(Loop()) as loop:
        loop.activate_poller()
        yield Writer(loop, ours, theirs)


def test_collected_writes_need_no_poll(writer: Writer) -> None:
    writer.loop.collect_writes()
    writer.write(b"small")
    assert writer.left == b"small"
    writer.loop.write_collected()
    assert writer.theirs.recv(10) == b"small"
    writer.poll()  # the handler fails if it is called again


@pytest.mark.parametrize("collected", [True, False])
def test_the_loop_writes_what_does_not_fit_or_was_not_collected(writer: Writer, collected: bool) -> None:
    data, received = bytes(range(256)) * 20_000, b""
    if collected:
        writer.loop.collect_writes()
    writer.write(data)
    writer.loop.write_collected()
    assert writer.left or sys.platform == "win32"  # an idle socket there takes a write of any size
    while len(received) < len(data):
        writer.poll()
        received += writer.theirs.recv(len(data))
    assert received == data


def test_a_socket_that_was_removed_meanwhile_is_not_written(writer: Writer) -> None:
    writer.loop.collect_writes()
    writer.write(b"late")
    writer.loop.remove_handler(writer.ours.fileno())
    writer.loop.write_collected()
    assert writer.left == b"late"
