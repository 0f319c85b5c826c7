"""The errors of a run with a virtual clock."""

from __future__ import annotations

from roleml.shared.errors import RoleMLError


class DeadlockError(RoleMLError, RuntimeError):
    """The run gets nowhere, because all of its handlers wait or poll."""

    code = "RML-D006"


class VirtualClockError(RoleMLError, RuntimeError):
    """The application does something that the virtual clock cannot follow."""

    code = "RML-D007"
