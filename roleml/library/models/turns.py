"""Turns on an accelerator, for code that works with any kind of model, and does not import torch.

Within a process, one thread at a time computes on an accelerator. So only one client needs memory for its
activations, and Apple's MPS never gets two threads, which can end the process.
"""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any

from roleml.core.actor import rng_state
from roleml.shared.executors import held_unless_waiting
from roleml.shared.waiting import is_clock_virtual

#: Types of devices whose presence torch can check by itself. Others, such as `xla`, are used as configured.
ACCELERATORS = ("cuda", "mps", "xpu")
#: A process looks idle while it waits for an accelerator. So a turn counts as stuck only after this time.
STUCK_S = 600.0
#: The attribute in which a torch model on an accelerator has its `Residence`.
RESIDENCE = "_SimpleTorchModel__residence"

#: In this environment variable, a sweep tells a run from which number its workers count to choose their GPUs.
FIRST_WORKER_VARIABLE = "ROLEML_FIRST_WORKER"

#: the registry of `offloading_idle_models`, with an item for each open context
_offloading: list[None] = []


def worker_number() -> int:
    """Return the place of this process, from 0, among those that share the accelerators of this machine."""
    return int(os.environ.get(FIRST_WORKER_VARIABLE, "0")) + int(os.environ.get("ROLEML_WORKER", "0"))


def accelerator_turn() -> AbstractContextManager[object]:
    """Return a context in which no other thread of this process has a turn. Turns may be nested.

    This is the lock of the random generators. Models need both in either order, so two locks could deadlock.
    """
    return _turn(STUCK_S)


def fit_turn() -> AbstractContextManager[object]:
    """Return a context for a call of the user's `fit`, in which no other thread of this process calls one.

    The function may use global objects, such as a `GradScaler`. A call that only waits, perhaps for another
    client, holds up the others for a few seconds at most: see `rng_state.exclusive`.
    """
    return _turn(0.0)


def _turn(may_idle_s: float) -> AbstractContextManager[object]:
    """Return a turn that pauses while its thread waits for another role, whose model may need a turn too."""
    if is_clock_virtual():  # one thread runs at a time, until it waits
        return nullcontext()
    held = ExitStack()
    return held_unless_waiting(
        lambda: held.enter_context(rng_state.exclusive(may_idle_s=may_idle_s)), held.close
    )


def on_device(model: object) -> AbstractContextManager[object]:
    """Return a context in which a torch model is on its accelerator, and has it to itself.

    Methods such as `train` and `scores` enter it themselves. Around several such calls, it saves moving the
    model for each one. A user's own class only takes a turn, if its attribute `device` names an accelerator.
    """
    if not has_accelerator(model):
        device = getattr(model, "__dict__", {}).get("device")
        return accelerator_turn() if str(device).startswith(ACCELERATORS) else nullcontext()
    turn: AbstractContextManager[None] = vars(model)[RESIDENCE].turn(model)
    return turn


def keep_on_device(model: object) -> None:
    """Move a torch model to its accelerator for good, as for a user's predictions."""
    if has_accelerator(model):
        with on_device(model):
            vars(model)[RESIDENCE].offloads = False


def has_accelerator(model: object) -> bool:
    """Return True for a torch model that computes on an accelerator."""
    return RESIDENCE in getattr(model, "__dict__", ())


def moving_along(model: object, tensors: Iterable[dict[str, Any]]) -> AbstractContextManager[object]:
    """Return a context in which the values of these dicts follow a model to its accelerator and back."""
    if not has_accelerator(model):
        return nullcontext()
    carrying: AbstractContextManager[None] = vars(model)[RESIDENCE].carrying(model, tensors)
    return carrying


@contextmanager
def offloading_idle_models() -> Iterator[None]:
    """Let the torch models that this process builds in the context wait on the CPU between their turns."""
    _offloading.append(None)
    try:
        yield
    finally:
        _offloading.pop()


def offloads_idle_models() -> bool:
    """Return True within `offloading_idle_models`, in any thread."""
    return bool(_offloading)
