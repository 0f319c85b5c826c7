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
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from typing import Any

from roleml.core.logs import warn_once
from roleml.shared.forks import call_in_forks, renew_locks
from roleml.shared.waiting import around_waits, is_clock_virtual

logger = logging.getLogger("roleml.actor")

#: A process that computes for less than this share of this time is waiting for something.
IDLE_SHARE, IDLE_S = 0.03, 5.0

_in_use = threading.RLock()
call_in_forks(lambda: renew_locks(sys.modules[__name__]))
#: an entry for each block of `waiting_for_processes`, and the time at which the last one has ended
_process_waits: list[None] = []
_process_wait_ended_s = float("-inf")
#: the `may_idle_s` of each open block of `exclusive` in the thread that has the lock
_idle_allowances_s: list[float] = []
#: the registry of `seeded_as`
_seed_names: dict[str, str] = {}
_seeded_hold: ContextVar[Hold | None] = ContextVar("roleml_seeded", default=None)
_secret_seeds: random.Random = random.SystemRandom()


def capture() -> dict[str, Any]:
    """Return the states of the generators of `random`, and of numpy and torch if they are imported.

    Each type of accelerator has a list of states, under a name such as `torch.mps`.
    """
    states: dict[str, Any] = {"random": random.getstate()}
    if (numpy := _imported("numpy")) is not None:
        states["numpy"] = numpy.random.get_state()
    if (torch := _imported("torch")) is not None:
        states["torch"] = torch.get_rng_state()
        for name, devices in _accelerators(torch).items():
            if _is_ready(devices) and hasattr(devices, "get_rng_state"):
                several = hasattr(devices, "get_rng_state_all")
                states[name] = devices.get_rng_state_all() if several else [devices.get_rng_state()]
    return states


def restore(states: Mapping[str, Any]) -> None:
    """Restore the states of the generators. Imports numpy and torch if the states include theirs.

    The states of devices that this machine lacks are ignored.
    """
    if "random" in states:
        random.setstate(states["random"])
    if "numpy" in states:
        state = states["numpy"]
        if isinstance(state, tuple):  # NumPy reads the keys one by one, three times as fast from a list
            state = (state[0], state[1].tolist(), *state[2:])
        importlib.import_module("numpy.random").set_state(state)
    if "torch" in states:
        torch = importlib.import_module("torch")
        torch.set_rng_state(states["torch"])
        for name, devices in _accelerators(torch).items():
            if name not in states or not devices.is_available():
                continue
            if hasattr(devices, "set_rng_state_all"):
                devices.set_rng_state_all(states[name][: devices.device_count()])
            else:
                devices.set_rng_state(states[name][0])


@contextmanager
def seeded_as(actor: str, other: str) -> Iterator[None]:
    """Give an actor of this process the random numbers of an actor named `other`, within this context.

    A real site uses this to draw the numbers of the simulated client in whose place it stands.
    """
    _seed_names[actor] = other
    try:
        yield
    finally:
        del _seed_names[actor]


def seed_name(actor: str) -> str:
    """Return the name from which an actor's random numbers follow: its own, except within `seeded_as`."""
    return _seed_names.get(actor, actor)


def seed(text: str) -> None:
    """Seed the generators that `capture` knows. The text for an actor's numbers is `SEED/ACTOR/PURPOSE`."""
    fields = text.split("/")
    fields[1:2] = map(seed_name, fields[1:2])
    number = zlib.crc32("/".join(fields).encode())
    random.seed(number)
    if (numpy := _imported("numpy")) is not None:
        numpy.random.seed(number)
    if (torch := _imported("torch")) is not None:
        torch.default_generator.manual_seed(number)
        for devices in filter(_is_ready, _accelerators(torch).values()):
            if manual_seed := getattr(devices, "manual_seed_all", getattr(devices, "manual_seed", None)):
                manual_seed(number)


@contextmanager
def exclusive(*, may_idle_s: float = 0.0) -> Iterator[bool]:
    """Run a block that changes the generators. All threads share them, so such blocks run one at a time.

    If another block waits instead of computing, perhaps for this one, this block runs anyway. It then gets
    False, and a warning says so. With a virtual clock, others run only while a block waits, so it just gets
    its generators back after each wait.

    Args:
        may_idle_s: the time for which others wait for this block although the process does not compute.
    """
    if is_clock_virtual():
        with around_waits(_kept):
            yield True
        return
    is_alone = _acquire()
    if is_alone:
        _idle_allowances_s.append(may_idle_s)
    try:
        yield is_alone
    finally:
        if is_alone:
            _idle_allowances_s.pop()
            _in_use.release()


def _acquire() -> bool:
    """Wait for the lock of the generators. Warn and return False if its holder has stopped computing."""
    used_s = time.process_time()
    idle_s = 0.0
    while not _in_use.acquire(timeout=IDLE_S):
        before_s = used_s
        used_s = time.process_time()
        others_compute = _process_waits or time.monotonic() - _process_wait_ended_s < IDLE_S
        is_idle = used_s - before_s < IDLE_SHARE * IDLE_S and not others_compute
        idle_s = idle_s + IDLE_S if is_idle else 0.0
        if idle_s > max(_idle_allowances_s, default=0.0):
            warn_once(
                logger, "this run may not be reproducible: a model waits while it has the random generators"
            )
            return False
    return True


@contextmanager
def waiting_for_processes() -> Iterator[None]:
    """Let `exclusive` count a block as computing, since it waits for processes such as a loader's workers."""
    global _process_wait_ended_s
    _process_waits.append(None)
    try:
        yield
    finally:
        _process_wait_ended_s = time.monotonic()
        _process_waits.pop()


@contextmanager
def _kept() -> Iterator[None]:
    own = capture()
    yield
    restore(own)


@contextmanager
def preserved() -> Iterator[bool]:
    """Run a block as `exclusive` does, and restore the generators afterwards."""
    with exclusive() as alone:
        before = capture() if alone else {}
        try:
            yield alone
        finally:
            restore(before)


class Hold:
    """One thread's exclusive use of the generators, which it may interrupt while it draws no numbers."""

    def __init__(self) -> None:
        self.thread = threading.current_thread()
        #: True within `seeded_in_a_row`, between two blocks, when nobody needs the generators' states
        self.is_between_blocks = False
        #: False after `forbid_lending`
        self.may_lend = True
        #: the states that the rest of the process gets back; None while this thread lacks the generators
        self._outer_states: dict[str, Any] | None = None
        #: this thread's states, between `lend` and `reclaim`
        self._own_states: dict[str, Any] | None = None

    def acquire(self) -> bool:
        """Wait for the generators. Return False if this thread goes on without them: see `exclusive`."""
        if not _acquire():
            return False
        try:
            self._outer_states = capture()
        finally:
            if self._outer_states is None:
                _in_use.release()
        return True

    def release(self) -> None:
        """Give the generators back in the states in which they were acquired."""
        outer_states = self._outer_states
        if outer_states is None:
            return
        self._outer_states = None
        try:
            restore(outer_states)
        finally:
            _in_use.release()

    def lend(self) -> None:
        """Let other threads use the generators. This thread must not use them before `reclaim`."""
        if self._outer_states is not None:
            self._own_states = capture()
            self.release()

    def reclaim(self) -> None:
        """Wait for the generators if they are lent, and continue this thread's sequences of numbers."""
        own_states = self._own_states
        self._own_states = None
        if own_states is not None and self.acquire():
            restore(own_states)


@contextmanager
def seeded(text: str) -> Iterator[None]:
    """Draw the numbers that belong to a text within a block, and restore the generators afterwards.

    All threads share the generators, so such blocks run one at a time.
    """
    row = current_hold()
    if row is not None and row.is_between_blocks:
        row.is_between_blocks = False
        try:
            seed(text)
            yield
        finally:
            row.is_between_blocks = True
        return
    hold = Hold()
    with ExitStack() as cleanup:
        if is_clock_virtual():
            is_alone = cleanup.enter_context(preserved())
        else:
            cleanup.callback(hold.release)
            is_alone = hold.acquire()
        if is_alone:
            seed(text)
        cleanup.callback(_seeded_hold.reset, _seeded_hold.set(hold if is_alone else None))
        yield


@contextmanager
def seeded_in_a_row() -> Iterator[None]:
    """Save and restore the generators once for several blocks of `seeded`. Draw no number between them."""
    with seeded(""):
        hold = current_hold()
        if hold is not None:
            hold.is_between_blocks = True
        yield


def current_hold() -> Hold | None:
    """Return this thread's hold of the generators within `seeded`. None elsewhere, or on a virtual clock."""
    hold = _seeded_hold.get()
    if hold is None or is_clock_virtual() or hold.thread is not threading.current_thread():
        return None
    return hold


def forbid_lending() -> None:
    """Keep the generators until the end of this thread's block of `seeded`, if it is in one.

    Call this before code that may hold a lock during a training. A thread that borrowed the generators would
    wait for that lock, while this thread waits for the generators.
    """
    hold = current_hold()
    if hold is not None:
        hold.may_lend = False


def secret_seed() -> str:
    """Return a text for `seeded` that does not follow from the seed of a run."""
    return _secret_seeds.randbytes(16).hex()


def repeat_secret_seeds(text: str) -> None:
    """Let the results of `secret_seed` in this process follow from a text, for the option `seeded_noise`."""
    global _secret_seeds
    _secret_seeds = random.Random(text)


def own_seed() -> int | None:
    """Return a seed for a new generator within `seeded`, and None elsewhere."""
    if _seeded_hold.get() is None:
        return None
    return random.getrandbits(64)


def comparable_states() -> list[Any]:
    """Return the states of `capture` in a form that can be compared with `==`."""
    states = capture()
    on_devices = [state for name in states if name.startswith("torch.") for state in states[name]]
    parts: list[Any] = [states["random"], states.get("torch"), *on_devices, *states.get("numpy", ())]
    return [part.tolist() if hasattr(part, "tolist") else part for part in parts]


def _accelerators(torch: Any) -> dict[str, Any]:
    """Return torch's module for each type of accelerator, by its name. A plugin can add a type."""
    kinds = ["cuda", "mps", "xpu"]
    if (current := torch.accelerator.current_accelerator()) is not None:
        kinds.append(current.type)
    return {f"torch.{kind}": getattr(torch, kind) for kind in kinds if hasattr(torch, kind)}


def _is_ready(devices: Any) -> bool:
    """Tell whether generators can be used without starting their device, which takes time and memory."""
    return bool(devices.is_initialized() if hasattr(devices, "is_initialized") else devices.is_available())


def _imported(name: str) -> Any:
    """Return a module if it is imported. Wait for it if another thread is importing it."""
    return importlib.import_module(name) if sys.modules.get(name) is not None else None
