"""The base class of RoleML's errors. Each class has a code, and each code has a page with an explanation.

A code never changes and is never reused for another error. Its letter is the audience: R for authors of
roles, C for authors of configurations, M for errors between actors, D for deployment, L for the command line,
and B for operators of a broker.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, ClassVar


def pointer(codes: Iterable[str]) -> str:
    """Return the line that refers from an error to its page, or pages."""
    several = list(dict.fromkeys(codes))
    if not several:
        return ""
    more = f"; also {', '.join(several[1:])}" if len(several) > 1 else ""
    return f"[{several[0]}] more: roleml explain {several[0]}{more}"


@contextmanager
def noted(note: str) -> Iterator[None]:
    """Add a note to exceptions raised in the block. For errors of other code, which must not be replaced."""
    try:
        yield
    except Exception as error:
        error.add_note(note)
        raise


def option_error(option: str, text: str, kind: type[Exception] = ValueError) -> Exception:
    """Return an error about an option, whose message is `'option' text`. Checks report it at that option."""
    error = kind(f"{option!r} {text}")
    vars(error)["option"] = option
    return error


@contextmanager
def reading_option(option: str) -> Iterator[None]:
    """Let checks report the block's errors at this option, unless they are about another one."""
    try:
        yield
    except (ValueError, TypeError, ImportError, AttributeError) as error:
        vars(error).setdefault("option", option)
        raise


def option_of(error: BaseException) -> str:
    """Return the option of an `option_error`, or an empty string."""
    option = getattr(error, "option", "")
    return option if isinstance(option, str) else ""


class RoleMLError(Exception):
    """Base class of all errors of RoleML.

    ``str()`` is the message alone, because messages are sent to callers and become part of other messages.
    The code is in a note below it, which tracebacks and the command line print.
    """

    code: ClassVar[str] = ""
    #: True if the error ends work that was cancelled, so that code which tolerates failures must pass it on
    is_cancellation: ClassVar[bool] = False

    def __new__(cls, *args: Any, **kwargs: Any) -> RoleMLError:
        # here, and not in __init__: the __init__ of other base classes, such as OSError, has another
        # signature
        self = super().__new__(cls, *args, **kwargs)
        self.__notes__ = [pointer([cls.code])] if cls.code else []
        return self
