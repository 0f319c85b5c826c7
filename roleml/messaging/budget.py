"""The memory budget of a process for bodies that only wait.

These are tasks and events whose handlers have not started, and the copies from which a sender repeats a lost
upload. Beyond the budget, they wait in the shared file of the spool. If that fails, they stay in memory.
"""

from __future__ import annotations

import threading
import weakref
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any

from roleml.messaging.codec import Body
from roleml.messaging.codec.frame import start_of_buffers
from roleml.messaging.exceptions import DecodeError
from roleml.shared.forks import call_in_forks, renew_locks
from roleml.shared.spool import SpoolRecord, belongs_on_disk, spool, spool_record

#: Receivers do not count a smaller body. The objects that describe its message are about as large.
COUNTED_FROM_BYTES = 4096


class Budget:
    """An amount of which each user reserves a `Share`. Thread-safe."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self.used = 0
        self._lock = threading.RLock()  # the garbage collector may free a share while this is held

    def reserve(self, amount: int) -> Share | None:
        """Return a share, or None if it would exceed the limit."""
        with self._lock:
            if self.used + amount > self.limit:
                return None
            self.used += amount
        return Share(self, amount)

    def release(self, amount: int) -> None:
        with self._lock:
            self.used -= amount


class Share:
    """A reserved part of a budget. It is released with the last reference to this object."""

    __slots__ = ("_amount", "_budget")

    def __init__(self, budget: Budget, amount: int) -> None:
        self._budget = budget
        self._amount = amount

    def __del__(self) -> None:
        self._budget.release(self._amount)


#: the bytes of the waiting bodies in memory
MEMORY = Budget(64_000_000)
#: the number of large ones that stay in files of their own, where a handler can use them without a copy
FILES = Budget(16)
call_in_forks(lambda: renew_locks(MEMORY, FILES))


def reserve_for(nbytes: int, *, has_file: bool) -> Share | None:
    """Return the share with which a body may wait where it is, or None if the budget is used up."""
    return FILES.reserve(1) if has_file else MEMORY.reserve(nbytes)


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class CountedBody(Body):
    """A waiting body within the budget."""

    share: Share

    @staticmethod
    def of(body: Body, share: Share) -> CountedBody:
        return CountedBody(body.header, body.buffers, body.pickled, body.pickles, file=body.file, share=share)


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class ExcessBody(Body):
    """A waiting body beyond the budget, for which the disk has no room."""

    #: set as soon as a handler reads it
    is_read: threading.Event

    @staticmethod
    def of(body: Body) -> ExcessBody:
        is_read = threading.Event()
        return ExcessBody(
            body.header, body.buffers, body.pickled, body.pickles, file=body.file, is_read=is_read
        )

    def loaded(self) -> Body:
        self.is_read.set()
        return self


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class SpilledBody(Body):
    """A waiting body whose frame is on disk. Only the result of `loaded` has a header and buffers."""

    record: SpoolRecord
    #: the size of the header, and that of all buffers
    sizes: tuple[int, int]

    @property
    def nbytes(self) -> int:
        return sum(self.sizes)

    @property
    def buffer_bytes(self) -> int:
        return self.sizes[1]

    def parts(self) -> Iterator[bytes | memoryview]:
        try:
            yield from self.record.blocks()
        except OSError as error:
            raise DecodeError(f"a body cannot be read from its temporary file: {error}") from error

    def to_frame(self) -> bytes:
        return b"".join(self.parts())

    def loaded(self) -> Body:
        return Body.from_frame(load_frame(self.record))


class DecodeEachTime(partial[Any]):
    """The function that decodes a `SpilledBody`. Nobody should keep its value for a handler that waits."""


def load_frame(record: SpoolRecord) -> memoryview:
    """Return a frame from the shared file: in memory, or if it is large, in a file of its own.

    Raises:
        DecodeError: the disk has failed.
    """
    try:
        if belongs_on_disk(record.nbytes):
            file = spool(record.blocks(), start_of_buffers(next(record.blocks())))
            if file is not None:
                return file.view()
        return memoryview(record.read())
    except OSError as error:
        raise DecodeError(f"a body cannot be read from its temporary file: {error}") from error


_WAITING = (CountedBody, ExcessBody, SpilledBody)
#: body -> its waiting form. The actors of a simulation share the body of a group call, which counts once.
_waiting_forms = weakref.WeakKeyDictionary[Body, weakref.ref[Body]]()


def within_budget(body: Body) -> Body:
    """Return a received body in the form in which it waits. Drop the original, which may be in memory."""
    nbytes = body.nbytes
    if isinstance(body, _WAITING):
        return body
    known = _waiting_forms.get(body)
    waiting = None if known is None else known()
    if waiting is None:
        share = reserve_for(nbytes, has_file=body.file is not None)
        waiting = CountedBody.of(body, share) if share is not None else _spill(body) or ExcessBody.of(body)
        _waiting_forms[body] = weakref.ref(waiting)
    return waiting


def copy_within_budget(body: Body) -> Body:
    """Return a copy of a sender's body that stays as it is, whatever the sender does with its arrays."""
    has_file = body.file is not None or belongs_on_disk(body.nbytes)
    share = reserve_for(body.nbytes, has_file=has_file)
    if share is None:
        return _spill(body) or body.snapshot()
    return CountedBody.of(body.on_disk().snapshot(), share)


def _spill(body: Body) -> SpilledBody | None:
    record = spool_record(body.parts())
    if record is None:
        return None
    sizes = (len(body.header), body.buffer_bytes)
    return SpilledBody(b"", (), body.pickled, body.pickles, record=record, sizes=sizes)
