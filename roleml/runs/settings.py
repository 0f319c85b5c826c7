"""Settings of an experiment by short names: `trainer.lr` is the `lr` of the trainer's model.

A name consists of keys from the path to a value. Only those that identify the value are necessary. The
configuration may lack the value, if it is an argument that a class accepts.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from roleml.shared.errors import RoleMLError
from roleml.shared.importing import importing_from, load_definition
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import nearest, row_filter_advice
from roleml.shared.types import is_type

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks


#: The sections with a mapping or list of actors. A role's settings are the same for all of its actors.
_ACTOR_SECTIONS = ("roles", "profiles")
#: The keys that name a class or function, and those of its arguments.
_CALLABLE_KEYS = ("class", "type", "constructor")
_ARGUMENT_KEYS = ("options", "constructor_args")
_ELEMENTS = "impl"
_STRUCTURAL_KEYS = ("roles", "experiment", _ELEMENTS, "constructor", "type", *_ARGUMENT_KEYS)
#: The number of alternatives that an error lists.
_MOST_SHOWN = 6


class SettingError(RoleMLError, ValueError):
    """The name of a setting fits no place in the configuration, or several."""

    code = "RML-D004"


class Setting(NamedTuple):
    """A value in a nested configuration, with the keys that lead to it. It may be an unset argument."""

    #: the keys, with the names of actors instead of their positions in lists
    names: tuple[str, ...]
    path: KeyPath
    value: Any

    @property
    def shared(self) -> tuple[str, ...]:
        """The key path without the actor: `trainer.options.lr` for `roles.client1.trainer.options.lr`."""
        if self.names[0] in _ACTOR_SECTIONS and len(self.names) > 2:
            return self.names[2:]
        return self.names

    @property
    def plain(self) -> tuple[str, ...]:
        """The key path for display, without the actor and structural keys like `options`: `(trainer, lr)`."""
        *parents, last = self.shared
        return (*(name for name in parents if name not in _STRUCTURAL_KEYS), last)

    def called(self, text: str) -> bool:
        """Return True if a dotted name such as `trainer.lr` abbreviates this setting's key path.

        The name must end with the last key. It may skip any of the others, but must keep their order.
        """
        return _abbreviates(text, self.names)

    def within(self, text: str) -> bool:
        """Return True if a dotted name abbreviates the key path of this setting or of one of its parents.

        The empty name matches every setting.
        """
        return not text or any(_abbreviates(text, self.names[: i + 1]) for i in range(len(self.names)))


def settings(config: Any, names: tuple[str, ...] = (), path: KeyPath = ()) -> Iterator[Setting]:
    """Walk a nested configuration, and yield each value with its key path, parents first.

    `names` and `path` are for the recursion: they are the keys that lead to `config`.
    """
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
    def config(self) -> Mapping[str, Any]:
        """The run configuration, with all actors and roles."""

    @property
    def marks(self) -> Marks | None:
        """The position of each value in the YAML files, or None if the configuration is not from a file."""

    @property
    def sources(self) -> list[str]:
        """The folders from which the user's classes are imported."""


def with_settings(
    experiment: _Configured, values: Mapping[str, Any], option_names: Collection[str] = ()
) -> dict[str, Any]:
    """Return an experiment's configuration with overrides such as `{"trainer.lr": 0.1}`, as for `--set`.

    `option_names` are the options of its shorthand configuration, which an error may suggest.

    Raises:
        SettingError: a name fits no setting, or several.
    """
    config = dict(experiment.config)
    with importing_from(experiment.sources):
        for name, value in values.items():
            for setting in _resolve_name(name, config, experiment.marks, option_names):
                config = replaced(config, setting.path, value)
    return config


def _resolve_name(
    name: str, config: Mapping[str, Any], marks: Marks | None, option_names: Collection[str]
) -> Sequence[Setting]:
    """Return the configuration values that an abbreviated name such as `trainer.lr` refers to.

    There are several if the YAML file has the value once for several roles, which the file positions in
    `marks` show. Raises SettingError if the name is unknown or ambiguous.
    """
    all_settings = list(settings(config))
    places = _matching_groups(name, all_settings, marks)
    if len(places) == 1:
        return places[0]
    if not places:
        if option_names and (advice := row_filter_advice(name.rpartition(".")[2])):
            raise SettingError(f"the configuration has no {name!r}{advice}")
        option = None if "." in name else nearest(name, option_names, likeness=0.75)
        hint = f"; did you mean {option!r}?" if option else _unknown_name_hint(name, all_settings, marks)
        raise SettingError(f"the configuration has no {name!r}{hint}")
    alternatives = [repr(_shortest_name(place, all_settings, marks)) for place in places[:_MOST_SHOWN]]
    if len(places) > _MOST_SHOWN:
        alternatives.append(f"one of {len(places) - _MOST_SHOWN} others")
    raise SettingError(f"{name!r} is ambiguous; write {' or '.join(alternatives)}")


def _matching_groups(name: str, all_settings: Sequence[Setting], marks: Marks | None) -> list[list[Setting]]:
    """Return the settings that an abbreviated name matches, in groups that count as one setting.

    Settings count as one if they are at the same position in the YAML file (see `marks`), or in the same role
    at several actors. More than one group means that the name is ambiguous.
    """
    matches = [each for each in all_settings if each.called(name)]
    if "." in name:  # a complete name fits best
        matches = [each for each in matches if ".".join(each.names).endswith(f".{name}")] or matches
    groups: list[tuple[set[Any], list[Setting]]] = []
    for setting in matches or unset_arguments(name, all_settings):
        keys: set[Any] = {setting.shared}
        if marks is not None:
            keys.add(_file_position(setting.path, marks))
        overlapping = [group for group in groups if group[0] & keys]
        groups = [group for group in groups if not group[0] & keys]
        members = [member for group in overlapping for member in group[1]]
        groups.append((keys.union(*(group[0] for group in overlapping)), [*members, setting]))
    return [members for _, members in groups]


def _file_position(path: KeyPath, marks: Marks) -> tuple[Any, KeyPath]:
    """Return the YAML file position of a key path, or of its nearest parent, with the remaining keys."""
    length = next(length for length in range(len(path), -1, -1) if path[:length] in marks)
    return marks.value(path[:length]), path[length:]


def unset_arguments(
    name: str, all_settings: Sequence[Setting], *, any_name: bool = False
) -> Sequence[Setting]:
    """Find the constructor parameters that a dotted name can refer to, if the configuration omits them.

    For `trainer.dataset.alpha`, look for a parameter `alpha` of the dataset's class, and only then in the
    objects nested in it. The dataset also matches if it takes `**kwargs`; nested objects do so only with
    `any_name`.
    """
    *outer, argument = name.split(".")
    if outer and outer[-1] in _ARGUMENT_KEYS:
        outer.pop()
    owner_name = ".".join(outer)
    direct = []
    inside = []
    for setting in all_settings:
        given = _callable_name(setting)
        if given is None or not setting.within(owner_name):
            continue
        try:
            parameters = signature_of(load_definition(given)).parameters.values()
        except TypeError, ValueError, ImportError, AttributeError:
            continue  # the run, or `roleml check`, will report the error
        key = _ARGUMENT_KEYS[_is_element(setting.path)]
        place = Setting((*setting.names, key, argument), (*setting.path, key, argument), None)
        accepted = any(parameter.name == argument for parameter in parameters)
        has_kwargs = any(parameter.kind is parameter.VAR_KEYWORD for parameter in parameters)
        if setting.called(owner_name) and (accepted or has_kwargs):
            direct.append(place)
        elif accepted or (has_kwargs and any_name):
            inside.append(place)
    return direct or inside


def _callable_name(setting: Setting) -> str | None:
    """Return the name of the class or function that a configuration entry names, or None if it names none."""
    entry = setting.value
    if isinstance(entry, Mapping):
        entry = next((entry[key] for key in _CALLABLE_KEYS if key in entry), None)
    elif not _is_element(setting.path) and not _is_role(setting.path):
        return None
    if isinstance(entry, str):
        return entry
    return None


def _is_element(path: KeyPath) -> bool:
    """Return True if a key path leads to an entry of a role's `impl`, such as its model or dataset."""
    return len(path) > 1 and path[-2] == _ELEMENTS


def _is_role(path: KeyPath) -> bool:
    """Tell whether a path leads to a role: `roles.<actors>.<role>`, or `profiles.0.roles.<role>`."""
    return (len(path) == 3 and path[0] == "roles") or (len(path) == 4 and path[2] == "roles")


def replaced(container: Any, path: KeyPath, value: Any) -> Any:
    """Return a copy of a configuration with another value at this path."""
    if not path:
        return value
    key = path[0]
    rest = path[1:]
    if isinstance(container, list):
        return [replaced(item, rest, value) if i == key else item for i, item in enumerate(container)]
    if isinstance(container, str):  # only a class or function was given, and now it gets arguments
        if is_type(load_definition(container)):
            callable_key = "class"
        else:
            callable_key = "constructor"
        container = {callable_key: container}
    return {**(container or {}), key: replaced((container or {}).get(key), rest, value)}


def _shortest_name(group: Sequence[Setting], all_settings: Sequence[Setting], marks: Marks | None) -> str:
    """Return the shortest dotted name that selects this group of settings and no other, for error hints.

    The name begins with the role, if possible. If none selects the whole group, it selects the first member.
    """
    setting = group[0]
    for covered in (len(group), 1):
        for names in (setting.plain, setting.shared, setting.names):
            for size in range(len(names)):
                for chosen in itertools.combinations(names[:-1], size):
                    name = ".".join([*chosen, names[-1]])
                    places = _matching_groups(name, all_settings, marks)
                    if len(places) == 1 and len(places[0]) == covered and setting in places[0]:
                        return name
    return ".".join(setting.names)


def _unknown_name_hint(name: str, all_settings: Sequence[Setting], marks: Marks | None) -> str:
    """Return a suffix for the error about an unknown setting, such as "; did you mean 'trainer.lr'?"."""
    around, dot, last = name.rpartition(".")
    inside = {each.names[-1] for each in all_settings if each.within(around)}
    if inside:
        near = nearest(last, sorted(inside))
        near = near and f"{around}{dot}{near}"
    else:
        near = nearest(around, sorted({part for each in all_settings for part in each.shared}))
        near = near and f"{near}.{last}"
    if near and _matching_groups(near, all_settings, marks):
        return f"; did you mean {near!r}?"
    others = unset_arguments(name, all_settings, any_name=True)
    if others:
        objects = sorted({".".join((*each.plain[:-1], last)) for each in others})[:_MOST_SHOWN]
        return f"; if it is an argument of an object, write {' or '.join(map(repr, objects))}"
    numbers = (
        each
        for each in all_settings
        if isinstance(each.value, int | float) and set(each.path) & {*_ARGUMENT_KEYS}
    )
    example = next(numbers, None)
    if example is None:
        return ""
    return f"; a setting has a name such as {_shortest_name([example], all_settings, marks)!r}"


def _abbreviates(dotted_name: str, keys: Sequence[str]) -> bool:
    """Return True if a dotted name has some keys in order, ending with the last: `a.c` for a, b, c."""
    if dotted_name == keys[-1]:
        return True
    return any(
        dotted_name.startswith(f"{key}.") and _abbreviates(dotted_name[len(key) + 1 :], keys[i + 1 :])
        for i, key in enumerate(keys[:-1])
    )
