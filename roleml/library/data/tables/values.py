"""Numbers and dates as people and spreadsheets write them."""

from __future__ import annotations

import math
import re
import unicodedata
from collections.abc import Sequence
from datetime import date
from functools import lru_cache
from itertools import chain
from typing import NamedTuple

import numpy as np

from roleml.library.data.common.reader_tools import Array

#: missing values in any column, in lower case
MISSING = frozenset(
    {"", *"n/a n.a. <na> nan nat null ? \\n #n/a #na #nv #div/0! #value! #ref! #name? #num! #null!".split()}
)
#: missing values among numbers and dates; in other columns, `NA` and `none` may be categories
UNKNOWN = MISSING | {"na", "none", "-", "--", "–", "—", ".", "..", "inf", "-inf", "infinity", "-infinity"}

_NUMBER = re.compile(
    r"([-+]?)((?:[A-Z]{0,2}[$€£¥₹₩₽]|USD|EUR|GBP|CHF) ?)?([-+]?)"
    r"([.,]?\d(?:[\d.,'’ ]*\d)?\.?)([eE][-+]?\d+)?(-?)"
    r"( ?[%$€£¥₹₩₽]| ?°[CF]?| [^\W\d_]{1,6}[23]?(?:/\w{1,3})?|[kmc][gml])?"
)
_DIGITS = {
    sign: re.compile(rf"(\d*|[1-9]\d{{0,2}}(?:[{other}'’ ]\d{{2,3}})*[{other}'’ ]\d{{3}})(?:[{sign}](\d*))?")
    for sign, other in (".,", ",.")
}
DATE_ORDERS = ("day-first", "month-first")
#: The groups are the day, the hour with the minute, the second, `am` or `pm`, and the offset from UTC.
_DATE = re.compile(
    r"((?:\d{1,4}|[a-z]{3,9})[-/. ] ?(?:\d{1,2}|[a-z]{3,9})[-/., ] ?\d{1,4})"
    r"(?:(?:t|,? )(\d\d?:\d\d)(?::(\d\d(?:\.\d+)?))? ?([ap]m)? ?(?:z|utc|([-+]\d\d:?(?:\d\d)?))?)?"
)
#: a line with a date, unless it may also be a number with a unit, as `12 mar/24` is
_DATE_LINE = re.compile(rf"^(?!\d++[-.]? [a-z]+/){_DATE.pattern}$", re.MULTILINE)
_DAY_FIELD = re.compile(r"\d+|[a-z]+")
_MONTHS = "january february march april may june july august september october november december".split()
_MONTH_NUMBERS = {name[:end]: number for number, name in enumerate(_MONTHS, 1) for end in range(3, 10)}
_EPOCH = date(1970, 1, 1).toordinal()
#: a month of a year, such as 2021-03, 03/2021 or March 2021
_MONTH = re.compile(r"((?:1[89]|2[01])\d\d)[-/](\d\d)|(\d\d?/|[a-z]{3,9}[- ])((?:1[89]|2[01])\d\d)")
_ISO_DATE = re.compile(r"[1-9]\d{3}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?Z?)?", re.ASCII)
#: a quick test that most words fail, and all numbers and dates pass
may_be_value = re.compile(
    rf"(?:{_NUMBER.pattern})$|(?i:{_DATE.pattern}|{_MONTH.pattern})$|\(|.*[^\0-\x7f]", re.DOTALL
).match


class TypedNumber(str):
    """A cell that is a number by its type, as in Excel or JSON. No decimal sign changes its value."""

    __slots__ = ()


class Percent(TypedNumber):
    """A typed number that a spreadsheet shows as a percentage: 0.82 for 82%."""

    __slots__ = ()


class Dates(NamedTuple):
    """The values of many cells with dates."""

    #: a row of days since 1970 for each of the `DATE_ORDERS`, with NaN where a date does not exist in it
    by_order: Array
    #: each cell's `utc_offset_minutes`
    offsets: list[int]


def parse_number(cell: str) -> tuple[dict[str, float], str]:
    """Parse a cell as a number, and return its value for each possible decimal sign, and its unit.

    `1,234 kg` gives `({".": 1234.0, ",": 1.234}, "kg")`. The dict is empty if the cell is not a number.
    """
    if isinstance(cell, TypedNumber):
        return dict.fromkeys(".,", float(cell)), ""
    text = unicodedata.normalize("NFKC", cell).replace("−", "-")
    if text.startswith("(") and text.endswith(")"):  # as accountants write it
        text = f"-{text[1:-1]}"
    match = _NUMBER.fullmatch(text)
    if not match:
        return {}, ""
    first, currency, second, digits, exponent, last, unit = match.groups("")
    unit = (currency + unit).strip()
    sign = "-" * ("-" in first + second + last)
    values = {}
    for decimal, pattern in _DIGITS.items():
        digit_match = pattern.fullmatch(digits)
        if digit_match:
            whole = "".join(filter(str.isdecimal, digit_match[1]))
            values[decimal] = float(f"{sign}{whole}.{digit_match[2] or 0}{exponent}")
            if unit == "%":
                values[decimal] /= 100
    return values, unit


def parse_date(cell: str) -> dict[str, float]:
    """Parse a cell as a date, and return its days since 1970 for each valid order: "day-first",
    "month-first".

    The dict is empty if the cell is not a date.

    A month stands for its first day.
    """
    month = _MONTH.fullmatch(cell.lower())
    if month:
        first = _days_since_1970(month[1] or month[4], month[2] or month[3][:-1], "1")
        return {} if math.isnan(first) else dict.fromkeys(DATE_ORDERS, first)
    match = _DATE.fullmatch(cell.lower())
    if not match:
        return {}
    day, clock, second, am_or_pm, offset = match.groups()
    time = ((_clock_minutes(clock, am_or_pm) - _offset_minutes(offset)) * 60 + float(second or 0)) / 86400
    by_order = zip(DATE_ORDERS, _days_by_order(day), strict=True)
    return {order: days + time for order, days in by_order if not math.isnan(days)}


def parse_dates(cells: Sequence[str]) -> Dates | None:
    """Return what `parse_date` gives for each cell, much faster. Return None unless all are full dates.

    The times of a log all differ, but they have few different days and minutes, whose values are cached.
    """
    if not cells or not _DATE.fullmatch(cells[0].lower()):
        return None
    if (iso := _parse_iso_dates(cells)) is not None:
        return Dates(np.array([iso, iso]), [0] * len(cells))
    text = "\n".join(cells).lower()
    # the groups of all lines in one list, each line's after the text before it; `findall` is slower
    parts = _DATE_LINE.split(text)
    days, clocks, seconds, am_or_pm, zones = (parts[group::6] for group in range(1, 6))
    if not len(cells) == len(days) == text.count("\n") + 1:
        return None
    by_order = np.fromiter(chain.from_iterable(map(_days_by_order, days)), float).reshape(-1, 2).T
    if np.isnan(by_order).all(axis=0).any():
        return None
    offsets = list(map(_offset_minutes, zones))
    minutes = np.fromiter(map(_clock_minutes, clocks, am_or_pm, strict=True), float) - offsets
    times = (minutes * 60 + [float(second or 0) for second in seconds]) / 86400
    return Dates(by_order + times, offsets)


def _parse_iso_dates(cells: Sequence[str]) -> Array | None:
    """Let NumPy parse ISO 8601 dates in UTC, which is faster still. Return None for any other cell."""
    if not all(map(_ISO_DATE.fullmatch, cells)):
        return None
    try:
        minutes = np.array([cell[:16] for cell in cells], "datetime64[m]").astype(np.int64)
    except ValueError:
        return None
    seconds = np.array([float(cell[17:].removesuffix("Z") or 0) for cell in cells])
    return np.asarray(minutes // 1440 + (minutes % 1440 * 60 + seconds) / 86400)


def utc_offset_minutes(cell: str) -> int:
    """Return the offset that `parse_date` removes from a time, such as -480 for `-08:00`, or 0."""
    match = _DATE.fullmatch(cell.lower())
    return _offset_minutes(match[5]) if match else 0


def is_number_or_date(cell: str) -> bool:
    """Return True if a cell is a number or a full date.

    A month such as `2021-03` does not count, since it may be the name of a column.
    """
    return bool(parse_number(cell)[0] or (parse_date(cell) and not _MONTH.fullmatch(cell.lower())))


@lru_cache(1 << 15)
def _days_by_order(day: str) -> tuple[float, float]:
    """Return the days since 1970 of a lower-case date without a time, or NaN, in both `DATE_ORDERS`."""
    a, b, c = _DAY_FIELD.findall(day)
    if a.isdecimal() and len(a) == 4:
        days = _days_since_1970(a, b, c)
    elif a.isalpha():
        days = _days_since_1970(c, a, b)
    elif b.isalpha() or day[len(a)] == ".":
        days = _days_since_1970(c, b, a)
    else:
        return _days_since_1970(c, b, a), _days_since_1970(c, a, b)
    return days, days


@lru_cache(1 << 12)
def _clock_minutes(clock: str | None, am_or_pm: str | None) -> int:
    """Return the minutes since midnight of a time such as `8:30`, or 0 without one."""
    hours, minutes = map(int, (clock or "0:00").split(":"))
    if am_or_pm:
        hours = hours % 12 + 12 * (am_or_pm == "pm")
    return hours * 60 + minutes


@lru_cache
def _offset_minutes(offset: str | None) -> int:
    """Return the minutes of an offset such as `-08:00`, `+0530` or `+01`, or 0 without one."""
    if offset is None:
        return 0
    minutes = int(offset[1:3]) * 60 + int(offset[3:].removeprefix(":") or 0)
    return -minutes if offset.startswith("-") else minutes


def _days_since_1970(year: str, month: str, day: str) -> float:
    """Return the days since 1970, or NaN for an invalid date.

    `month` is a number or a lower-case English name, and `year` has two or four digits.
    """
    if len(year) not in (2, 4):
        return math.nan
    # as in Excel
    if len(year) == 4:
        century = 0
    elif int(year) < 30:
        century = 2000
    else:
        century = 1900
    try:
        month_number = _MONTH_NUMBERS.get(month) or int(month)
        return float(date(century + int(year), month_number, int(day)).toordinal() - _EPOCH)
    except ValueError:
        return math.nan
