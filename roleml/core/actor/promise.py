"""A task invocation that is completed by hand, for tests and for code that stands in for a task."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future
from typing import Any

from roleml.core.role.exceptions import (
    CallerError,
    HandlerError,
    TaskCancelledError,
    TaskResultTimeoutError,
)
from roleml.core.role.types import TaskInvocation


class Promise(TaskInvocation):
    """A task invocation that :meth:`set_result` completes. Callbacks run in the thread that calls it.

    Args:
        description: names the task in timeout errors.
    """

    def __init__(self, description: str = "") -> None:
        self._description = description or "a promise"
        self._future: Future[Any] = Future()

    def __repr__(self) -> str:
        return f"<promise of {self._description}, {'done' if self._future.done() else 'open'}>"

    def set_result(self, result: Any) -> None:
        """Complete the invocation with a value, or with a failure: a ``HandlerError`` or ``CallerError``.

        Raises:
            AssertionError: it is already completed, or ``result`` is another exception.
        """
        if self._future.done():
            raise AssertionError(f"{self!r} already has a result")
        if not isinstance(result, Exception):
            self._future.set_result(result)
        elif isinstance(result, HandlerError | CallerError):
            self._future.set_exception(result)
        else:
            text = f"a task fails with HandlerError or CallerError, not {result!r}"
            raise AssertionError(text)  # noqa: TRY004  # as published

    def result(self, timeout: float | None = None) -> Any:
        error = self.exception(timeout)
        if error is not None:
            raise error
        return self._future.result()

    def exception(self, timeout: float | None = None) -> Exception | None:
        try:
            error = self._future.exception(timeout)
        except TimeoutError:
            raise TaskResultTimeoutError(f"no result of {self._description} within {timeout} s") from None
        return error if isinstance(error, Exception) else None

    def cancel(self) -> bool:
        if self._future.done():
            return False
        self._future.set_exception(TaskCancelledError(f"{self._description} was cancelled"))
        return True

    def add_done_callback(self, func: Callable[[TaskInvocation], Any]) -> None:
        self._future.add_done_callback(lambda _: func(self))  # a future logs what its callbacks raise
