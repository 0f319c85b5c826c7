"""The positive one of two classes. It is listed last, and scores such as the recall describe it."""

from __future__ import annotations

import re
from collections.abc import Sequence

#: The smaller class is rare below this share. Closer to a half, chance would decide on the order.
RARE_SHARE = 0.45
#: negative and positive labels that keep their meaning, whichever is rare
_MEANINGS = (
    *(("no", "yes"), ("n", "y"), ("false", "true"), ("f", "t"), ("off", "on")),
    *(("negative", "positive"), ("neg", "pos"), ("absent", "present")),
)
#: the beginning of a label such as "no churn" or "non-smoker"
_NEGATION = "(no|not|non)[-_ ]?"
_NUMBER = re.compile(r"[-+]?\d+(\.\d+)?")


def with_positive_last(classes: Sequence[str], counts: Sequence[float]) -> list[str]:
    """Return two classes with the positive one last. Any other number of classes keeps its order.

    Numbers and labels such as no and yes keep their meaning. Otherwise, a rare class is positive. `counts`
    has each class's number of samples at all clients together, or zeros if these are unknown.
    """
    if len(classes) != 2:
        return list(classes)
    first, second = classes
    if _is_positive(first, second):
        return [second, first]
    is_first_rare = 0 < counts[0] < RARE_SHARE * sum(counts)
    return [second, first] if is_first_rare and not _is_positive(second, first) else [first, second]


def positive_class_note(classes: Sequence[str]) -> str:
    """Return a note that names the positive one of two classes, or "" if their labels tell it anyway."""
    if len(classes) != 2 or _is_positive(classes[1], classes[0]):
        return ""
    return f"{classes[1]!r} is the positive class. To change this, list {classes[0]!r} last in 'classes'"


def _is_positive(label: str, other: str) -> bool:
    """Return True if the names alone make `label` the positive class, as 1 beside 0, or yes beside no."""
    if _NUMBER.fullmatch(label) and _NUMBER.fullmatch(other):
        return float(label) > float(other)
    label, other = label.casefold(), other.casefold()
    return (other, label) in _MEANINGS or bool(re.fullmatch(_NEGATION + re.escape(label), other))
