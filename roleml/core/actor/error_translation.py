"""Translation of exceptions between actors: to data at the handler, and back to exceptions at the caller.

Each direction is one function with one table. No other code in core translates messaging errors.
"""

from __future__ import annotations

import logging
import traceback
from collections.abc import Iterator

from roleml.core.role.exceptions import (
    CallerError,
    ChannelNotFoundError,
    HandlerError,
    RemoteTraceback,
    RoleInteractionError,
    TaskCancelledError,
)
from roleml.core.status import StatusError
from roleml.messaging.envelope import STOPPING, UNREACHABLE, Failure, FailureKind, remark_of, with_remark
from roleml.messaging.exceptions import (
    EncodeError,
    InvocationAbortError,
    InvocationCancelledError,
    InvocationRefusedError,
    MessagingError,
    MsgConnectionError,
)
from roleml.shared.tracebacks import own_frames

logger = logging.getLogger("roleml.handlers")

_OUTWARD: dict[type[BaseException], FailureKind] = {
    CallerError: FailureKind.ABORTED,
    ChannelNotFoundError: FailureKind.REFUSED,
}

_INWARD: dict[type[MessagingError], type[RoleInteractionError]] = {
    InvocationAbortError: CallerError,
    InvocationRefusedError: ChannelNotFoundError,
    InvocationCancelledError: TaskCancelledError,
    EncodeError: CallerError,  # the caller's content cannot be encoded
}


def of_handler(error: BaseException, where: str) -> RoleInteractionError:
    """Translate a handler's exception for its caller. ``where`` names the handler, ``actor/role.channel``.

    A handler blames its caller with ``CallerError`` or a failed assertion. Any other exception is the
    handler's own failure, including an error of a call that it made itself. The caller gets a new exception
    object, so that changes to it do not affect the handler's, which the handler may raise again.
    """
    text = str(error)
    if isinstance(error, CallerError) and not error.outgoing:
        return CallerError(text)
    if isinstance(error, AssertionError):
        return CallerError(text or f"an assertion of {where} failed")
    failure = HandlerError(f"{where} raised {type(error).__name__}{text and f': {text}'}")
    failure.lost = False  # within one actor, its cause is the handler's error, whichever that is
    if is_unreachable(error):
        with_remark(failure, UNREACHABLE)
    return failure


def is_unreachable(error: BaseException) -> bool:
    """Return True if the cause of an error is a role that is offline or not open, even in a nested call."""
    return any(
        isinstance(each, MsgConnectionError | StatusError)
        or getattr(each, "remote_type", None) == StatusError.__name__
        or remark_of(each) == UNREACHABLE
        for each in _with_causes(error)
    )


def is_cancellation(error: BaseException) -> bool:
    """Return True if the cause of an error is a cancelled task."""
    return any(
        isinstance(each, TaskCancelledError | InvocationCancelledError)
        or getattr(each, "remote_type", None) == TaskCancelledError.__name__
        for each in _with_causes(error)
    )


def _with_causes(error: BaseException | None) -> Iterator[BaseException]:
    seen = set()
    while error is not None and id(error) not in seen:  # an error may be its own cause
        seen.add(id(error))
        yield error
        error = error.__cause__


def log_failure(error: BaseException, where: str) -> None:
    """Log an error in the user's code. It is not a warning, because the caller gets it and may expect it."""
    if (
        logger.isEnabledFor(logging.INFO)
        and not isinstance(error, RoleInteractionError)
        and own_frames(error)
    ):
        logger.info("%s raised %s: %s", where, type(error).__name__, error)


def describe(error: BaseException) -> Failure:
    """Convert a failure to its wire format, with the traceback of the original exception."""
    kind = next((kind for cls, kind in _OUTWARD.items() if isinstance(error, cls)), FailureKind.FAILED)
    original = error.__cause__ or error
    text = "".join(traceback.format_exception(type(original), original, original.__traceback__))
    return Failure(kind, str(error) or type(error).__name__, type(original).__name__, text)


def at_caller(error: Exception) -> Exception:
    """Translate an error of the mailbox to the one that a call raises, marked as an outgoing call's error."""
    if isinstance(error, MessagingError):
        role_error = _INWARD.get(type(error), HandlerError)(str(error))
        role_error.remote_type = error.remote_type
        role_error.remote_traceback = error.remote_traceback
        role_error.__cause__ = RemoteTraceback(error.remote_traceback) if error.remote_traceback else error
        if remark_of(error) in (STOPPING, UNREACHABLE):
            with_remark(role_error, remark_of(error))
    elif isinstance(error, RoleInteractionError):
        role_error = error
        if error.remote_type is None and error.__cause__ is not None:  # raised by a role of this actor
            error.remote_type = type(error.__cause__).__name__
    else:
        return error
    role_error.outgoing = True
    return role_error
