"""The refusal of waits within those operations of torch whose state a thread cannot take along."""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any

from roleml.shared.torch_modes import imported_torch
from roleml.virtual.errors import VirtualClockError

#: the modules of torch that call the application's code in the middle of an operation
_OPERATIONS = {
    "torch.autograd": "backward(), as in a hook of a gradient",
    "torch._functorch.vmap": "torch.vmap",
    "torch._functorch.eager_transforms": "a transform of torch.func",
}


def refuse_wait_in_torch() -> None:
    """Raise VirtualClockError if this thread is within such an operation. Call this before each wait.

    Torch keeps that state for each thread of the system, and all handlers share one such thread.
    """
    torch = imported_torch()
    if torch is None:
        return
    operation = _operation_in(sys._getframe())
    if operation is None and _has_hooks_for_saved_tensors(torch):
        operation = "torch.utils.checkpoint or saved_tensors_hooks"
    if operation is not None:
        raise VirtualClockError(
            f"a run with the virtual clock cannot wait within {operation}; call other roles and sleep before "
            "or after it, or use 'clock: real'"
        )


def _operation_in(frame: FrameType | None) -> str | None:
    while frame is not None:
        operation = _OPERATIONS.get(frame.f_globals.get("__name__", ""))
        if operation is not None and frame.f_code.co_name != "<module>":
            return operation
        frame = frame.f_back
    return None


def _has_hooks_for_saved_tensors(torch: Any) -> bool:
    try:
        with torch.autograd.graph.disable_saved_tensors_hooks("they are in use"):
            return False
    except RuntimeError:
        return True
    except AttributeError:  # torch is still being imported
        return False
