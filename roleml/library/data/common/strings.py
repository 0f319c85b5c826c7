"""Normalisation of the names of columns, classes and clients, and lists of names for messages."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from typing import Any

import numpy as np

_PLAIN_PUNCTUATION = str.maketrans("‘’“”–—", "''\"\"--")


def name_of(value: Any) -> str:
    """Convert a class, category or client to its canonical string: 1, 1.0 and "1" all give "1"."""
    if isinstance(value, bool | np.bool_):
        return str(value).lower()
    if isinstance(value, float | np.floating) and float(value).is_integer():
        return str(int(value))
    if isinstance(value, bytes):
        value = value.decode()
    return unicodedata.normalize("NFC", str(value))


def normalise_whitespace(cell: str) -> str:
    """Strip a string, collapse its runs of whitespace to one space, and normalise it to Unicode NFC."""
    return " ".join(unicodedata.normalize("NFC", cell).split())


def normalise_typography(text: str) -> str:
    """Replace curly quotes, long dashes and full-width letters by their plain keyboard equivalents."""
    return unicodedata.normalize("NFKC", text).translate(_PLAIN_PUNCTUATION)


def is_code(word: str) -> bool:
    """Tell whether a class or category is so short that its case has a meaning, as with `a` and `A`."""
    return len(word) < 3 and word.lower() != "no"


def key_of(name: object) -> str:
    """Normalise a column name for comparison: `Sale Price` and `sale_price` both give `sale price`."""
    text = str(name)
    if text.isascii() and text.isalnum():  # a shortcut, since a table may have 100,000 such names
        return text.lower()
    return re.sub(
        r"(?<=\w)[ _-]+(?=\w)", " ", normalise_whitespace(normalise_typography(str(name))).casefold()
    )


def without(names: Iterable[str], others: Iterable[str]) -> list[str]:
    """Return the names that are not among the others. A table may have 100,000 of each."""
    known = set(others)
    return [name for name in names if name not in known]


def some(names: Iterable[object], most: int = 8) -> str:
    """Join up to `most` names for a message, and count the rest, as in "a, b and 3 more"."""
    texts = [str(name) for name in names]
    text = ", ".join(texts[:most])
    if len(texts) > most:
        text += f" and {len(texts) - most:,} more"
    return text
