"""The first step of a run's ending: the wait until each `run()` has returned. See `roleml.core.ending`."""

from __future__ import annotations

import queue
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from roleml.shared.errors import RoleMLError
from roleml.shared.interfaces import Runnable
from roleml.shared.units import some_of
from roleml.shared.waiting import take


class RunEndedError(RoleMLError, RuntimeError):
    """A run has failed: in ``run()`` of a role, in a handler whose error nobody has read, or at its end."""

    code = "RML-D003"


class Runs(NamedTuple):
    """The `run()` methods of a run at one moment. Each is named "actor/role"."""

    #: those that may still return
    awaited: Sequence[str]
    #: those that never will, since their actors are gone for good
    abandoned: Sequence[str]
    #: True if at least one has returned
    has_returned: bool
    #: the error for the first one that has failed
    failure: Exception | None


def await_runs(
    look: Callable[[], Runs], wait_for_change: Callable[[Runs], object], *, ends_at_failure: bool = True
) -> Runs:
    """Wait until each `run()` has returned or is abandoned, and return the last look.

    Raises:
        RunEndedError: a `run()` has failed, or all are abandoned.
    """
    while (runs := look()).awaited and not (ends_at_failure and runs.failure):
        wait_for_change(runs)
    if runs.failure is not None:
        raise runs.failure
    if runs.abandoned and not runs.has_returned:
        raise RunEndedError(f"no run() has returned: the actor of {some_of(runs.abandoned)} is gone")
    return runs


def failed_run(actor: str, role: str, error: BaseException | str) -> Exception:
    """Return the error of a run in which a role's `run()` has failed."""
    if isinstance(error, str):
        return RunEndedError(f"run() of {actor}/{role} failed: {error}")
    failure = failed_run(actor, role, f"{type(error).__name__}: {error}")
    failure.__cause__ = error
    return failure


class RunTable:
    """The `run()` methods of a run, for a process that hears of the end of each. Thread-safe."""

    def __init__(self, make_error: Callable[[str, str, BaseException | str], Exception] = failed_run) -> None:
        self._make_error = make_error
        self._lock = threading.Lock()
        self._awaited: set[tuple[str, str]] = set()
        self._with_own_stop: set[tuple[str, str]] = set()
        self._returned: set[tuple[str, str]] = set()
        self._abandoned: set[tuple[str, str]] = set()
        self._failure: Exception | None = None
        self._changes: queue.SimpleQueue[None] = queue.SimpleQueue()
        #: the actors and roles whose `run()` is awaited, but does none of the run's work
        self.idle_roles: set[tuple[str, str]] = set()

    def expect(self, actor: str, roles: Mapping[str, bool]) -> None:
        """Await the methods that `run_methods_of` has returned. Call this before they can end."""
        with self._lock:
            self._awaited.update((actor, role) for role in roles)
            self._with_own_stop.update((actor, role) for role, has_stop in roles.items() if has_stop)

    @property
    def may_be_endless(self) -> bool:
        """True if each role that is still awaited has its own `stop()`, and so may wait for that."""
        with self._lock:
            return self._awaited <= self._with_own_stop

    def record_end(self, actor: str, role: str, error: BaseException | str | None) -> None:
        """Record that a `run()` has returned, or has failed with an error or the text of one."""
        with self._lock:
            if error is not None:
                self._failure = self._failure or self._make_error(actor, role, error)
            elif (actor, role) in self._awaited:
                self._returned.add((actor, role))
            self._awaited.discard((actor, role))
        self._changes.put(None)

    def record_exit(self, actor: str, error: str | None) -> None:
        """Record that an actor's process has ended for good. Its awaited `run()` methods end with it."""
        for role in self._awaited_roles_of(actor):
            self.record_end(actor, role, error)

    def abandon(self, actor: str) -> None:
        """Await no `run()` of an actor that is gone for good, without failing the run."""
        abandoned = {(actor, role) for role in self._awaited_roles_of(actor)}
        with self._lock:
            self._abandoned |= abandoned
            self._awaited -= abandoned
        self._changes.put(None)

    def _awaited_roles_of(self, actor: str) -> list[str]:
        with self._lock:
            return [role for name, role in self._awaited if name == actor]

    def look(self) -> Runs:
        """Return the present state."""
        with self._lock:
            return Runs(
                awaited=sorted(map("/".join, self._awaited)),
                abandoned=sorted(map("/".join, self._abandoned)),
                has_returned=not self._returned <= self.idle_roles,
                failure=self._failure,
            )

    def _wait_for_change(self, _: Runs) -> None:
        """Wait until a `run()` has ended since the last wait. Only one thread may wait."""
        take(self._changes)
        while not self._changes.empty():
            self._changes.get()

    def await_runs(self, *, ends_at_failure: bool = True) -> Runs:
        """See the function `await_runs`."""
        return await_runs(self.look, self._wait_for_change, ends_at_failure=ends_at_failure)

    def require_no_failure(self) -> None:
        """Raise RunEndedError if a `run()` has failed."""
        if self._failure is not None:
            raise self._failure


def run_methods_of(roles: Mapping[str, object]) -> dict[str, bool]:
    """Return each of an actor's roles that has a `run()`, and whether it has its own `stop()`."""
    return {name: has_own_stop(role) for name, role in roles.items() if isinstance(role, Runnable)}


def has_own_stop(role: Runnable) -> bool:
    """Return True if a role overrides `stop()`, and so may run until it is stopped."""
    return type(role).stop is not Runnable.stop
