"""Capture, restoration and seeding of a process's global random number generators."""

from __future__ import annotations

import importlib
import logging
import random
import sys
import threading
import time
import zlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from roleml.core.logs import warn_once

__all__ = ["capture", "exclusive", "own_seed", "preserved", "restore", "seed", "seeded"]

logger = logging.getLogger("roleml.actor")

#: A process that computes for less than this share of this time is waiting for something.
IDLE_SHARE, IDLE_S = 0.03, 5.0

_in_use = threading.RLock()
_within: ContextVar[bool] = ContextVar("roleml_seeded", default=False)


def capture() -> dict[str, Any]:
    """Return the states of the generators of `random`, and of numpy and torch if they are imported."""
    states: dict[str, Any] = {"random": random.getstate()}
    if (numpy := _imported("numpy")) is not None:
        states["numpy"] = numpy.random.get_state()
    if (torch := _imported("torch")) is not None:
        states["torch"] = torch.get_rng_state()
        if torch.cuda.is_initialized():
            states["torch.cuda"] = torch.cuda.get_rng_state_all()
    return states


def restore(states: Mapping[str, Any]) -> None:
    """Restore the states of the generators. Imports numpy and torch if the states include theirs."""
    if "random" in states:
        random.setstate(states["random"])
    if "numpy" in states:
        state = states["numpy"]
        if isinstance(state, tuple):  # NumPy reads the keys one by one, three times as fast from a list
            state = (state[0], state[1].tolist(), *state[2:])
        importlib.import_module("numpy.random").set_state(state)
    if "torch" in states:
        importlib.import_module("torch").set_rng_state(states["torch"])
    if "torch.cuda" in states:
        importlib.import_module("torch.cuda").set_rng_state_all(states["torch.cuda"])


def seed(text: str) -> None:
    """Seed the generators that `capture` knows."""
    number = zlib.crc32(text.encode())
    random.seed(number)
    if (numpy := _imported("numpy")) is not None:
        numpy.random.seed(number)
    if (torch := _imported("torch")) is not None:
        torch.default_generator.manual_seed(number)
        if torch.cuda.is_initialized():
            torch.cuda.manual_seed_all(number)


@contextmanager
def exclusive() -> Iterator[bool]:
    """Run a block that changes the generators. All threads share them, so such blocks run one at a time.

    If another block waits instead of computing, perhaps for this one, this block runs anyway. It then gets
    False, and a warning says so.
    """
    used_s = time.process_time()
    while not _in_use.acquire(timeout=IDLE_S):
        before_s, used_s = used_s, time.process_time()
        if used_s - before_s < IDLE_SHARE * IDLE_S:
            warn_once(
                logger, "this run may not be reproducible: a model waits while it has the random generators"
            )
            yield False
            return
    try:
        yield True
    finally:
        _in_use.release()


@contextmanager
def preserved() -> Iterator[bool]:
    """Run a block as `exclusive` does, and restore the generators afterwards."""
    with exclusive() as alone:
        before = capture() if alone else {}
        try:
            yield alone
        finally:
            restore(before)


@contextmanager
def seeded(text: str) -> Iterator[None]:
    """Draw the numbers that belong to a text within a block of `preserved`."""
    with preserved() as alone:
        if alone:
            seed(text)
        token = _within.set(alone)
        try:
            yield
        finally:
            _within.reset(token)


def own_seed() -> int | None:
    """Return a seed for a new generator within `seeded`, and None elsewhere."""
    return random.getrandbits(64) if _within.get() else None


def _imported(name: str) -> Any:
    """Return a module if it is imported. Wait for it if another thread is importing it."""
    return importlib.import_module(name) if sys.modules.get(name) is not None else None
