"""Patterns of actor names, and values that differ from actor to actor."""

from __future__ import annotations

import itertools
import operator
import random
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from itertools import repeat
from typing import Any

from roleml.shared.collections.nested import deep_copy_of_plain
from roleml.shared.limits import LIMITS, check_limit

#: Returns the value of a template for the next actor on each call.
Producer = Callable[[], Any]

_TEMPLATE = re.compile(r"\$([race])\[(.*)]|([$@~^])\[(.*)]", re.DOTALL)
#: a sign that stands for itself
_ESCAPE = re.compile(r"\$t\[([$@~^])]")
#: a template for one number within a longer string, such as a path, or an escaped sign
_INSIDE = re.compile(rf"\$[ce]\[\d[\d, -]*]|{_ESCAPE.pattern}")
#: alternative prefixes: ``$[..]`` for ``$c[..]`` and so on
_ALIASES = {"$": "c", "@": "a", "~": "e", "^": "r"}
_RANGE = re.compile(r"(\d+)(?:-(\d+))?")


def one_by_one(profiles: Iterable[Mapping[str, Any]] | None) -> list[dict[str, Any]]:
    """Return one profile for each actor: `{name: client, count: 2}` becomes `client1` and `client2`."""
    found = []
    for profile in profiles or ():
        rest = {key: value for key, value in profile.items() if key != "count"}
        count = profile.get("count")
        if isinstance(count, int) and count <= LIMITS["clients"].most:  # else its check reports it
            found += [{**rest, "name": f"{profile['name']}{i + 1}"} for i in range(count)]
        else:
            found.append(rest)
    return found


def addresses_in(profiles: Iterable[Mapping[str, Any]] | None) -> Iterator[tuple[str, Any]]:
    """Yield the name and the address of each actor of `one_by_one`, without a profile for each."""
    return itertools.chain.from_iterable(
        zip(_names_in(profile), repeat(profile.get("address"))) for profile in profiles or ()
    )


def _names_in(profile: Mapping[str, Any]) -> list[str]:
    """Return the name of a profile's actor, or the numbered names if it has a `count`."""
    name = profile["name"]
    count = profile.get("count")
    if isinstance(count, int) and count <= LIMITS["clients"].most:
        return [f"{name}{number}" for number in range(1, count + 1)]
    return [name]


def repeated(names: Iterable[str]) -> Iterator[tuple[int, str]]:
    """Yield the position and the name of each actor whose name another one before it has."""
    known = set[str]()
    for position, name in enumerate(names):
        if name in known:
            yield position, name
        known.add(name)


def match_actors(actors: Iterable[str], pattern: str) -> list[str]:
    """Return the actors whose whole name matches a regular expression, in order. An empty one matches all.

    Raises:
        TypeError: ``actors`` is a single string.
        ValueError: the pattern is not a valid regular expression.
    """
    if isinstance(actors, str):
        raise TypeError(f"expected a collection of actor names, not the string {actors!r}")
    if not pattern:
        return list(actors)
    if re.escape(pattern) == pattern:  # a plain name
        return [pattern] * operator.countOf(actors, pattern)
    try:
        compiled = re.compile(pattern)
    except re.error as e:
        raise ValueError(f"{pattern!r} is not a valid regular expression: {e}") from e
    return list(filter(compiled.fullmatch, actors))


def detect_templates(
    item: Any, save: dict[tuple[Any, ...], Producer] | None = None, path: tuple[Any, ...] = ()
) -> dict[tuple[Any, ...], Producer]:
    """Return a producer of values for each template within ``item``, by its path; also added to ``save``.

    A path consists of keys and positions, such as ``('c', 2)``. Templates in keys are ignored.

    Raises:
        ValueError: a template is malformed.
    """
    found = {} if save is None else save
    if isinstance(item, Mapping):
        for key, value in item.items():
            detect_templates(value, found, (*path, key))
    elif isinstance(item, Sequence) and not isinstance(item, str | bytes):
        for position, value in enumerate(item):
            detect_templates(value, found, (*path, position))
    elif isinstance(item, str) and _INSIDE.search(item) and not _INSIDE.fullmatch(item):
        found[path] = _string_producer(item)
    elif _is_template(item):
        found[path] = _build_template_value_producer(item)
    return found


def apply_templates(item: Any, producers: Mapping[tuple[Any, ...], Producer]) -> Any:
    """Return a copy of ``item`` in which each template is replaced by its next value."""
    result = deep_copy_of_plain(item)
    for path, produce in producers.items():
        if not path:
            result = produce()
            continue
        place = result
        for part in path[:-1]:
            place = place[part]
        place[path[-1]] = produce()
    return result


class Template(str):
    """A string that `escaped` leaves a template."""

    __slots__ = ()


def escaped(item: Any) -> Any:
    """Return a value whose strings expand to themselves, although they may look like templates."""

    def escape(text: str) -> str:
        if isinstance(text, Template):
            return str(text)
        return (
            re.sub(r"\$|^[@~^]", r"$t[\g<0>]", text) if _INSIDE.search(text) or _is_template(text) else text
        )

    return _with_strings(item, escape)


def unescaped(item: Any) -> Any:
    """Return the value that `escaped` has got. Templates stay as they are."""
    return _with_strings(item, lambda text: _ESCAPE.sub(r"\1", text) if _ESCAPE.search(text) else text)


def varies(item: Any) -> bool:
    """Tell whether a value has templates, which give each actor another one."""
    return bool(detect_templates(_with_strings(item, lambda text: _ESCAPE.sub("_", text))))


def is_random(item: Any) -> bool:
    """Tell whether a value has templates that give other values at each expansion."""
    if isinstance(item, Mapping | list | tuple):
        return any(map(is_random, item.values() if isinstance(item, Mapping) else item))
    return _is_template(item) and item.startswith(("$r[", "^["))


def _with_strings(item: Any, change: Callable[[str], str]) -> Any:
    if type(item) is dict:
        return {key: _with_strings(value, change) for key, value in item.items()}
    if type(item) in (list, tuple):
        return type(item)(_with_strings(value, change) for value in item)
    return change(item) if isinstance(item, str) else item


def _string_producer(text: str) -> Producer:
    """Return a function that produces ``sites/1``, ``sites/2`` and so on for ``sites/$c[1-2]``."""
    templates = (match for match in _INSIDE.finditer(text) if not match[1])
    numbers = {match.start(): _build_template_value_producer(match[0]) for match in templates}
    return lambda: _INSIDE.sub(lambda match: match[1] or str(numbers[match.start()]()), text)


def _is_template(value: Any) -> bool:
    return isinstance(value, str) and _TEMPLATE.fullmatch(value) is not None


def _build_template_value_producer(text: str) -> Producer:
    """Return a function that produces the values of one template.

    ========================  ==================================================================
    ``$c[1-3,7]``             1, 2, 3, 7 in turn, then from the start again
    ``$a[4-20,99]``           the list of all these values, the same for every actor
    ``$e[1-10, 4-5, 8]``      the values of the first range in turn, without the others
    ``$r[4, 11]``             a random integer from 4 to 11, both included
    ``$r[4, 22, 2]``          a random integer of 4, 6, ... 22
    ``$r[4, 99, 1, 10]``      a list of 10 different ones; a negative count: one integer
    ========================  ==================================================================

    Random values come from the module ``random``.

    Raises:
        ValueError: the template is malformed.
    """
    match = _TEMPLATE.fullmatch(text)
    if match is None:
        raise ValueError(f"invalid template {text!r}: expected such as '$c[1-10]'")
    kind, content = (match[1], match[2]) if match[1] else (_ALIASES[match[3]], match[4])
    parts = [part.strip() for part in content.split(",")]
    try:
        if kind == "r":
            return _random(*map(_number, parts))
        ranges = [_range(part) for part in parts]
        _check_count(sum(each.stop - each.start for each in ranges))  # `len` fails for huge ones
    except ValueError as e:
        raise ValueError(f"invalid template {text!r}: {e}") from None
    if kind == "e":
        excluded = set().union(*ranges[1:])
        values = [value for value in ranges[0] if value not in excluded]
        if not values:
            raise ValueError(f"invalid template {text!r}: the first range is empty")
        return itertools.cycle(values).__next__
    union = ranges[0] if len(ranges) == 1 else sorted(set().union(*ranges))
    return (lambda: list(union)) if kind == "a" else itertools.chain.from_iterable(repeat(union)).__next__


def _range(text: str) -> range:
    match = _RANGE.fullmatch(text)
    if match is None:
        raise ValueError(f"expected a number, or a range such as 1-10, not {text!r}")
    low = int(match[1])
    high = low if match[2] is None else int(match[2])
    if high < low:
        raise ValueError(f"the range {text} ends before it begins")
    return range(low, high + 1)


def _check_count(count: int) -> None:
    check_limit("clients", count, f"it has {count:,} values", "write fewer")


def _number(text: str) -> int:
    try:
        return int(text)
    except ValueError:
        raise ValueError(f"expected an integer, not {text!r}") from None


def _random(*numbers: int) -> Producer:
    if not 2 <= len(numbers) <= 4:
        raise ValueError("expected from, to, and perhaps step and count")
    low, high, step, count = (*numbers, 1, -1)[:4] if len(numbers) < 3 else (*numbers, -1)[:4]
    if step == 0:
        raise ValueError("the step must not be 0")
    choices = range(low, high + 1, step) if step > 0 else range(low, high - 1, step)
    if not choices:
        raise ValueError(f"the range from {low} to {high} is empty")
    if count == 0:
        raise ValueError("the count must not be 0")
    if count < 0:
        return lambda: random.choice(choices)
    _check_count(count)
    if count > len(choices):
        raise ValueError(f"cannot choose {count} different values of only {len(choices)}")
    return lambda: random.sample(choices, count)
