"""Errors of the interaction between roles.

::

    RoleInteractionError
    |- CallerError               the call itself was wrong: bad arguments, no such role, not permitted
    |- HandlerError              the other side could not do it: its handler failed, it is not open or gone
    |- ChannelNotFoundError      that role has no such service, task or event
    |- TaskResultTimeoutError    no result within the caller's timeout; the task continues
    |- TaskCancelledError        the caller of the task has cancelled it
    |- NoSuchEventError          this role emits on a channel that it does not have
    `- InternalError             a defect of the runtime
    RuntimeError
    `- NoSuchRoleError           this actor hosts no role of that name

The error of a failed handler names the original exception in ``remote_type``. A printed traceback shows that
exception as the cause.
"""

from __future__ import annotations

from functools import cached_property

from roleml.messaging.exceptions import MsgConnectionError
from roleml.shared.errors import RoleMLError


class RoleInteractionError(RoleMLError):
    """Base class of all errors between roles."""

    code = "RML-R001"

    #: the class name of the exception that the handler has raised, on any actor, such as "ValueError"
    remote_type: str | None = None
    #: the traceback of that exception on another actor. Within one actor, ``__cause__`` is the exception.
    remote_traceback: str | None = None
    #: set on errors of an outgoing call, to distinguish them from the handler's own errors
    outgoing: bool = False


class CallerError(RoleInteractionError):
    """The caller is at fault. Repeating the same call will not help."""

    code = "RML-R002"


class HandlerError(RoleInteractionError):
    """The called side failed. The text includes the original message."""

    code = "RML-R003"

    @cached_property
    def lost(self) -> bool:
        """True if the callee was lost or unreachable; False if its handler failed, even by a lost call."""
        return isinstance(self.__cause__, MsgConnectionError)


class ChannelNotFoundError(RoleInteractionError):
    """The role exists, but has no channel of that name and kind."""

    code = "RML-R004"


class TaskResultTimeoutError(RoleInteractionError):
    """No result within the timeout. The task continues, and the invocation stays usable."""

    code = "RML-R005"


class TaskCancelledError(RoleInteractionError):
    """The caller of a task has cancelled it. Raised in its handler, and in every thread that waits for it."""

    code = "RML-R016"
    is_cancellation = True


class NoSuchEventError(RoleInteractionError):
    """A role emitted on an event channel that it does not have."""

    code = "RML-R006"


class InternalError(RoleInteractionError):
    """A defect of the runtime. Please report it."""

    code = "RML-R007"


class NoSuchRoleError(RoleMLError, RuntimeError):
    """An operation named a role that this actor does not host."""

    code = "RML-R008"


class RemoteTraceback(Exception):
    """The traceback of a remote actor, shown as the cause of an error raised here."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def __str__(self) -> str:
        return f"\n{self.text}"
