"""The "did you mean" part of an error message."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches


def nearest(name: str, candidates: Iterable[str], *, likeness: float = 0.6) -> str | None:
    """Return the candidate that `name` was probably meant to be, or None if there is none.

    Letter case and the choice between `_` and `-` do not count as differences. Among many
    unrelated candidates, only a higher `likeness`, up to 1, prevents a match by chance.
    """
    plain: dict[str, str] = {}
    for candidate in candidates:
        plain.setdefault(_plain(candidate), candidate)
    words = _plain(name).split("_")
    initials = "".join(word[:1] for word in words)  # lr for learning_rate
    if len(initials) > 1 and initials in plain and _plain(name) not in plain:
        return plain[initials]
    found = get_close_matches(_plain(name), plain, n=1, cutoff=likeness)
    return plain[found[0]] if found else None


def did_you_mean(name: str, candidates: Iterable[str], *, list_all_up_to: int = 8) -> str:
    """Return the end of an error message: `; did you mean 'x'?`, the choices if they are few, or ''."""
    names = sorted(set(candidates))
    near = nearest(name, names)
    if near is not None:
        return f"; did you mean {near!r}?"
    if 0 < len(names) <= list_all_up_to:
        return f"; available: {', '.join(map(repr, names))}"
    return ""


def _plain(name: str) -> str:
    return name.lower().replace("-", "_")
