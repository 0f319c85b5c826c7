"""The arguments of the classes and functions that a configuration names, and their seeds."""

from __future__ import annotations

import inspect
from collections.abc import Callable, Mapping
from typing import Any

from roleml.names import SHORT_NAMES
from roleml.shared.importing import as_definition
from roleml.shared.signatures import signature_of

_CALLABLE_KEYS = ("constructor", "class", "type")
_SHORT_NAME_BY_PATH = {dotted: short for short, dotted in SHORT_NAMES.items()}

#: Gets a class or function, its arguments and its key, and returns the arguments to use instead.
_Rewrite = Callable[[Any, Mapping[str, Any], Any], Mapping[str, Any]]


def with_run_seed(config: Any, seed: int) -> Any:
    """Return a configuration in which models, datasets and other objects follow the run's seed.

    If a constructor has a parameter `seed` with a numeric default, it gets that default plus `seed`. Seeds
    that are written in the configuration stay, as do those that `with_shared_seeds` fills in.
    """
    return ArgumentRewriter(lambda target, arguments, _: _with_seed(target, arguments, seed)).rewrite(
        with_shared_seeds(config)
    )


def with_model_seed(config: Any, seed: int) -> Any:
    """Do the same as `with_run_seed`, but only for models: by the name of their key, or by their class."""

    def add_seed(target: Any, arguments: Mapping[str, Any], key: Any) -> Mapping[str, Any]:
        """Return the arguments for `target`, with a seed if it is a model."""
        is_model = "model" in str(key) or hasattr(target, "set_params") or hasattr(target, "forward")
        return _with_seed(target, arguments, seed) if is_model else arguments

    return ArgumentRewriter(add_seed).rewrite(config)


def with_shared_seeds(config: Any) -> Any:
    """Return a configuration in which a class or function with a `seed` in one place has one everywhere.

    The other places get the parameter's default. So the training and test splits of a dataset agree on how it
    is divided, whether the seeds are raised or left alone. Models do not need to agree.
    """
    seeded = []

    def collect_seeded(target: Any, arguments: Mapping[str, Any], _: Any) -> Mapping[str, Any]:
        """Remember the class or function `target` if its arguments have a seed. Return them unchanged."""
        if "seed" in arguments:
            seeded.append(target)
        return arguments

    def add_default_seed(target: Any, arguments: Mapping[str, Any], key: Any) -> Mapping[str, Any]:
        """Return the arguments with `target`'s default seed, if it is seeded elsewhere and is not a model."""
        if target in seeded and key != "model":
            return _with_seed(target, arguments, 0)
        return arguments

    ArgumentRewriter(collect_seeded).rewrite(config)
    return ArgumentRewriter(add_default_seed).rewrite(config)


def seeded_definitions(config: Any) -> list[Any]:
    """Return the classes and functions, or their names, that have a written `seed`. Nothing is imported."""
    found = []
    if isinstance(config, Mapping):
        arguments = config.get("constructor_args") or config.get("options")
        if isinstance(arguments, Mapping) and "seed" in arguments:
            found += [config[key] for key in _CALLABLE_KEYS if key in config][:1]
        config = list(config.values())
    for child in config if isinstance(config, list) else ():
        found += [each for each in seeded_definitions(child) if each not in found]
    return found


def import_definitions(config: Any) -> None:
    """Import the classes and functions that a configuration names. Those with errors are left to the run."""
    ArgumentRewriter(lambda _target, arguments, _key: arguments).rewrite(config)


def _with_seed(target: Any, arguments: Mapping[str, Any], offset: int) -> Mapping[str, Any]:
    """Return the arguments for the callable `target`, with `seed` set to its default plus `offset`.

    They are returned unchanged if they have a seed, or if the default is not an integer of at least 0.
    """
    if "seed" in arguments:
        return arguments
    default = default_arguments(target).get("seed")
    if type(default) is not int or default < 0:
        return arguments
    return {**arguments, "seed": (default + offset) % 2**32}


class ArgumentRewriter:
    """A walk through a configuration that replaces the arguments of each class or function named in it."""

    def __init__(self, change: _Rewrite, *, rename: bool = False) -> None:
        """Set the function that computes the new arguments.

        Args:
            change: gets a class or function, its arguments and its key, and returns the new arguments.
            rename: also normalise each entry to a mapping, with the short name of its class.
        """
        self._change = change
        self._rename = rename
        self._unimportable: set[str] = set()

    def rewrite(self, value: Any, path: tuple[Any, ...] = ()) -> Any:
        """Return a copy of a configuration with new arguments for each class or function named in it.

        `path` has the keys that lead to `value`, if that is nested in a larger configuration.
        """
        value = self._rewrite_entry(value, path)
        if isinstance(value, Mapping):
            return {key: self.rewrite(child, (*path, key)) for key, child in value.items()}
        if isinstance(value, list):
            return [self.rewrite(child, (*path, position)) for position, child in enumerate(value)]
        return value

    def _rewrite_entry(self, value: Any, path: tuple[Any, ...]) -> Any:
        """Return the configuration entry at `path` with new arguments, if it names a class or function.

        Any other value is returned unchanged. Nested entries are not visited.
        """
        is_element = path[-2:-1] == ("impl",) or (len(path) > 3 and path[-4] == "element_preset")
        is_role = (len(path) == 3 and path[0] == "roles") or (len(path) == 4 and path[2] == "roles")
        spec = value
        if isinstance(value, str | type) and (is_element or is_role):
            spec = {"class" if inspect.isclass(self._import_callable(value, path)) else "constructor": value}
        elif isinstance(value, str) and path[-1:] == ("algorithm",) and self._rename:
            spec = {"type": value}
        if not isinstance(spec, Mapping) or not (is_element or is_role or spec.keys() <= {"type", "options"}):
            return value
        callable_key = next((key for key in _CALLABLE_KEYS if key in spec), "")
        key = "constructor_args" if is_element else "options"
        target = self._import_callable(spec.get(callable_key), path)
        written = spec.get(key) or {}
        if not callable(target) or not isinstance(written, Mapping):
            return value
        arguments = self._change(target, written, path[-1] if path else None)
        if not self._rename:
            if arguments is written:
                return value
            return {**spec, key: arguments}
        dotted = f"{getattr(target, '__module__', '')}.{getattr(target, '__qualname__', '')}"
        return {**spec, callable_key: _SHORT_NAME_BY_PATH.get(dotted, spec[callable_key]), key: arguments}

    def _import_callable(self, name: Any, path: tuple[Any, ...]) -> Any:
        """Import the class or function that a configuration names at `path`. Return None if that fails.

        A value that is not a string is returned as it is.
        """
        if not isinstance(name, str):
            return name
        try:
            if name in self._unimportable:
                return None
            return as_definition(name)
        except Exception:  # noqa: BLE001  # a module may raise anything; the run reports it with its position
            self._unimportable.add(name)
            return None


def default_arguments(target: Any) -> dict[str, Any]:
    """Return the default arguments of a function or class, with those of bases that get its `**kwargs`."""
    all_defaults: dict[str, Any] = {}
    for owner in target.__mro__ if inspect.isclass(target) else [target]:
        try:
            parameters = signature_of(owner).parameters.values()
        except TypeError, ValueError:  # it is not written in Python
            break
        defaults = {
            parameter.name: parameter.default
            for parameter in parameters
            if parameter.default is not parameter.empty
        }
        if owner is not target:
            defaults.pop("seed", None)  # the subclass may pass its own
        all_defaults = {**defaults, **all_defaults}
        if not any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters):
            break
    return all_defaults
