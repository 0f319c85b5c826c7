"""The signatures and annotations of functions and classes. The package reads signatures only here.

An annotation is evaluated when somebody reads it. So it may name a class that is defined further down, or
imported only for type checkers, and `inspect.signature` then raises NameError. The functions here give
strings in that case, just as `from __future__ import annotations` would.
"""

from __future__ import annotations

import inspect
import traceback
from annotationlib import Format
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any, get_type_hints


def signature_of(function: Callable[..., Any], *, follow_wrapped: bool = True) -> inspect.Signature:
    """Return the signature of a callable, like `inspect.signature`, whatever its annotations name."""
    try:
        return inspect.signature(function, follow_wrapped=follow_wrapped)
    except Exception:  # noqa: BLE001  # an annotation may be any expression
        return inspect.signature(function, follow_wrapped=follow_wrapped, annotation_format=Format.STRING)


def annotations_of(cls: type) -> dict[str, Any]:
    """Return the annotations in the body of a class, without those of its bases, whatever they name."""
    try:
        return inspect.get_annotations(cls)
    except Exception:  # noqa: BLE001  # an annotation may be any expression
        return inspect.get_annotations(cls, format=Format.STRING)


def functions_of(cls: Any) -> dict[str, Callable[..., Any]]:
    """Return the functions of a class, with inherited ones. `inspect.getmembers` would read annotations."""
    members = {name: getattr(cls, name, None) for name in dir(cls) if name != "__annotations__"}
    return {name: member for name, member in members.items() if inspect.isfunction(member)}


def evaluates_annotations(member: object) -> bool:
    """Return True for the function that Python adds to a class with annotations. It is not a method."""
    return inspect.isfunction(member) and member.__code__.co_name == "__annotate__"


def evaluate_annotation(annotation: Any, names: dict[str, Any]) -> Any:
    """Return the type that one annotation stands for, with any `Annotated` metadata.

    Strings are evaluated with `names` as their globals, and may raise any exception.
    """
    holder = SimpleNamespace(__annotations__={"value": annotation})
    return get_type_hints(holder, names, include_extras=True)["value"]


@contextmanager
def explaining_annotation_errors() -> Iterator[None]:
    """Raise PicklingError with a remedy if cloudpickle, which evaluates annotations, fails on one."""
    try:
        yield
    except Exception as error:
        # Python generates a function of this name for the annotations of each function and class.
        frames = [each for each in traceback.extract_tb(error.__traceback__) if each.name == "__annotate__"]
        if not frames:
            raise
        from pickle import PicklingError  # the codec must load without pickle

        raise PicklingError(
            f"an annotation in {frames[-1].filename} cannot be evaluated ({error}); "
            "begin that file or cell with 'from __future__ import annotations'"
        ) from error
