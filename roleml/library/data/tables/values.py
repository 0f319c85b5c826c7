"""Numbers and dates as people and spreadsheets write them."""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Sequence
from datetime import date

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
_DATE = re.compile(
    r"(\d{1,4}|[a-z]{3,9})([-/. ]) ?(\d{1,2}|[a-z]{3,9})[-/., ] ?(\d{1,4})"
    r"(?:(?:t|,? )(\d\d?):(\d\d)(?::(\d\d(?:\.\d+)?))? ?([ap]m)? ?(?:z|utc|([-+])(\d\d):?(\d\d)?)?)?"
)
_MONTHS = "january february march april may june july august september october november december".split()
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
        if first is None:
            return {}
        return dict.fromkeys(("day-first", "month-first"), float(first))
    match = _DATE.fullmatch(cell.lower())
    if not match:
        return {}
    a, separator, b, c, hour, minute, second, am_or_pm, zone, zone_hours, zone_minutes = match.groups("")
    orders = [(c, b, a), (c, a, b)]
    if a.isdecimal() and len(a) == 4:
        orders = [(a, b, c)] * 2
    elif a.isalpha():
        orders = [(c, a, b)] * 2
    elif b.isalpha() or separator == ".":
        orders = [(c, b, a)] * 2
    if am_or_pm:
        hours = int(hour) % 12 + 12 * (am_or_pm == "pm")
    else:
        hours = int(hour or 0)
    offset = _offset_minutes(zone, zone_hours, zone_minutes)
    time = ((hours * 60 + int(minute or 0) - offset) * 60 + float(second or 0)) / 86400
    days = {"day-first": _days_since_1970(*orders[0]), "month-first": _days_since_1970(*orders[1])}
    return {order: day + time for order, day in days.items() if day is not None}


def utc_offset_minutes(cell: str) -> int:
    """Return the offset that `parse_date` removes from a time, such as -480 for `-08:00`, or 0."""
    match = _DATE.fullmatch(cell.lower())
    return _offset_minutes(*match.groups("")[-3:]) if match else 0


def _offset_minutes(sign: str, hours: str, minutes: str) -> int:
    offset = int(hours or 0) * 60 + int(minutes or 0)
    return -offset if sign == "-" else offset


def parse_iso_dates(cells: Sequence[str]) -> Array | None:
    """Parse ISO 8601 dates in UTC to days since 1970, all at once.

    Return None if any cell has another form.
    """
    if not all(map(_ISO_DATE.fullmatch, cells)):
        return None
    try:
        minutes = np.array([cell[:16] for cell in cells], "datetime64[m]").astype(np.int64)
    except ValueError:
        return None
    seconds = np.array([float(cell[17:].removesuffix("Z") or 0) for cell in cells])
    return np.asarray(minutes // 1440 + (minutes % 1440 * 60 + seconds) / 86400)


def is_number_or_date(cell: str) -> bool:
    """Return True if a cell is a number or a full date.

    A month such as `2021-03` does not count, since it may be the name of a column.
    """
    return bool(parse_number(cell)[0] or (parse_date(cell) and not _MONTH.fullmatch(cell.lower())))


def _days_since_1970(year: str, month: str, day: str) -> int | None:
    """Return the days since 1970, or None for an invalid date.

    `month` is a number or a lower-case English name, and `year` has two or four digits.
    """
    if len(year) not in (2, 4):
        return None
    # as in Excel
    if len(year) == 4:
        century = 0
    elif int(year) < 30:
        century = 2000
    else:
        century = 1900
    month_number = next((number for number, name in enumerate(_MONTHS, 1) if name.startswith(month)), None)
    try:
        return (date(century + int(year), month_number or int(month), int(day)) - date(1970, 1, 1)).days
    except ValueError:
        return None
