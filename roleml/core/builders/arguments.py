"""Check of configured keyword arguments against the parameters of the function that gets them."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import Problems, UnknownKeyError, WrongTypeError
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


def check_arguments(
    function: Callable[..., Any],
    given: Mapping[str, Any],
    path: KeyPath,
    problems: Problems,
    *,
    of: str,
    noun: str = "argument",
    needed_at: KeyPath | None = None,
) -> None:
    """Report unknown arguments of `function`, and required ones that are missing.

    `path` is the location of `given` in the configuration. `needed_at` is the location to report for missing
    arguments, if it differs. Functions without known parameters, such as some written in C, are not checked.
    """
    try:
        by_name, takes_any = _keywords(function)
    except TypeError, ValueError:
        return
    if not takes_any:
        for name in given:
            if name not in by_name:
                hint = did_you_mean(str(name), by_name, list_all_up_to=20)
                problems.add((*path, name), f"unknown {noun} {name!r} of {of}{hint}", UnknownKeyError)
    for name, parameter in by_name.items():
        if parameter.default is parameter.empty and name not in given:
            text = f"{of} needs the {noun} {name!r}"
            problems.add(path if needed_at is None else needed_at, text, WrongTypeError)


@lru_cache(maxsize=256)  # thousands of simulated actors use the same few classes
def _keywords(function: Callable[..., Any]) -> tuple[dict[str, inspect.Parameter], bool]:
    """Return the parameters that can be given by name, and whether the function takes any others, too."""
    # the called function's own signature, not the wrapped one's: a wrapper may take more or fewer arguments
    parameters = signature_of(function, follow_wrapped=False).parameters.values()
    by_name = {p.name: p for p in parameters if p.kind in (p.POSITIONAL_OR_KEYWORD, p.KEYWORD_ONLY)}
    return by_name, any(p.kind is p.VAR_KEYWORD for p in parameters)
