"""The defaults of the classes and functions that a configuration names."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Any

from roleml.names import SHORT_NAMES
from roleml.shared.importing import as_definition

__all__ = ["with_defaults", "with_run_seed", "with_shared_seeds"]

_CALLED = ("constructor", "class", "type")
_SHORT = {dotted: short for short, dotted in SHORT_NAMES.items()}

#: Gets a class or function, its arguments and its key, and returns the arguments to use instead.
_Change = Callable[[Any, Mapping[str, Any], Any], Mapping[str, Any]]


def with_defaults(config: Any) -> Any:
    """Return a configuration in which each role, element and other object has all of its arguments.

    Configurations that say the same in other words become equal. Call this where the application's modules
    can be imported. Objects that cannot be imported stay as they are. If a default depends on other
    arguments, a class returns it from its static method `implied_arguments`.
    """

    def complete(target: Any, given: Mapping[str, Any], _: Any) -> Mapping[str, Any]:
        arguments = {**_defaults(target), **given}
        return arguments | getattr(target, "implied_arguments", lambda _: {})(arguments)

    return _Walk(complete, rename=True).over(config)


def with_run_seed(config: Any, seed: int) -> Any:
    """Return a configuration in which `seed` is added to each argument `seed` whose default is a number.

    The seeds of `with_shared_seeds` keep their defaults.
    """
    return _Walk(lambda target, given, _: _with_seed(target, given, seed)).over(with_shared_seeds(config))


def with_shared_seeds(config: Any) -> Any:
    """Return a configuration in which a class or function that has a seed in one place has one everywhere.

    The other places get the default. So the parts of a dataset agree on how it is divided, whether the seeds
    are raised or left alone. Models do not need to agree.
    """
    pinned = []

    def find(target: Any, given: Mapping[str, Any], _: Any) -> Mapping[str, Any]:
        if "seed" in given:
            pinned.append(target)
        return given

    def add(target: Any, given: Mapping[str, Any], key: Any) -> Mapping[str, Any]:
        return _with_seed(target, given, 0) if target in pinned and key != "model" else given

    _Walk(find).over(config)
    return _Walk(add).over(config)


def _with_seed(target: Any, given: Mapping[str, Any], offset: int) -> Mapping[str, Any]:
    default = None if "seed" in given else _defaults(target).get("seed")
    return {**given, "seed": (default + offset) % 2**32} if type(default) is int and default >= 0 else given


class _Walk:
    """A pass over the objects in a configuration. With `rename`, each gets its long form and usual name."""

    def __init__(self, change: _Change, *, rename: bool = False) -> None:
        self._change = change
        self._rename = rename
        self._failed: set[str] = set()

    def over(self, value: Any, path: tuple[Any, ...] = ()) -> Any:
        value = self._object(value, path)
        if isinstance(value, Mapping):
            return {key: self.over(each, (*path, key)) for key, each in value.items()}
        if isinstance(value, list):
            return [self.over(each, (*path, position)) for position, each in enumerate(value)]
        return value

    def _object(self, value: Any, path: tuple[Any, ...]) -> Any:
        is_element = path[-2:-1] == ("impl",) or (len(path) > 3 and path[-4] == "element_preset")
        is_role = (len(path) == 3 and path[0] == "roles") or (len(path) == 4 and path[2] == "roles")
        spec = value
        if isinstance(value, str | type) and (is_element or is_role):
            spec = {"class" if inspect.isclass(self._target(value, path)) else "constructor": value}
        elif isinstance(value, str) and path[-1:] == ("algorithm",) and self._rename:
            spec = {"type": value}
        if not isinstance(spec, Mapping) or not (is_element or is_role or spec.keys() <= {"type", "options"}):
            return value
        called = next((key for key in _CALLED if key in spec), "")
        key = "constructor_args" if is_element else "options"
        target, given = self._target(spec.get(called), path), spec.get(key) or {}
        if not callable(target) or not isinstance(given, Mapping):
            return value
        arguments = self._change(target, given, path[-1] if path else None)
        if not self._rename:
            return value if arguments is given else {**spec, key: arguments}
        dotted = f"{getattr(target, '__module__', '')}.{getattr(target, '__qualname__', '')}"
        return {**spec, called: _SHORT.get(dotted, spec[called]), key: arguments}

    def _target(self, name: Any, path: tuple[Any, ...]) -> Any:
        if not isinstance(name, str):
            return name
        try:
            if path[-1:] == ("algorithm",):
                from roleml.library.algorithms import ALGORITHMS  # needs NumPy

                if name in ALGORITHMS:
                    return ALGORITHMS[name]
            return None if name in self._failed else as_definition(name)
        except Exception:  # noqa: BLE001  # a module may raise anything; the run reports it with its position
            self._failed.add(name)
            return None


def _defaults(target: Any) -> dict[str, Any]:
    """Return the defaults of a function, or of a class and of the bases that get its other arguments."""
    found: dict[str, Any] = {}
    for each in target.__mro__ if inspect.isclass(target) else [target]:
        try:
            parameters = inspect.signature(each).parameters.values()
        except (TypeError, ValueError):  # it is not written in Python
            break
        defaults = {one.name: one.default for one in parameters if one.default is not one.empty}
        if each is not target:
            defaults.pop("seed", None)  # the subclass may pass its own
        found = {**defaults, **found}
        if not any(one.kind is one.VAR_KEYWORD for one in parameters):
            break
    return found
