"""The metadata of a message: sender, target, and the request that it belongs to."""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from enum import Enum
from functools import lru_cache
from typing import Any, NamedTuple

from roleml.messaging.exceptions import (
    InvocationAbortError,
    InvocationFailedError,
    InvocationRefusedError,
    MessagingError,
)
from roleml.shared.accounting.notes import Note

#: ``(actor, endpoint)``; core puts role names in the place of endpoints
Address = tuple[str, str]
#: The remark on the refusal of a call before its role's start. The error is the same as for a role that ends.
NOT_STARTED = "not started"
#: The remark on the refusal of a call by an actor that is stopping.
STOPPING = "stopping"
#: The remark on the failure of a handler that could not reach another role.
UNREACHABLE = "unreachable"
#: The remark on the notice that a task stays stored, since its actor does not host its role.
NO_ROLE = "no role"
#: The remark on the acceptance of a task that waits for its turn. A second acceptance follows at its start.
QUEUED = "queued"
#: The control that asks which of some roles are in service. Content: their names.
IN_SERVICE = "in-service"


class Kind(Enum):
    """The kinds of messages. The first three are requests; the last two are answers."""

    SERVICE = "service"
    TASK = "task"
    CONTROL = "control"
    """A request to the actor itself, not to a role: to subscribe, for example."""
    CANCEL = "cancel"
    """The cancellation of the task with the same id. It uses the task's queue."""
    EVENT = "event"
    ACCEPTED = "accepted"
    RESULT = "result"

    __hash__ = object.__hash__  # each message looks up its kind, and the hash of Enum is written in Python


class Answer(Enum):
    """The content of a ``RESULT``, or the meaning of an ``ACCEPTED``."""

    VALUE = "value"
    FAILURE = "failure"
    #: the task has not begun, but is stored for a simulated device or a missing role
    STORED = "stored"
    #: a measurement has not reached a simulated device, which is offline for long
    OFFLINE = "offline"


class Remarked(NamedTuple):
    """The content of an answer, with a short text beside it that other implementations may ignore."""

    value: Any
    remark: str


def with_remark(error: Exception, remark: str) -> Exception:
    """Return an error with a remark, which tells its caller's runtime more than the error's type."""
    vars(error)["rml_remark"] = remark
    return error


@lru_cache(maxsize=4096)
def addressee_mark(incarnation: str, role_mark: int) -> int:
    """Return the `sequence` of a task that is meant for one process, and with a mark for one role object."""
    name = f"{incarnation}/{role_mark}"
    return zlib.crc32(name.encode(errors="surrogatepass")) % (2**31 - 1) + 1  # it fits a 32-bit header


def remark_of(error: BaseException) -> str:
    """Return the remark of an error, or an empty string."""
    return getattr(error, "rml_remark", "")


class Envelope(NamedTuple):
    """The metadata of one message.

    ``id`` identifies a request, and its answers have the same one. A ``CONTROL`` without an id needs no
    answer. ``sequence`` counts the messages of one event channel, from 1. ``seal`` is the signature of a
    message that needs one. ``trace`` is the ``traceparent`` of W3C Trace Context, if calls are traced.
    ``key`` is the caller's name for a task: tasks with the same caller, target, channel and key are one.
    ``note`` is for accounting. ``incarnation`` names the sending process in a ``CONTROL``, in a task of a
    pool or a latest value, and in their answers.

    In a pool's task, ``sequence`` is the `addressee_mark` of those who may run it.
    In an answer, it is a process mark, by which the caller notices a restart, or 0 for none.
    An answer's ``key`` is the remark of a `Remarked` value.
    Beside a process mark, ``checkpoint`` is the number of a checkpoint of the role, or 0 for none. For a
    service, it is the last one before the call. For a task, it is the one that the process has restored.

    ``needs_sender`` is not sent. It lets the broker pass a task's large body on without storing it.
    """

    kind: Kind
    id: str
    source: Address
    target: Address
    channel: str = ""
    sequence: int = 0
    answer: Answer | None = None
    seal: str = ""
    trace: str = ""
    key: str = ""
    note: Note | None = None
    incarnation: str = ""
    checkpoint: int = 0
    needs_sender: bool = False

    @property
    def where(self) -> str:
        """The target and channel as text."""
        return f"{'/'.join(self.target)}.{self.channel}"


class FailureKind(Enum):
    """The side that has to change something before the request can work."""

    REFUSED = "refused"
    """There is no such channel."""
    ABORTED = "aborted"
    """The caller is at fault."""
    FAILED = "failed"
    """The target failed."""


@dataclass(frozen=True, slots=True)
class Failure:
    """An exception in its wire format: data only."""

    kind: FailureKind
    text: str
    error_type: str
    traceback: str

    def parts(self) -> tuple[str, str, str, str]:
        """Return the values to encode."""
        return self.kind.value, self.text, self.error_type, self.traceback

    @staticmethod
    def of_parts(parts: Any) -> Failure:
        """Create the failure from its encoded values. Raises ``ValueError`` if they are something else."""
        if not isinstance(parts, tuple) or len(parts) != 4 or not all(isinstance(p, str) for p in parts):
            raise ValueError("not a failure, which is a tuple of four strings")
        kind, text, error_type, traceback = parts
        return Failure(FailureKind(kind), text, error_type, traceback)

    def to_error(self) -> MessagingError:
        """Return the exception for the caller."""
        error = _ERRORS[self.kind](self.text)
        error.remote_type, error.remote_traceback = self.error_type, self.traceback
        return error


_ERRORS: dict[FailureKind, type[MessagingError]] = {
    FailureKind.REFUSED: InvocationRefusedError,
    FailureKind.ABORTED: InvocationAbortError,
    FailureKind.FAILED: InvocationFailedError,
}
