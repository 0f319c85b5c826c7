"""The first pass over a table, which finds the kind of each column and the way its values are written."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any

import numpy as np

from roleml.library.data.common.options import ReadOptions, listed
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import name_of, some
from roleml.library.data.tables.cells import (
    FEW_DISTINCT,
    Numbers,
    Words,
    find_unambiguous_decimal,
    parse_column,
    parse_floats,
)
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.valid_ranges import range_of
from roleml.library.data.tables.values import (
    DATE_ORDERS,
    UNKNOWN,
    Percent,
    TypedNumber,
    may_be_value,
    parse_date,
    parse_dates,
    parse_number,
    utc_offset_minutes,
)

#: How a column is written: its `decimal` sign, the order of its `dates`, and its `unit`, which may be empty.
#: A key is absent if the table does not tell.
Style = dict[str, str]

#: a column with more different words has texts
MAX_CATEGORIES = 1000
#: units that change the value, so 5% and 5 cannot stand in one column
_SCALING_UNITS = {"%", "k", "K", "M", "Mio", "bn", "$k", "$K", "$M", "$bn"}
_STYLES = {"number": (".", ","), "date": DATE_ORDERS}
_OPTIONS = {"number": "decimal", "date": "dates"}
#: a season such as 2019-20, among which 2010-11 is not a month
_SEASON = re.compile(r"\d{4}[-/]\d\d")


class ColumnSurvey:
    """Statistics on the cells of one column of one file, from which its type and notation are inferred."""

    def __init__(self, grid: Grid, name: str, options: ReadOptions) -> None:
        """Start empty statistics for inferring the type and notation of the column `name` of the table
        `grid`.
        """
        self.grid = grid
        self.name = name
        self._options = options
        self.missing = {name_of(marker).lower() for marker in listed(options.missing)}
        #: the cells that are missing among numbers and dates, in lower case
        self.missing_markers = UNKNOWN | self.missing if self.missing else UNKNOWN
        #: True if the option `valid` names the column, so that any cell other than a number is missing
        self.has_range = range_of(name, options.valid) is not None
        #: the number of cells of each kind: number, date, vector and word
        self.counts = Counter[str]()
        #: the first different words, and the first different cells of any kind
        self.words: set[str] = set()
        self.distinct: set[str] = set()
        #: the first different numbers and dates that stand among words
        self.values_among_words: set[str] = set()
        self.units: set[str] = set()
        #: True if a number other than 0 has no unit
        self.has_unitless = False
        self.shapes: set[tuple[int, ...]] = set()
        #: the decimal signs and orders of dates that some cell needs
        self.styles: set[str] = set()
        #: the latest time with each offset from UTC, by its minutes. `values` fills it.
        self.utc_offsets: dict[int, float] = {}
        #: a cell whose value depends on the style, by kind
        self._ambiguous: dict[str, str] = {}
        self._style = "."
        #: the decimal signs with which plain numbers were converted in advance; "" for those without one
        self._signs: set[str] = set()
        #: True if a number is typed, and if a spreadsheet shows one as a percentage
        self._typed = self._percent = False
        #: True if the file or an option tells the style
        self._is_style_known = False
        #: True if a number has only digits
        self._has_integers = False

    def add(self, cells: Any) -> None:
        """Add a chunk of the column's cells to the counts of numbers, dates and words, and note their
        notation.
        """
        cells = parse_column(cells, self.missing_markers)
        if isinstance(cells, np.ndarray):
            self.counts["number" if cells.ndim == 1 else "vector"] += len(cells)
            self.shapes.add(cells.shape[1:])
            self.has_unitless = self._typed = True
            return
        if isinstance(cells, Numbers):
            words = cells.sample
        else:
            words = cells.words
        if len(self.distinct) <= FEW_DISTINCT:
            self.distinct.update(words[: 2 * FEW_DISTINCT])
        self._has_integers = self._has_integers or any(map(str.isdecimal, words))
        if isinstance(cells, Numbers):
            self._signs.add(cells.sign)
            self.counts["number"] += int(np.count_nonzero(np.isfinite(cells.values)))
            self.has_unitless = True
            if cells.sign:  # its proof may be a number that stands for a missing one
                self._classify(words[0])
            if self.words:
                examples = words
            elif cells.sign:
                examples = []
            else:
                examples = words[:3]
            for cell in examples:
                if cell.lower() not in self.missing_markers:
                    self._classify(cell)
        elif set(map(type, words)) == {str} and (plain := parse_floats(words)) is not None:
            self.counts["number"] += int(np.count_nonzero(np.isfinite(plain)[cells.codes]))
            self.has_unitless = self.has_unitless or bool((abs(plain) > 0).any())
            example = find_unambiguous_decimal(words, ".") or next(
                (word for word in words if "." in word), None
            )
            if example:
                self._classify(example)
        else:
            self._add_words(cells)

    def _add_words(self, cells: Words) -> None:
        """Classify dictionary-encoded cells as numbers, dates or words, and add them to the
        column's counts.
        """
        present = {
            at: cell for at, cell in enumerate(cells.words) if cell.lower() not in self.missing_markers
        }
        counts = cells.counts()
        words = list(present.values())
        if not self.words and (dates := parse_dates(words)) is not None:
            self.counts["date"] += sum(map(counts.__getitem__, present))
            day_first, month_first = dates.by_order
            is_ambiguous = abs(day_first - month_first) > 0
            # the first cell of each sort tells all that the others would
            for is_of_sort in (day_first != 0, np.isnan(day_first), np.isnan(month_first), is_ambiguous):
                self._classify(words[np.argmax(is_of_sort)])
        elif len(self.words) > MAX_CATEGORIES and not any(map(may_be_value, words)):
            self.counts["word"] += sum(map(counts.__getitem__, present))
        else:
            for at, cell in present.items():
                self.counts[self._classify(cell)] += counts[at]

    def _classify(self, cell: str) -> str:
        """Return "number", "date" or "word" for a cell, and record its unit, decimal sign or date order."""
        kind, values, unit = _interpret_cell(cell)
        if not values:
            if len(self.words) <= MAX_CATEGORIES:
                self.words.add(cell)
            return "word"
        if self.words and len(self.values_among_words) <= MAX_CATEGORIES:
            self.values_among_words.add(cell)
        if unit and len(self.units) < 10:
            self.units.add(unit)
        self.has_unitless |= not unit and any(values.values())
        if isinstance(cell, TypedNumber):
            self._typed = True
            self._percent = self._percent or isinstance(cell, Percent)
        elif len(values) == 1:
            self.styles.update(values)
        elif len(set(values.values())) > 1:
            self._ambiguous.setdefault(kind, cell)
        return kind

    def was_parsed_correctly(self, kind: str) -> bool:
        """Return False if the column must be read again, because the first pass wrongly parsed it as floats.

        That is so if its final type `kind` is not "number", or if `decide` has chosen another decimal
        sign.
        """
        return not self._signs or (kind == "number" and self._signs <= {"", self._style})

    def decide(self, kind: str, of_file: Collection[str], trained: Style | None = None) -> None:
        """Choose the column's decimal sign if `kind` is "number", or its day and month order if it is "date".

        An explicit option wins. Next come the column's own cells, then `of_file`, the notations seen in
        all columns of the file, and then `trained`, this column's notation in the model's training data.

        Raises:
            ValueError: neither the file nor the training tells.
        """
        choices = _STYLES[kind]
        cell = self._ambiguous.get(kind)
        option = _OPTIONS[kind]
        proven = [style for style in choices if style in self.styles] or [
            style for style in choices if style in of_file
        ]
        of_log = self.grid.selection and self.grid.selection.date_order
        if kind == "date" and of_log and not proven:
            proven = [of_log]
        delimiter = self.grid.delimiter
        configured = getattr(self._options, option)
        trained_style = (trained or {}).get(option)
        self._is_style_known = bool(configured or len(proven) == 1 or cell)
        if configured:
            self._style = configured
        elif len(proven) == 1 or cell is None:
            self._style = (proven or choices)[0]
            if cell and self._has_integers and self._style in cell and self._style not in self.styles:
                self.grid.note(
                    f"{cell!r} in {self.name!r} is read as a decimal number, like the other columns; if "
                    "that is a thousands separator, remove it"
                )
        elif not proven and trained_style in choices:
            self._style = str(trained_style)
            if kind == "number" and trained_style not in cell:
                value = name_of(parse_number(cell)[0][self._style])
                self.grid.note(
                    f"{cell!r} is read as {value}, as in training. If that is wrong, set 'decimal'"
                )
        elif kind == "number" and not proven and (delimiter == "," or (delimiter != ";" and "." in cell)):
            self._style = "."
            if "," in cell:
                self.grid.note(
                    f"the comma in {cell!r} is read as a thousands separator. If it is a decimal comma, set "
                    "'decimal'"
                )
        else:
            raise ValueError(
                f"{cell!r} in the column {self.name!r} of {self.grid.name} can be read in two ways; set "
                f"{option!r} to {choices[0]!r} or {choices[1]!r}"
            )

    def style(self, kind: str) -> Style:
        """Return the column's notation, such as `{"decimal": ",", "unit": "kg"}` or `{"dates": "day-first"}`.

        `kind` is "number" or "date". A key is absent if the file does not show it.
        """
        style = {_OPTIONS[kind]: self._style} if self._is_style_known else {}
        if kind == "number" and (self.units or self.has_unitless):
            style["unit"] = min(self.units, default="%" if self._percent else "")
        return style

    def check_unit(self, training_unit: str | None, max_magnitude: float) -> None:
        """Raise ValueError if the column's numbers have another unit, such as `%`, than in the training data.

        `training_unit` is "" for no unit, and None if unknown. `max_magnitude` is the largest absolute
        value, which tells fractions from percentages. A harmless difference only adds a note.
        """
        where = f"the column {self.name!r}"
        units = set(self.units)
        if self._percent:
            units.add("%")
        if training_unit is None or (not units and not self.has_unitless):
            return
        others = sorted(units - {training_unit})
        if others:
            if not training_unit and len(units) == 1 and others[0] not in _SCALING_UNITS:
                self.grid.note(f"{where} has the unit {others[0]!r}, but had none in training")
                return
            problem = f"the unit {others[0]!r}"
        elif training_unit not in _SCALING_UNITS or not self.has_unitless or self._percent:
            return
        elif training_unit == "%" and self._typed and max_magnitude <= 1:
            self.grid.note(f"{where} had percent signs in training, so 0.5 is read as 50%")
            return
        else:
            problem = "numbers without a unit"
        raise ValueError(
            f"{where} of {self.grid.name} has {problem}, but the training data had "
            f"{repr(training_unit) if training_unit else 'no unit'}; convert the values to match"
        )

    def values(self, kind: str, cells: Any, lines: Sequence[int]) -> Array:
        """Parse cells of the `kind` "number" or "date" as floats, with NaN for missing and infinite values.

        Dates become days since 1970. `lines` has the cells' line numbers, for error messages.

        Raises:
            ValueError: a cell is something else.
        """
        if kind == "date" and isinstance(cells, np.ndarray):
            cells = list(map(name_of, cells))
        cells = parse_column(cells, self.missing_markers, numbers=False)
        if isinstance(cells, Words):
            values = self._parse_distinct_cells(kind, cells, lines)[cells.codes]
        elif isinstance(cells, Numbers):
            values = cells.values.astype(np.float64)
        else:
            values = cells.astype(np.float64)
        values[np.isinf(values)] = np.nan
        for marker in self.missing:
            values[values == parse_number(marker)[0].get(".", np.nan)] = np.nan
            if self._style == ",":
                number = parse_floats([marker], ",")
                if number is not None:
                    values[values == number] = np.nan
        return values

    def _parse_distinct_cells(self, kind: str, cells: Words, lines: Sequence[int]) -> Array:
        """Parse each distinct string in `cells` as the `kind` "number" or "date", with NaN for missing
        values.

        Raise ValueError for any other string, with its line number from `lines`.
        """
        if self._style == ".":
            plain = parse_floats(cells.words)
            if plain is not None:
                return plain
        places = [at for at, cell in enumerate(cells.words) if cell.lower() not in self.missing_markers]
        result = np.full(len(cells.words), np.nan)
        words = [cells.words[at] for at in places]
        if kind == "date" and (dates := parse_dates(words)) is not None:
            preferred, other = dates.by_order[::-1] if self._style == DATE_ORDERS[1] else dates.by_order
            if np.isnan(preferred).any():
                self._require_configured_order(cells, places, lines)
            result[places] = times = np.where(np.isnan(preferred), other, preferred)
            if any(dates.offsets):
                self._record_utc_offsets(dates.offsets, times.tolist())
            return result
        if kind == "date":
            self._require_configured_order(cells, places, lines)
        values = [self._parse_cell(kind, cell) for cell in words]
        if self.has_range:
            values = [np.nan if value is None else value for value in values]
        if None in values:
            at = places[values.index(None)]
            if_torn = ". For a log with torn lines, write 'bad_lines: skip'" if kind == "date" else ""
            raise ValueError(
                f"line {lines[int(np.argmax(cells.codes == at))]} of {self.grid.name} has "
                f"{cells.words[at]!r} in the column {self.name!r}, which is not a {kind}; correct it, list "
                f"it in 'missing', or write 'types: {{{self.name}: category}}'{if_torn}"
            )
        result[places] = values
        if kind == "date":
            self._record_utc_offsets(map(utc_offset_minutes, words), result[places].tolist())
        return result

    def _require_configured_order(self, cells: Words, places: Sequence[int], lines: Sequence[int]) -> None:
        """Raise ValueError if a word at these `places` is a date only in another order than `dates` says."""
        order = self._options.dates
        if not order:
            return
        other = DATE_ORDERS[order == DATE_ORDERS[0]]
        wrong = [at for at in places if parse_date(cells.words[at]).keys() == {other}]
        if wrong:
            row = int(np.argmax(np.isin(cells.codes, wrong)))
            raise ValueError(
                f"line {lines[row]} of {self.grid.name} has {cells.words[cells.codes[row]]!r} in the column "
                f"{self.name!r}, which is not a {order} date; correct it, or set 'dates' to {other!r}"
            )

    def _record_utc_offsets(self, offsets: Iterable[int], times: Sequence[float]) -> None:
        for offset, time in zip(offsets, times, strict=True):
            if offset:
                self.utc_offsets[offset] = max(time, self.utc_offsets.get(offset, time))

    def _parse_cell(self, kind: str, cell: str) -> float | None:
        """Parse one cell as the `kind` "number" or "date" in the column's notation.

        Return None if it is not one.
        """
        detected_kind, values, _ = _interpret_cell(cell)
        if detected_kind != kind:
            if kind != "date":
                return None
            values = parse_date(cell)
        return values.get(self._style, next(iter(values.values()), None))


@lru_cache(1 << 15, typed=True)
def _parse_number_or_date(cell: str) -> tuple[str, Mapping[str, float], str]:
    """Parse a cell as a number, or else as a date, and return `(type, value by notation, unit)`.

    For example, `1,5 kg` gives `("number", {",": 1.5}, "kg")`. The mapping is empty if the cell is
    neither.
    """
    values, unit = parse_number(cell)
    if values:
        return ("number", values, unit)
    return ("date", parse_date(cell), "")


def _interpret_cell(cell: str) -> tuple[str, Mapping[str, float], str]:
    """Return a cell's type, its value in each possible notation, and its unit.

    `1,234 kg` gives `("number", {".": 1234.0, ",": 1.234}, "kg")`. The mapping is empty for ordinary text.
    """
    if may_be_value(cell):
        return _parse_number_or_date(cell)
    return ("word", {}, "")


def infer_column_type(surveys: Sequence[ColumnSurvey]) -> str:
    """Infer a column's type from its statistics in all files: number, date, vector, category or text.

    A few different words among many different numbers are mistakes, which the second pass reports.

    Raises:
        ValueError: the numbers have different units.
    """
    counts = sum((survey.counts for survey in surveys), Counter[str]())
    words, distinct, values_among_words, units, shapes = (
        {value for survey in surveys for value in getattr(survey, name)}
        for name in ("words", "distinct", "values_among_words", "units", "shapes")
    )
    total = counts.total()
    first = surveys[0]
    if counts["vector"]:
        if counts["vector"] == total and len(shapes) == 1:
            return "vector"
        return "text"
    kind = max(("number", "date"), key=counts.__getitem__)
    if kind == "date" and any(map(_SEASON.fullmatch, words)) and len(words) > 1:
        return "category"
    mixed = counts["word"] > len(words) or 0 < counts[kind] <= 2 * counts["word"]
    if len(distinct) <= FEW_DISTINCT and (len(units) > 1 or mixed):  # such as 0, 1, 2, 3+
        return "category"
    if len(words) <= 5 and len(values_among_words) > 20:
        min_fraction = 0.0
    elif len(words) <= 20:
        min_fraction = 0.5
    else:
        min_fraction = 0.9
    if counts[kind] >= min_fraction * total and len(units) < 10:
        if units & _SCALING_UNITS and any(survey.has_unitless for survey in surveys):
            units.add("none")
        if len(units) > 1:
            raise ValueError(
                f"the column {first.name!r} of {first.grid.name} has the units {some(sorted(units))}; use "
                f"one unit, or write 'types: {{{first.name}: category}}' or 'ignore: [{first.name}]'"
            )
        return kind
    has_many_words = len(words) > min(MAX_CATEGORIES, max(20, counts["word"] / 2)) or len(words) == total > 7
    if has_many_words or len(units) >= 10 or len(values_among_words) > MAX_CATEGORIES:
        return "text"
    return "category"
