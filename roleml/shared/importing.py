"""Import of objects by the dotted names in a configuration."""

from __future__ import annotations

import importlib
import os
import pkgutil
from collections.abc import Callable, Iterable, Mapping, Sequence
from types import ModuleType
from typing import Any

from roleml.names import SHORT_NAMES
from roleml.shared.applications import folders_in_use, hidden_file, importing_from, warn_if_hiding
from roleml.shared.extras import missing_extra
from roleml.shared.named import UNSAVED, Named
from roleml.shared.suggestions import did_you_mean, nearest
from roleml.shared.types import is_instance, is_subclass, is_type, type_name

__all__ = [
    "as_class",
    "as_definition",
    "as_function",
    "guard_names",
    "importing_from",
    "load",
    "load_definition",
]

_guards: list[Callable[[str], object]] = []


def guard_names(guard: Callable[[str], object]) -> None:
    """For the rest of this process, call `guard` with each name to import. It may raise ValueError."""
    _guards.append(guard)


def load_definition(name: str) -> Any:
    """Return the object called `name`: `package.module.attribute`, or one of `SHORT_NAMES`.

    Raises:
        ValueError: `name` is neither.
        ModuleNotFoundError: the part before the last dot is not a module.
        AttributeError: the module has no such attribute.
        Exception: any error of importing the module.
    """
    if isinstance(name, Named):
        return name.value
    if name.startswith(UNSAVED):
        raise ValueError(
            f"{name} was an object of a Python program; run that program again, or name a module"
        )
    module_name, _, attribute = SHORT_NAMES.get(name, name).rpartition(".")
    if not module_name or not attribute or not all(module_name.split(".")):
        example = name.replace(":", ".") if ":" in name else f"package.module.{attribute or 'Name'}"
        raise ValueError(
            f"cannot import {name!r}: expected a dotted name such as {example!r}"
            f"{did_you_mean(name, SHORT_NAMES, list_all_up_to=0)}"
        )
    for guard in _guards:
        guard(f"{module_name}.{attribute}")
    module = _import_module(module_name, wanted=name)
    try:
        found = getattr(module, attribute)
    except AttributeError:
        hint = _hiding(module_name) or did_you_mean(
            attribute, [n for n in dir(module) if not n.startswith("__")], list_all_up_to=0
        )
        if attribute == "py":
            hint = f"; name a class, function or object in that file, as in '{module_name}.Name'"
        raise AttributeError(
            f"cannot import {name!r}: module {module_name!r} has no attribute {attribute!r}{hint}",
            name=attribute,
            obj=module,
        ) from None
    for guard in _guards if hasattr(found, "__qualname__") else ():  # the module may only have imported it
        guard(f"{getattr(found, '__module__', '')}.{found.__qualname__}")
    warn_if_hiding(module_name, name)
    return found


def as_definition(target: Any) -> Any:
    """Return `target`, or the object that it names if it is a string."""
    return load_definition(target) if isinstance(target, str) else target


def as_class(target: Any) -> Any:
    """Return a class, given directly or by its dotted name. Raises TypeError for any other object."""
    cls = as_definition(target)
    if not is_type(cls):
        raise TypeError(f"{_origin(target, cls)} is not a class")
    return cls


def as_function(target: Any) -> Callable[..., Any]:
    """Return a callable, given directly or by its dotted name. Raises TypeError for any other object."""
    function: Callable[..., Any] = as_definition(target)
    if not callable(function):
        raise TypeError(f"{_origin(target, function)} is not callable")
    return function


def load(
    target: Any,
    obj_type: Any,
    *,
    args: Sequence[Any] | None = None,
    kwargs: Mapping[str, Any] | None = None,
    builtin_sources: Mapping[str, Any] | None = None,
    builtin_source_getters: Mapping[str, Callable[[], Any]] | None = None,
) -> Any:
    """Create an instance of `obj_type` from a value in a configuration.

    `target` may be

    - a string: a key of `builtin_sources`, else a key of `builtin_source_getters` (the getter is called to
      get the object), else a dotted name;
    - a mapping `{"type": ..., "options": {...}}`: the type is found the same way, then called with `args`,
      the options, and `kwargs`, which take precedence over the options;
    - any other object.

    If the object found is an instance of `obj_type`, it is returned. A class is called with `args` and
    `kwargs` to create an instance, and so is another callable unless `obj_type` is `Callable`. If `obj_type`
    is `Callable`, a class whose instances cannot be called is itself returned.

    Raises:
        TypeError: the result is not an instance of `obj_type`, or `obj_type` is `str`, which cannot be
            distinguished from a name.
        ValueError, ModuleNotFoundError, AttributeError: see `load_definition`.
    """
    if obj_type is str:
        raise TypeError("cannot load a str: a string in this place is the name of something else")
    sources = _Sources(builtin_sources or {}, builtin_source_getters or {})
    positional, named = tuple(args or ()), dict(kwargs or {})
    if _is_spec(target):
        factory = sources.find(target["type"])
        options = target.get("options")
        if options is not None and not isinstance(options, Mapping):
            raise TypeError(
                f"'options' of {target['type']!r} must be a mapping, not {type(options).__name__}"
            )
        if not callable(factory):
            raise TypeError(
                f"{_origin(target['type'], factory)} is given as a type with options but is not callable"
            )
        found = factory(*positional, **{**(options or {}), **named})
    else:
        found = sources.find(target)
    if _satisfies(found, obj_type):
        return found
    if isinstance(found, type) and isinstance(obj_type, type) and is_subclass(found, obj_type) is False:
        raise TypeError(f"{_origin(target, found)} is not a subclass of {type_name(obj_type)}")
    if isinstance(found, type) or (callable(found) and not _is_callable_type(obj_type)):
        made = found(*positional, **named)
    else:
        made = found
    if not is_instance(made, obj_type):
        raise TypeError(f"{_origin(target, made)} is not an instance of {type_name(obj_type)}")
    return made


class _Sources:
    """The sources in which one `load` call looks up strings."""

    def __init__(self, objects: Mapping[str, Any], getters: Mapping[str, Callable[[], Any]]) -> None:
        self.objects = objects
        self.getters = getters

    def find(self, target: Any) -> Any:
        if not isinstance(target, str):
            return target
        if target in self.objects:
            return self.objects[target]
        if target in self.getters:
            return self.getters[target]()
        if "." not in target and target not in SHORT_NAMES and (self.objects or self.getters):
            raise ValueError(
                f"{target!r} is neither a known alias nor a dotted name"
                + did_you_mean(target, [*self.objects, *self.getters])
            )
        return load_definition(target)


def _is_spec(target: Any) -> bool:
    return isinstance(target, Mapping) and "type" in target and set(target) <= {"type", "options"}


def _is_callable_type(obj_type: Any) -> bool:
    # typing.Callable, collections.abc.Callable and their parametrised forms all are this origin or have it
    return obj_type is Callable or getattr(obj_type, "__origin__", None) is Callable


def _satisfies(found: Any, obj_type: Any) -> bool:
    if not isinstance(found, type):
        return is_instance(found, obj_type)
    if obj_type is type or getattr(obj_type, "__origin__", None) is type:
        return True
    instances_are_callable = any("__call__" in vars(base) for base in found.__mro__)
    return _is_callable_type(obj_type) and not instances_are_callable


def _import_module(module_name: str, *, wanted: str) -> ModuleType:
    try:
        return importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if text := missing_extra(error):
            raise ModuleNotFoundError(f"cannot import {wanted!r}: {text}", name=error.name) from error
        missing = error.name
        # if an import inside the module fails, that is the module's own error, and must be shown unchanged
        if missing is None or not (module_name == missing or module_name.startswith(missing + ".")):
            raise
        parent, _, last = missing.rpartition(".")
        hint = _hiding(missing) or (
            did_you_mean(last, _submodules(parent), list_all_up_to=0) if parent else _similar_module(missing)
        )
        raise ModuleNotFoundError(
            f"cannot import {wanted!r}: there is no module {missing!r}{hint}", name=missing, path=error.path
        ) from None


def _hiding(module_name: str) -> str:
    return f"; {text}" if (text := hidden_file(module_name)) else ""


def _similar_module(name: str) -> str:
    """Suggest a module. Among all installed ones, some look a little similar by chance."""
    folders = folders_in_use() or [os.getcwd()]
    own, installed = ([each.name for each in pkgutil.iter_modules(path)] for path in (folders, None))
    near = nearest(name, own) or nearest(name, installed, likeness=0.8)
    return "" if near is None else f"; did you mean {near!r}?"


def _submodules(package: str) -> Iterable[str]:
    try:
        path = getattr(importlib.import_module(package), "__path__", None)
    except ImportError:
        return []
    return [module.name for module in pkgutil.iter_modules(path)] if path is not None else []


def _origin(target: Any, found: Any) -> str:
    if isinstance(target, Mapping):
        target = target.get("type")
    if isinstance(target, str):
        return f"{target!r} ({type(found).__name__})"
    return repr(found)
