"""Shared state, such as the modes of torch, that each thread gets back after a wait."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import greenlet

from roleml.shared.waiting import Pause

__all__ = ["around_waits", "follow_switches"]

_pauses: dict[greenlet.greenlet, Pause] = {}
#: for each thread that waits: what gives it back its state
_waiting: dict[greenlet.greenlet, ExitStack] = {}


def follow_switches() -> None:
    """Let each thread keep its modes of torch, such as `no_grad`, and let `around_waits` work."""
    greenlet.settrace(_on_switch)


@contextmanager
def around_waits(pause: Pause) -> Iterator[None]:
    """Within this block, put each wait of this thread into a context of `pause`. An outer block prevails."""
    thread = greenlet.getcurrent()
    is_outermost = thread not in _pauses
    _pauses.setdefault(thread, pause)
    try:
        yield
    finally:
        if is_outermost:
            del _pauses[thread]


def _on_switch(_: str, threads: tuple[greenlet.greenlet, greenlet.greenlet]) -> None:
    leaving, continuing = threads
    contexts = _usual_modes()
    if leaving in _pauses:
        contexts.append(_pauses[leaving]())
    if contexts:
        stack = _waiting[leaving] = ExitStack()
        for context in contexts:
            stack.enter_context(context)
    if continuing in _waiting:
        _waiting.pop(continuing).close()


def _usual_modes() -> list[Any]:
    """Return the contexts that lead from the present modes of torch to the usual ones."""
    torch: Any = sys.modules.get("torch")
    if torch is None or not hasattr(torch, "inference_mode"):  # its import may be under way
        return []
    casts = [kind for kind in ("cpu", "cuda") if torch.is_autocast_enabled(kind)]
    if not casts and torch.is_grad_enabled() and not torch.is_inference_mode_enabled():
        return []
    without_casts = [torch.autocast(kind, enabled=False) for kind in casts]
    return [torch.inference_mode(False), torch.enable_grad(), *without_casts]
