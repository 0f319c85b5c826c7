"""A network between actors and their broker that tests can cut and slow down."""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
import threading
from collections.abc import Coroutine
from dataclasses import dataclass
from types import TracebackType
from typing import Any

PIECE_BYTES = 64 * 1024


@dataclass
class Direction:
    """One direction of a line. All connections share its rate and its counts."""

    bytes_per_s: float | None = None
    #: all connections are reset each time that this direction has carried so many bytes
    reset_after_bytes: int | None = None
    nbytes: int = 0
    bytes_since_reset: int = 0
    busy_until_s: float = 0.0


class Proxy:
    """A proxy that forwards all connections of its port. A context manager.

    `reset` breaks all connections. `cut` also closes each new one at once, and `refuse` does not even accept
    them. `freeze` keeps them but forwards nothing, like a pulled cable. `mend` ends all three.

    `up` leads to the broker, and `down` comes from it. Unlike their rates, `bytes_per_s` limits each
    connection by itself. With ``small_buffers``, the sockets at both ends hold little, as on a real slow
    line. Otherwise they take megabytes.
    """

    def __init__(self, target_port: int, *, small_buffers: bool = False) -> None:
        self._target = target_port
        self._small_buffers = small_buffers
        self.port = 0
        self.up = Direction()
        self.down = Direction()
        self.round_trip_s = 0.0
        self.resets = 0
        self.bytes_per_s: float | None = None
        #: bytes that arrived while it was frozen, and while it was slow
        self.held_bytes = self.slowed_bytes = 0
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="proxy", daemon=True)
        self._server: asyncio.Server | None = None
        self._writers: set[asyncio.StreamWriter] = set()
        #: the actor's and the broker's end of each connection, oldest first
        self._ends: list[tuple[asyncio.StreamWriter, asyncio.StreamWriter]] = []
        #: the time for which an end stays open after the other one has closed
        self._lingering_s: dict[asyncio.StreamWriter, float] = {}
        self._flowing = asyncio.Event()
        self._cut = False

    def __enter__(self) -> Proxy:
        self._thread.start()
        self._do(self._listen())
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._do(self._close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()

    @property
    def connections(self) -> int:
        return len(self._writers) // 2

    def reset(self) -> None:
        self._do(self._reset())

    def reset_one(self, index: int) -> None:
        """Break one connection, if there is any: 0 is the oldest, and -1 the newest."""

        def abort() -> None:
            if self._ends:
                self._ends[index][0].transport.abort()

        self._loop.call_soon_threadsafe(abort)

    def reset_unnoticed(self, seconds: float) -> None:
        """Break all connections at the actor's end. The broker's end stays open for some time."""

        def abort() -> None:
            for actor_end, broker_end in self._ends:
                self._lingering_s[broker_end] = seconds
                actor_end.transport.abort()

        self._loop.call_soon_threadsafe(abort)

    def refuse(self) -> None:
        self._do(self._refuse())

    def cut(self) -> None:
        self._do(self._hang_up(cut=True))

    def freeze(self) -> None:
        self._loop.call_soon_threadsafe(self._flowing.clear)

    def mend(self) -> None:
        self._do(self._hang_up(cut=False))

    def _do[T](self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result(120)

    def _new_socket(self) -> socket.socket:
        new = socket.socket(proto=socket.IPPROTO_TCP)  # asyncio then turns Nagle's algorithm off
        new.setblocking(False)
        new.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if self._small_buffers:
            new.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 16 << 10)
            # Linux derives the send buffer of the other end from the size of a segment.
            new.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 1400)
        return new

    async def _listen(self) -> None:
        self._flowing.set()
        listener = self._new_socket()
        listener.bind(("127.0.0.1", self.port))
        self._server = await asyncio.start_server(self._connected, sock=listener)
        self.port = listener.getsockname()[1]

    async def _refuse(self) -> None:
        assert self._server is not None
        self._server.close()
        await self._reset()

    async def _reset(self) -> None:
        self.resets += 1
        self.up.bytes_since_reset = self.down.bytes_since_reset = 0
        for writer in list(self._writers):
            if not writer.is_closing():
                no_linger = struct.pack("ii", 1, 0)
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, no_linger)
                writer.transport.abort()

    async def _close(self) -> None:
        assert self._server is not None
        self._server.close()
        for writer in list(self._writers):
            writer.transport.abort()
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task

    async def _hang_up(self, *, cut: bool) -> None:
        self._cut = cut
        self._flowing.set()
        if cut:
            for writer in list(self._writers):
                writer.transport.abort()
        elif self._server is not None and not self._server.is_serving():
            await self._listen()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        if self._cut:
            writer.transport.abort()
            return
        onward = self._new_socket()
        try:
            await self._loop.sock_connect(onward, ("127.0.0.1", self._target))
            there, back = await asyncio.open_connection(sock=onward)
        except OSError, asyncio.CancelledError:
            onward.close()
            writer.transport.abort()
            return
        self._writers |= {writer, back}
        self._ends.append((writer, back))
        try:
            await asyncio.sleep(self.round_trip_s)  # the handshake of TCP
            await asyncio.gather(self._pass(reader, back, self.up), self._pass(there, writer, self.down))
        finally:
            self._writers -= {writer, back}
            self._ends.remove((writer, back))

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, way: Direction) -> None:
        travelling = asyncio.Queue[tuple[float, bytes]](256)
        delivering = asyncio.create_task(self._deliver(travelling, writer))
        with contextlib.suppress(OSError):
            while piece := await reader.read(min(PIECE_BYTES, int((way.bytes_per_s or 1e9) / 20))):
                if writer.is_closing():
                    break
                await self._wait_for_line(len(piece), way)
                await travelling.put((self._loop.time() + self.round_trip_s / 2, piece))
                way.nbytes += len(piece)
                way.bytes_since_reset += len(piece)
                if way.reset_after_bytes is not None and way.bytes_since_reset > way.reset_after_bytes:
                    await self._reset()
        await travelling.put((0.0, b""))
        await delivering

    async def _wait_for_line(self, nbytes: int, way: Direction) -> None:
        if not self._flowing.is_set():
            self.held_bytes += nbytes
            await self._flowing.wait()
        if self.bytes_per_s is not None:
            self.slowed_bytes += nbytes
            await asyncio.sleep(nbytes / self.bytes_per_s)
        if way.bytes_per_s is not None:
            start_s = max(way.busy_until_s, self._loop.time() - 0.02)  # makes up for a late wake-up
            way.busy_until_s = start_s + nbytes / way.bytes_per_s
        await asyncio.sleep(way.busy_until_s - self._loop.time())

    async def _deliver(
        self, travelling: asyncio.Queue[tuple[float, bytes]], writer: asyncio.StreamWriter
    ) -> None:
        """Write each piece when it is due. An empty one ends the connection."""
        while True:
            due_s, piece = await travelling.get()
            if not piece:
                if writer in self._lingering_s:
                    await asyncio.sleep(self._lingering_s.pop(writer))
                writer.transport.abort()
                return
            if due_s > self._loop.time():
                await asyncio.sleep(due_s - self._loop.time())
            if not writer.is_closing():
                writer.write(piece)
                with contextlib.suppress(OSError):
                    await writer.drain()
