"""The defaults of the classes and functions that a configuration names."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.shared.default_arguments import ArgumentRewriter, default_arguments


def with_defaults(config: Any) -> Any:
    """Return a configuration with the default arguments filled in for each class or function that it names.

    Configurations that say the same in other words become equal. Call this where the application's modules
    can be imported. Objects that cannot be imported stay as they are. If a default depends on other
    arguments, a class returns it from its static method `implied_arguments`.
    """

    def add_defaults(target: Any, written: Mapping[str, Any], _: Any) -> Mapping[str, Any]:
        """Return the arguments written for the class or function `target`, together with its defaults."""
        arguments = {**default_arguments(target), **written}
        return arguments | getattr(target, "implied_arguments", lambda _: {})(arguments)

    return _LibraryRewriter(add_defaults, rename=True).rewrite(config)


class _LibraryRewriter(ArgumentRewriter):
    """A rewriter that also knows the short names of algorithms."""

    def _import_callable(self, name: Any, path: tuple[Any, ...]) -> Any:
        if isinstance(name, str) and path[-1:] == ("algorithm",):
            from roleml.library.algorithms import ALGORITHMS

            if name in ALGORITHMS:
                return ALGORITHMS[name]
        return super()._import_callable(name, path)
