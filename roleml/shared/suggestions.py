"""The "did you mean" part of an error message."""

from __future__ import annotations

from collections.abc import Iterable
from difflib import get_close_matches

#: the names under which people look for an option that selects rows
_ROW_FILTERS = "where filter filters filter_rows row_filter query subset condition".split()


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


def row_filter_advice(name: str) -> str:
    """Return the end of the error for an unknown option of the data that would select rows, or ''."""
    if _plain(name) not in _ROW_FILTERS:
        return ""
    return (
        "; RoleML cannot filter rows. Select them first, as in table[table.age >= 80], and pass that table "
        "or a file of it. On real sites, each owner prepares such a file"
    )


def _plain(name: str) -> str:
    return name.lower().replace("-", "_")
