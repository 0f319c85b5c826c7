"""Settings of an experiment by short names: `trainer.lr` is the `lr` of the trainer's model.

A name consists of keys from the path to a value. Only those that identify the value are necessary. The
configuration may lack the value, if it is an argument that a class accepts.
"""

from __future__ import annotations

import inspect
import itertools
from collections.abc import Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from roleml.shared.errors import RoleMLError
from roleml.shared.importing import importing_from, load_definition
from roleml.shared.suggestions import nearest
from roleml.shared.types import is_type

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks

__all__ = ["Setting", "SettingError", "replaced", "settings", "with_settings"]

#: The sections with a mapping or list of actors. A role's settings are the same for all of its actors.
_OF_ACTORS = ("roles", "profiles")
#: The keys that name a class or function, and those of its arguments.
_CALLED = ("class", "type", "constructor")
_ARGUMENTS = ("options", "constructor_args")
_ELEMENTS = "impl"
_SAY_NOTHING = ("roles", "experiment", _ELEMENTS, "constructor", "type", *_ARGUMENTS)
#: The number of alternatives that an error lists.
_MOST_SHOWN = 6


class SettingError(RoleMLError, ValueError):
    """The name of a setting fits no place in the configuration, or several."""

    code = "RML-D004"


class Setting(NamedTuple):
    """A value of a configuration, or an argument that it can have."""

    #: the keys, with the names of actors instead of their positions in lists
    names: tuple[str, ...]
    path: KeyPath
    value: Any

    @property
    def shared(self) -> tuple[str, ...]:
        """The names without the actor."""
        return self.names[2:] if self.names[0] in _OF_ACTORS and len(self.names) > 2 else self.names

    @property
    def plain(self) -> tuple[str, ...]:
        """The names without the actor, and without keys that say nothing, such as `options`."""
        *around, last = self.shared
        return (*(name for name in around if name not in _SAY_NOTHING), last)

    def called(self, text: str) -> bool:
        """Tell whether a text has the last name, and perhaps some of the others, in their order."""
        return _leads(text, self.names)

    def within(self, text: str) -> bool:
        """Tell whether a text is such a name of this value, or of one around it. The empty text is."""
        return not text or any(_leads(text, self.names[: i + 1]) for i in range(len(self.names)))


def settings(config: Any, names: tuple[str, ...] = (), path: KeyPath = ()) -> Iterator[Setting]:
    """Yield all values within a configuration, each after those around it."""
    if names:
        yield Setting(names, path, config)
    if isinstance(config, Mapping):
        for key, value in config.items():
            yield from settings(value, (*names, str(key)), (*path, key))
    elif isinstance(config, list):
        for position, value in enumerate(config):
            name = value.get("name") if isinstance(value, Mapping) else None
            yield from settings(value, (*names, str(name or position)), (*path, position))


class _Configured(Protocol):
    """A configuration with its positions in files, and the folders of its classes, as in an `Experiment`."""

    @property
    def config(self) -> Mapping[str, Any]: ...
    @property
    def marks(self) -> Marks | None: ...
    @property
    def sources(self) -> list[str]: ...


def with_settings(experiment: _Configured, values: Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of an experiment with other values of some settings.

    Raises:
        SettingError: a name fits no setting, or several.
    """
    config = dict(experiment.config)
    with importing_from(experiment.sources):
        for name, value in values.items():
            for setting in _find(name, config, experiment.marks):
                config = replaced(config, setting.path, value)
    return config


def _find(name: str, config: Mapping[str, Any], marks: Marks | None) -> Sequence[Setting]:
    """Return the places of a setting. There are several if the file has it once, for several roles."""
    known = list(settings(config))
    places = _places(name, known, marks)
    if len(places) == 1:
        return places[0]
    if not places:
        raise SettingError(f"the configuration has no {name!r}{_hint(name, known, marks)}")
    shown = [repr(_shortest(each, known, marks)) for each in places[:_MOST_SHOWN]]
    if len(places) > _MOST_SHOWN:
        shown.append(f"one of {len(places) - _MOST_SHOWN} others")
    raise SettingError(f"{name!r} is ambiguous; write {' or '.join(shown)}")


def _places(name: str, known: Sequence[Setting], marks: Marks | None) -> list[list[Setting]]:
    """Return all settings that a name fits, grouped by place.

    Settings have the same place if they are at one position in a file, or in one role at several actors.
    """
    found = [each for each in known if each.called(name)]
    if "." in name:  # a complete name fits best
        found = [each for each in found if ".".join(each.names).endswith(f".{name}")] or found
    groups: list[tuple[set[Any], list[Setting]]] = []
    for setting in found or _arguments(name, known):
        keys: set[Any] = {setting.shared}
        if marks is not None:
            keys.add(_position(setting.path, marks))
        same = [group for group in groups if group[0] & keys]
        groups = [group for group in groups if not group[0] & keys]
        members = [member for group in same for member in group[1]]
        groups.append((keys.union(*(group[0] for group in same)), [*members, setting]))
    return [members for _, members in groups]


def _position(path: KeyPath, marks: Marks) -> tuple[Any, KeyPath]:
    """Return the position of a value, or of the nearest one around it, with the rest of the path."""
    length = next(length for length in range(len(path), -1, -1) if path[:length] in marks)
    return marks.value(path[:length]), path[length:]


def _arguments(name: str, known: Sequence[Setting], *, any_name: bool = False) -> Sequence[Setting]:
    """Return the arguments with this name that objects accept, and that the configuration does not have.

    An object that the name leads to, as in `trainer.dataset.alpha`, is preferred to those inside of it.
    Only then may it accept any name, unless `any_name` is set.
    """
    *outer, argument = name.split(".")
    around = ".".join(outer[:-1] if outer and outer[-1] in _ARGUMENTS else outer)
    direct, inside = [], []
    for setting in known:
        if (given := _called(setting)) is None or not setting.within(around):
            continue
        try:
            parameters = inspect.signature(load_definition(given)).parameters.values()
        except (TypeError, ValueError, ImportError, AttributeError):
            continue  # the run, or `roleml check`, will report the error
        key = _ARGUMENTS[_is_element(setting.path)]
        place = Setting((*setting.names, key, argument), (*setting.path, key, argument), None)
        accepted = any(each.name == argument for each in parameters)
        passed_on = any(each.kind is each.VAR_KEYWORD for each in parameters)
        if setting.called(around) and (accepted or passed_on):
            direct.append(place)
        elif accepted or (passed_on and any_name):
            inside.append(place)
    return direct or inside


def _called(setting: Setting) -> str | None:
    """Return the name of the class or function that makes the object which a setting describes."""
    described = setting.value
    if isinstance(described, Mapping):
        described = next((described[key] for key in _CALLED if key in described), None)
    elif not _is_element(setting.path) and not _is_role(setting.path):
        return None
    return described if isinstance(described, str) else None


def _is_element(path: KeyPath) -> bool:
    return len(path) > 1 and path[-2] == _ELEMENTS


def _is_role(path: KeyPath) -> bool:
    """Tell whether a path leads to a role: `roles.<actors>.<role>`, or `profiles.0.roles.<role>`."""
    return (len(path) == 3 and path[0] == "roles") or (len(path) == 4 and path[2] == "roles")


def replaced(container: Any, path: KeyPath, value: Any) -> Any:
    """Return a copy of a configuration with another value at this path."""
    if not path:
        return value
    key, rest = path[0], path[1:]
    if isinstance(container, list):
        return [replaced(each, rest, value) if i == key else each for i, each in enumerate(container)]
    if isinstance(container, str):  # only a class or function was given, and now it gets arguments
        made_by = "class" if is_type(load_definition(container)) else "constructor"
        container = {made_by: container}
    return {**(container or {}), key: replaced((container or {}).get(key), rest, value)}


def _shortest(place: Sequence[Setting], known: Sequence[Setting], marks: Marks | None) -> str:
    """Return the shortest name that fits only this place. It begins with the role, if possible.

    If no name fits all settings of the place, the name is that of the first.
    """
    setting = place[0]
    for covered in (len(place), 1):
        for names in (setting.plain, setting.shared, setting.names):
            for size in range(len(names)):
                for chosen in itertools.combinations(names[:-1], size):
                    name = ".".join([*chosen, names[-1]])
                    places = _places(name, known, marks)
                    if len(places) == 1 and len(places[0]) == covered and setting in places[0]:
                        return name
    return ".".join(setting.names)


def _hint(name: str, known: Sequence[Setting], marks: Marks | None) -> str:
    """Return the end of an error message about an unknown setting, with a name that exists."""
    around, dot, last = name.rpartition(".")
    if inside := {each.names[-1] for each in known if each.within(around)}:
        near = nearest(last, sorted(inside))
        near = near and f"{around}{dot}{near}"
    else:
        near = nearest(around, sorted({part for each in known for part in each.shared}))
        near = near and f"{near}.{last}"
    if near and _places(near, known, marks):
        return f"; did you mean {near!r}?"
    if others := _arguments(name, known, any_name=True):
        objects = sorted({".".join((*each.plain[:-1], last)) for each in others})[:_MOST_SHOWN]
        return f"; if it is an argument of an object, write {' or '.join(map(repr, objects))}"
    numbers = (
        each for each in known if isinstance(each.value, int | float) and set(each.path) & {*_ARGUMENTS}
    )
    example = next(numbers, None)
    return "" if example is None else f"; a setting has a name such as {_shortest([example], known, marks)!r}"


def _leads(text: str, names: Sequence[str]) -> bool:
    if text == names[-1]:
        return True
    return any(
        text.startswith(f"{name}.") and _leads(text[len(name) + 1 :], names[i + 1 :])
        for i, name in enumerate(names[:-1])
    )
