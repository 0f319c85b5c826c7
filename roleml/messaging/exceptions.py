"""The errors of the messaging layer.

::

    MessagingError
    |-- CodecError                      a value and its bytes
    |   |-- EncodeError                   the value cannot be sent
    |   `-- DecodeError                   the bytes are not a value, or not one that is accepted here
    |-- ProcedureInvokerError           the other actor refused the request
    |   |-- InvalidInvokerError           it does not accept this caller
    |   |-- ProcedureNotFoundError        it has no such procedure
    |   |-- InvocationRefusedError        it has the procedure, but not for this request
    |   |-- InvocationAbortError          the request is wrong
    |   `-- InvocationRedirectError       ask another actor
    |-- InvocationFailedError           the other actor failed, or is gone
    |-- InvocationCancelledError        the caller has cancelled the request
    |-- MsgConnectionError              no connection to the broker or the other actor
    |-- HandshakeError                  another actor did not accept the handshake
    `-- HandwaveError                   another actor did not accept the handwave
"""

from __future__ import annotations

from roleml.shared.errors import RoleMLError


class MessagingError(RoleMLError):
    """Base class of all errors of the messaging layer.

    If another actor's handler caused it, it has the name of the original exception class, and its traceback.
    """

    code = "RML-M001"

    remote_type: str | None = None
    remote_traceback: str | None = None


class CodecError(MessagingError):
    """A value could not be encoded, or bytes could not be decoded."""

    code = "RML-M002"


class EncodeError(CodecError):
    """A value cannot be sent.

    `path` is its place in the message, such as ``payloads['update'].layers[2]``, and `type_name` its type.
    Both are empty if the error is not caused by a single value.
    """

    code = "RML-M003"

    def __init__(self, message: str, *, path: str = "", type_name: str = "") -> None:
        super().__init__(message)
        self.path = path
        self.type_name = type_name


class DecodeError(CodecError):
    """Received bytes are damaged, hostile, or of a kind that is not accepted here."""

    code = "RML-M004"


class ProcedureInvokerError(MessagingError):
    """The other actor refused the request."""

    code = "RML-M005"


class InvalidInvokerError(ProcedureInvokerError):
    """The other actor does not accept this caller."""

    code = "RML-M006"


class ProcedureNotFoundError(ProcedureInvokerError):
    """The other actor has no procedure of that name."""

    code = "RML-M007"


class InvocationRefusedError(ProcedureInvokerError):
    """The other actor has the procedure, but no channel for this request."""

    code = "RML-M008"


class InvocationAbortError(ProcedureInvokerError):
    """The request itself is wrong."""

    code = "RML-M009"


class InvocationRedirectError(ProcedureInvokerError):
    """The request belongs to another actor, named in the message."""

    code = "RML-M010"


class InvocationFailedError(MessagingError):
    """The other actor failed while it served the request, or was lost."""

    code = "RML-M011"


class InvocationCancelledError(MessagingError):
    """The sender has cancelled the request. An answer is ignored."""

    code = "RML-M015"
    is_cancellation = True


class MsgConnectionError(MessagingError):
    """There is no connection to the broker or to the other actor."""

    code = "RML-M012"


class HandshakeError(MessagingError):
    """Another actor did not accept the handshake."""

    code = "RML-M013"


class HandwaveError(MessagingError):
    """Another actor did not accept the handwave."""

    code = "RML-M014"
