"""Safe display of untrusted text in a terminal or a log."""

from __future__ import annotations

import csv
import json
import math
import os
import re
import sys
import zlib
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from numbers import Number, Real
from typing import IO, Any
from unicodedata import category

#: The most characters of a name for programs, of a name for people, and of a text such as an error.
LONGEST_NAME, LONGEST_TITLE, LONGEST_TEXT = 500, 100, 10_000
#: Each string in a role's result fits.
_LONGEST_JSON_STRING = 64 << 10
_WIDEST_COLUMN = 200
#: The list of a larger array might not fit into the memory.
_MOST_ARRAY_ITEMS = 1 << 20
#: The word "password" stays, since messages have it in their examples.
_LOGIN = re.compile(r"(://[^\s:/]*):(?!password@)\S*@", re.IGNORECASE)
#: the login in the quoted URL of a proxy, which is an option of a broker's URL
_PROXY_LOGIN = re.compile(r"(?<=[?&]proxy=)[^\s&]*%40")
_NUMBER = re.compile(r"-(\d+\.?\d*|\.\d+)(e[+-]?\d+)?")
#: In many countries, a spreadsheet begins a new cell at each semicolon.
_SEMICOLON_BEFORE_FORMULA = re.compile(r';(?=[\s"]*[=+@-])')


class _JoinedNumbers(str):
    """A cell that `join_values` has made of numbers, so it has no user's text that could be a formula."""

    __slots__ = ()


#: `Number` includes the first two, but is slower to check.
_UNGUARDED = (float, int, type(None), _JoinedNumbers, Number)


def printable(text: str, *, indent: str | None = None) -> str:
    r"""Return the text with each control character escaped, such as ``\x1b`` or ``\n``.

    Unescaped text from another actor could move the cursor, hide text beside it, or imitate a line of another
    source. With ``indent``, line breaks are kept, and all lines but the first are indented with it.
    """
    if text.isprintable():
        return text
    if indent is not None:
        return f"\n{indent}".join(printable(line.expandtabs()) for line in text.split("\n"))
    return "".join(map(_shown, text))


def encodable(text: str, stream: IO[str]) -> str:
    r"""Return the text with an escape, such as ``\u03b3``, for each character that a stream cannot encode.

    On Windows, output that goes to a file or a pipe has a code page with only 256 characters.
    """
    encoding = getattr(stream, "encoding", None)
    if text.isascii() or not isinstance(encoding, str):
        return text
    return text.encode(encoding, "backslashreplace").decode(encoding)


def without_surrogates(text: str) -> str:
    r"""Return a text that UTF-8 can encode. A file name in another encoding gets escapes, as ``\udce9``."""
    return text.encode(errors="backslashreplace").decode()


def shortened(text: str, most: int = LONGEST_TEXT) -> str:
    """Return at most `most` characters. A checksum replaces the middle, so different texts still differ."""
    if len(text) <= most:
        return text
    gap = f"[...{zlib.crc32(text.encode(errors='surrogatepass')):08x}...]"
    half = (most - len(gap)) // 2
    return text[:half] + gap + text[-half:]


def column_width(cells: Iterable[str]) -> int:
    """Return the width of a table's column. A very long cell sticks out, instead of widening all rows."""
    return max((len(cell) for cell in cells if len(cell) <= _WIDEST_COLUMN), default=0)


def strict_json(value: object, *, indent: int | None = None, whole: bool = False) -> str:
    """Return JSON that any parser reads. All commands print theirs with this function.

    NaN becomes null, and infinity the largest float, which still exceeds any limit. Unless the value must
    stay `whole`, huge texts are shortened, and lone surrogates are escaped. A path keeps its surrogates, so
    that it still opens.
    """

    def convert_scalar(item: object, is_key: bool) -> object:
        if isinstance(item, float) and not math.isfinite(item) and not is_key:
            return None if math.isnan(item) else math.copysign(sys.float_info.max, item)
        plain = _number_or_text(item, is_key)
        if whole or isinstance(item, os.PathLike) or not isinstance(plain, str):
            return plain
        return shortened(without_surrogates(plain), LONGEST_NAME if is_key else _LONGEST_JSON_STRING)

    return json.dumps(with_json_types(value, convert_scalar), indent=indent)


def _number_or_text(item: object, is_key: bool) -> object:
    return item if item is None or isinstance(item, int | float | str) else str(item)


def with_json_types(
    value: object,
    convert_scalar: Callable[[object, bool], object] = _number_or_text,
    *,
    most_array_items: int = _MOST_ARRAY_ITEMS,
) -> Any:
    """Return a value as dicts, lists, numbers, booleans and strings, including those of NumPy and torch.

    Args:
        convert_scalar: gets each other value, and True if it is a key. By default, it becomes a string.
        most_array_items: a larger array counts as such another value.
    """

    def convert(item: object) -> object:
        item = _as_python_value(item, most_array_items)
        if isinstance(item, Mapping):
            return {
                convert_scalar(_as_python_value(key, 0), True): convert(each) for key, each in item.items()
            }
        if isinstance(item, list | tuple):
            return [convert(each) for each in item]
        return convert_scalar(item, False)

    return convert(value)


def _as_python_value(item: Any, most_array_items: int) -> object:
    """Return any kind of number as Python's, and a small array as a list. Other values stay as they are."""
    if item is None or isinstance(item, int | float | str):
        return item
    shape = getattr(item, "shape", None)
    if isinstance(shape, tuple) and hasattr(item, "tolist"):
        is_time = getattr(getattr(item, "dtype", None), "kind", "") in ("m", "M")  # `tolist` drops the unit
        if is_time or (shape and math.prod(shape) > most_array_items):
            return item
        try:
            item = item.tolist()
        except RuntimeError, TypeError:  # a sparse tensor, or one without data
            return item
    if not isinstance(item, int) and isinstance(item, Real | Decimal):
        with suppress(OverflowError, ValueError):  # a huge fraction, or a signalling NaN
            return float(item)
    return item


def as_cell(text: str) -> str:
    """Return the text for a CSV file. It gets an apostrophe if a spreadsheet would run it as a formula."""
    text = printable(text)
    is_formula = text.lstrip().startswith(("=", "+", "-", "@")) and not _NUMBER.fullmatch(text)
    return _SEMICOLON_BEFORE_FORMULA.sub(";'", f"'{text}" if is_formula else text)


def join_values(values: Sequence[object]) -> str:
    """Return one cell such as `-8.1|-7.2`. `write_rows` guards it, unless all values are numbers by type."""
    text = "|".join(map(str, values))
    return _JoinedNumbers(text) if all(isinstance(each, Number) for each in values) else text


def write_rows(file: IO[str], rows: Iterable[Iterable[object]]) -> None:
    """Write rows as CSV. Numbers and None stay as they are, and all else is a text that `as_cell` guards."""
    csv.writer(file, lineterminator="\n").writerows(
        [each if isinstance(each, _UNGUARDED) else as_cell(str(each)) for each in row] for row in rows
    )


def without_passwords(text: str) -> str:
    """Return the text with dots for the password of each URL. Errors may repeat a misplaced URL."""
    return _PROXY_LOGIN.sub("...%40", _LOGIN.sub(r"\1:...@", text))


def _shown(character: str) -> str:
    if character.isprintable() or category(character) == "Zs":
        return character
    return character.encode("unicode_escape").decode("ascii")
