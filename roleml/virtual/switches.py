"""Shared state, such as the modes of torch, that each thread gets back after a wait."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any

import greenlet

from roleml.shared.torch_modes import AUTOCAST_DTYPES, autocast_dtypes, imported_torch
from roleml.shared.waiting import Pause
from roleml.virtual.torch_waits import refuse_wait_in_torch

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
    if not hasattr(continuing, "switch_out"):  # gevent calls this method before the thread waits
        vars(continuing)["switch_out"] = refuse_wait_in_torch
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
    torch = imported_torch()
    if torch is None:
        return []
    contexts = []
    if not torch.is_grad_enabled() or torch.is_inference_mode_enabled():
        contexts += [torch.inference_mode(False), torch.enable_grad()]
    torch.autocast_increment_nesting()
    depth = torch.autocast_decrement_nesting()  # torch tells the depth only when it changes
    if depth or any(map(torch.is_autocast_enabled, AUTOCAST_DTYPES)):
        contexts.append(_outside_autocast(torch, depth))
    return contexts


@contextmanager
def _outside_autocast(torch: Any, depth: int) -> Iterator[None]:
    """Leave all blocks of `torch.autocast`, and enter them again afterwards.

    Torch keeps the converted weights until the outermost block ends. With the open block of a waiting thread,
    that would never happen, and all other threads would compute with stale weights.
    """
    defaults = autocast_dtypes(torch)
    settings = {
        device: (torch.is_autocast_enabled(device), torch.get_autocast_dtype(device)) for device in defaults
    }
    uses_cache = torch.is_autocast_cache_enabled()
    for device, dtype in defaults.items():
        torch.set_autocast_enabled(device, False)
        torch.set_autocast_dtype(device, dtype)
    torch.set_autocast_cache_enabled(True)
    for _ in range(depth):
        torch.autocast_decrement_nesting()
    torch.clear_autocast_cache()
    yield
    for _ in range(depth):
        torch.autocast_increment_nesting()
    torch.set_autocast_cache_enabled(uses_cache)
    for device, (is_enabled, dtype) in settings.items():
        torch.set_autocast_enabled(device, is_enabled)
        torch.set_autocast_dtype(device, dtype)
