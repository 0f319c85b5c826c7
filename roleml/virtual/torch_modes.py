"""The modes of torch, such as `no_grad`. They belong to a real thread, which all threads here share."""

from __future__ import annotations

import sys
from contextlib import ExitStack
from typing import Any

import greenlet

__all__ = ["separate_torch_modes"]

_left: dict[greenlet.greenlet, ExitStack] = {}


def separate_torch_modes() -> None:
    """Let a thread that waits within a mode leave it, and enter it again when it continues."""
    greenlet.settrace(_on_switch)


def _on_switch(_: str, threads: tuple[greenlet.greenlet, greenlet.greenlet]) -> None:
    torch: Any = sys.modules.get("torch")
    if torch is None or not hasattr(torch, "inference_mode"):  # its import may be under way
        return
    leaving, continuing = threads
    casts = [kind for kind in ("cpu", "cuda") if torch.is_autocast_enabled(kind)]
    if casts or not torch.is_grad_enabled() or torch.is_inference_mode_enabled():
        usual = ExitStack()
        usual.enter_context(torch.inference_mode(False))
        usual.enter_context(torch.enable_grad())
        for kind in casts:
            usual.enter_context(torch.autocast(kind, enabled=False))
        _left[leaving] = usual
    if continuing in _left:
        _left.pop(continuing).close()
