"""Filters for events that a broker can apply: it compares short values for equality, as text.

A *stamp* is one value of an event in canonical form. A *filter* is a set of stamps that an event must have.
An event that matches by Python's ``==`` always passes. Others may pass too, so the subscriber checks all
conditions again. A value without a stamp might equal anything, so an event with one passes every filter.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

Stamps = Mapping[str, str]
#: names and stamps that an event must all have; every event passes the empty filter
Filter = frozenset[tuple[str, str]]
#: an event has to pass one of them; ``None``: every event passes
Filters = frozenset[Filter] | None

#: the name of the stamp for values without one; no argument can have this name
OPAQUE = ""

#: the stamps of an event that was not examined; it passes every filter
UNSTAMPED: Stamps = {OPAQUE: "1"}

MAX_STAMP_BYTES = 256
MAX_NAME_BYTES = 100
#: An event with more stamps than this has only the one for values without a stamp.
MAX_STAMPS, MAX_STAMPS_CHARS = 32, 4096
_MAX_INT = 1 << 63


def stamp(value: Any) -> str | None:
    """Return the canonical form of a value. Equal values have the same one; ``None``: it has none."""
    kind = type(value)
    if kind is str:
        return f"s:{value}" if len(value.encode(errors="replace")) <= MAX_STAMP_BYTES else None
    if value is None:
        return "z:"
    if kind not in (bool, int, float) or value != value:
        return None
    if kind is float and not value.is_integer():
        return f"n:{value!r}"
    return f"n:{int(value)}" if abs(value) < _MAX_INT else None


def stamps_of(args: Mapping[str, Any]) -> dict[str, str]:
    """Return the stamps of an event, with ``OPAQUE`` if any of its values has none."""
    stamps: dict[str, str] = {}
    for name, value in args.items():
        text = stamp(value)
        if text is not None and _is_short(name):
            stamps[name] = text
        elif not _unequal_to_all(value):
            stamps[OPAQUE] = "1"
    if len(stamps) > MAX_STAMPS or sum(map(len, stamps.values())) > MAX_STAMPS_CHARS:
        return {OPAQUE: "1"}
    return stamps


def filter_of(equalities: Iterable[tuple[str, Any]]) -> Filter:
    """Return the filter for conditions ``name == value``, without those whose value has no stamp."""
    return frozenset(
        (name, text) for name, value in equalities if (text := stamp(value)) is not None and _is_short(name)
    )


def passes(stamps: Stamps, filters: Iterable[Filter]) -> bool:
    """Return true if an event passes at least one of the filters."""
    return OPAQUE in stamps or any(all(stamps.get(name) == text for name, text in each) for each in filters)


def _is_short(name: str) -> bool:
    return 0 < len(name.encode(errors="replace")) <= MAX_NAME_BYTES


def _unequal_to_all(value: Any) -> bool:
    return type(value) is float and value != value
