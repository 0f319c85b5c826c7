"""The settings of a role, which its checkpoint stores so that no other experiment continues from it."""

from __future__ import annotations

import hashlib
import json
import os
import re
from collections.abc import Iterator, Mapping
from datetime import date
from enum import Enum
from pathlib import Path, PurePath
from types import FunctionType
from typing import Any

from roleml.core.role.naming import to_standardized_name
from roleml.names import SHORT_NAMES, current_name
from roleml.shared.printable import without_passwords

#: An argument `device` may also be a sensor or a phone, whose data change the result.
TORCH_DEVICE = re.compile(r"None|((auto|cpu|cuda|mps|xpu)(:\d+)?,? ?)+")
#: The options that may be lists with a value for each round.
SCHEDULED = ("lr", "epochs", "num_epochs")
#: The key of the settings that has the elements from the actor's `element_preset`.
PRESET = "element_preset"

#: The keys of an element that decide what it is. The others say how it is stored.
_ELEMENT_KEYS = ("impl", "constructor_args", "initializer")
_FREE_OPTION = re.compile(r"((num|n|max|total)_)?rounds|num_threads|commands")
_DEVICE_OPTION = re.compile(r"(.*_)?devices?")
_PATH_OPTION = re.compile(r"(.*_)?((file)?path|file(name)?|folder|dir|directory)s?")
#: These may also be an activation or an actor, such as `output: softmax`.
_PERHAPS_PATH_OPTION = re.compile(r"(.*_)?(destination|root|out(put)?)s?")
#: A longer value is stored as its checksum.
_MOST_CHARACTERS = 10_000
_MOST_SHOWN_CHARACTERS = 60
_UNSET: Any = object()


def settings_of(spec: Any, seed: int | None, preset: Mapping[str, Any] | None = None) -> dict[str, Any]:
    """Return the settings of a role as plain data. Of other objects, such as arrays, only the type counts.

    Args:
        spec: the role's configuration, or only its class.
        seed: the seed of its actor, if that has one.
        preset: the configurations of the elements that the role gets from its actor.
    """
    given = spec if isinstance(spec, Mapping) else {"class": spec}
    settings = {
        "class": given.get("class"),
        "options": given.get("options") or {},
        "impl": _elements(given.get("impl") or {}),
        PRESET: _elements(preset or {}),
    }
    if seed is not None:
        settings["seed"] = seed
    return {key: _plain(value) for key, value in settings.items()}


def _elements(specs: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of elements, which are equal for all ways to write the same element."""
    elements = {}
    for name, spec in specs.items():
        given = spec if isinstance(spec, Mapping) else {"class": spec}
        element = {key: given[key] for key in _ELEMENT_KEYS if given.get(key) is not None}
        element["class"] = given.get("constructor") or given.get("class")
        elements[to_standardized_name(name)] = element
    return elements


def _plain(value: Any) -> Any:
    """Return a copy of a value that JSON can hold."""
    if isinstance(value, Mapping):
        return {str(key): _plain(each) for key, each in value.items()}
    if isinstance(value, list | tuple):
        return _shortened([_plain(each) for each in value])
    if isinstance(value, set | frozenset):
        return _shortened(sorted(map(_plain, value), key=json.dumps))
    if isinstance(value, os.PathLike):
        return os.path.abspath(value)
    if isinstance(value, Enum | bytes | date):
        return _shortened(str(value))
    if value is None or isinstance(value, str | int | float):
        return _shortened(value)
    named = value if isinstance(value, type | FunctionType) else type(value)
    return f"{named.__module__}.{named.__qualname__}"


def _shortened(value: Any) -> Any:
    text = json.dumps(value, sort_keys=True)
    if len(text) <= _MOST_CHARACTERS:
        return json.loads(text)  # without subclasses, such as NumPy's float64
    return f"a long value ({hashlib.sha256(text.encode()).hexdigest()[:16]})"


def describe_changes(saved: Mapping[str, Any], now: Mapping[str, Any], workdir: str) -> list[str]:
    """Return a text such as "options.lr was 0.1, and is 0.2" for each change that forbids a resume.

    The number of rounds, devices and paths may change. Relative paths start at `workdir`.
    """
    return list(_changes(saved, now, (), workdir))


def _changes(old: Any, new: Any, names: tuple[str, ...], workdir: str) -> Iterator[str]:
    if names and _may_change(names[-1], old, new, workdir):
        return
    if all(isinstance(each, Mapping) or each is _UNSET for each in (old, new)):
        old, new = ({} if each is _UNSET else each for each in (old, new))
        for key in {**old, **new}:
            yield from _changes(old.get(key, _UNSET), new.get(key, _UNSET), (*names, key), workdir)
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for position, (old_item, new_item) in enumerate(zip(old, new, strict=True)):
            yield from _changes(old_item, new_item, (*names, str(position)), workdir)
    elif _comparable(old) != _comparable(new):
        yield f"{'.'.join(names)} was {_shown(old)}, and is {_shown(new)}"


def _may_change(name: str, old: Any, new: Any, workdir: str) -> bool:
    """Return True for a number of rounds, a device, a path, and a schedule that only has further rounds."""
    values = [each for each in (old, new) if each is not _UNSET and each is not None]
    items = [item for each in values for item in (each if isinstance(each, list) else [each])]
    are_strings = all(isinstance(item, str) for item in items)
    if _FREE_OPTION.fullmatch(name) or (are_strings and _PATH_OPTION.fullmatch(name)):
        return True
    is_perhaps_path = are_strings and _PERHAPS_PATH_OPTION.fullmatch(name)
    if is_perhaps_path and any(_may_be_path(item) or os.path.isdir(Path(workdir, item)) for item in items):
        return True
    if _DEVICE_OPTION.fullmatch(name) and all(TORCH_DEVICE.fullmatch(str(item)) for item in items):
        return True
    if name in SCHEDULED and isinstance(old, list) and isinstance(new, list):
        return new[: len(old)] == old
    if not (isinstance(old, str) and isinstance(new, str)):
        return False
    return _may_be_path(old) and _is_path(new, workdir)  # the old one need not exist any more


def _may_be_path(text: str) -> bool:
    return bool(os.path.dirname(text) or PurePath(text).suffix)


def _is_path(text: str, workdir: str) -> bool:
    """Return True if a string names a file or folder. A model's name, such as `org/model`, does not."""
    if os.path.isabs(text) or text.startswith(("./", "../", "~/")):
        return True
    parts = PurePath(text).parts
    if len(parts) > 1:
        return os.path.isdir(os.path.join(workdir, parts[0]))
    return os.path.isfile(os.path.join(workdir, text))


def _comparable(value: Any) -> str:
    """Return a text that is equal for all names of a library class. 1 (a count) and 1.0 (a share) differ."""
    if isinstance(value, str):
        value = current_name(SHORT_NAMES.get(value, value))
    return "unset" if value is _UNSET else json.dumps(value, sort_keys=True)


def _shown(value: Any) -> str:
    text = "unset" if value is _UNSET else without_passwords(repr(value))
    return text if len(text) <= _MOST_SHOWN_CHARACTERS else f"{text[:_MOST_SHOWN_CHARACTERS]}..."
