"""Searches that only serve a note or a warning. They inspect the user's objects, and never stop a run.

Do not use these for a privacy guard, a caveat, or a check that rejects input: those must fail closed.
"""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import CancelledError
from contextlib import ContextDecorator
from functools import wraps
from types import TracebackType
from typing import Any, cast

from roleml.core.logs import warn_once
from roleml.shared.errors import RoleMLError

logger = logging.getLogger("roleml.checks")


class OptionalSearch(ContextDecorator):
    """A context that logs an error instead of raising it. Cancellations and interrupts pass through.

    The warning names only the error's type, since a site sends its warnings, and a message may quote data.

    Args:
        subject: continues "RoleML could not check".
        consequence: continues "so".
    """

    def __init__(self, subject: str, consequence: str = "a note or warning may be missing") -> None:
        self._subject = subject
        self._consequence = consequence

    def __enter__(self) -> None:
        pass

    def __exit__(self, _: object, error: BaseException | None, __: TracebackType | None) -> bool:
        if not isinstance(error, Exception) or _is_cancellation(error):
            return False
        failure = f"RoleML could not check {self._subject} ({type(error).__name__})"
        warn_once(logger, f"{failure}, so {self._consequence}")
        logger.info("the check of %s failed", self._subject, exc_info=error)
        return True


def advisory[Search: Callable[..., Iterable[Any]]](subject: str) -> Callable[[Search], Search]:
    """Run a function that yields notes or warnings, or returns a list of them, as an `OptionalSearch`.

    After a failure, a generator ends early, and the list is empty.
    """

    def decorate(search: Search) -> Search:
        def yield_findings(*args: Any, **kwargs: Any) -> Iterator[Any]:
            with OptionalSearch(subject):
                yield from search(*args, **kwargs)

        def list_findings(*args: Any, **kwargs: Any) -> list[Any]:
            return list(yield_findings(*args, **kwargs))

        guarded = yield_findings if inspect.isgeneratorfunction(search) else list_findings
        return cast(Search, wraps(search)(guarded))

    return decorate


def _is_cancellation(error: Exception) -> bool:
    return isinstance(error, CancelledError) or (isinstance(error, RoleMLError) and error.is_cancellation)
