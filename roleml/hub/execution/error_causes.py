"""The errors of a `run()` that may be the fault of a machine, even if the role has wrapped them."""

from __future__ import annotations

from roleml.core.actor.checkpoints import CheckpointError
from roleml.core.role.exceptions import RoleInteractionError
from roleml.shared.system_errors import is_disk_full


def comes_from_failed_call(error: BaseException) -> bool:
    """Return True if a call to another role has raised an error, or one of its causes."""
    return any(isinstance(each, RoleInteractionError) for each in _with_causes(error))


def comes_from_full_disk(error: BaseException) -> bool:
    """Return True if an error, or one of its causes, says that a checkpoint did not fit on its disk."""
    causes = [each.__cause__ for each in _with_causes(error) if isinstance(each, CheckpointError)]
    return any(cause is not None and is_disk_full(cause) for cause in causes)


def _with_causes(error: BaseException) -> list[BaseException]:
    """Return an error, the errors during which it was raised, and the members of groups among them."""
    found = [error]
    for each in found:  # the list grows meanwhile
        members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        for cause in (each.__cause__, each.__context__, *members):
            if cause is not None and not any(cause is known for known in found):
                found.append(cause)
    return found
