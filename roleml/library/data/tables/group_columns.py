"""The columns that decide the split of a row, or that could: groups, times and identifiers."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator, Sequence
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import name_of, some
from roleml.library.data.splits.holdout import group_keys
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.table import Table
from roleml.shared.errors import option_error

_PERSONS = "patient|subject|participant|person|individual|user|customer|client|student|speaker|author|driver"
_ENTITY = re.compile(
    rf"(.* )?(id|uid|uuid|guid|pid|mrn)|id .*|({_PERSONS}|account|household|animal|device|machine|session|"
    r"case|firm|company)( ?(id|no|nr|num|number|code|key|name))?"
)
_EQUIPMENT = re.compile(r"(unit|engine|turbine|vehicle|asset)( ?(id|no|nr|num|number|code|key|name))?")
_SHORT_FOR_PERSON = re.compile(r"(pat|pt|subj|cust) ?(id|no|nr|num|number)")
_CATEGORY = re.compile(r"(.* )?((sub)?category|type|class|kind)( id)?")
#: Such a word alone may head a measurement: `user` the load of a processor, or `engine` its size.
_MAY_BE_QUANTITY = re.compile(
    r"user|client|driver|account|household|device|machine|session|case|unit|engine|turbine|vehicle|asset"
)
_COUNTER = re.compile(
    r"(row|line|record|entry|sample|obs|observation|seq|sequence|serial|s|sr|sl)? ?(no|nr|num|number|idx)?"
)
_TIME = re.compile(r"(unix |epoch )?(ts|time|time ?stamp|date ?time|date|epoch|cycle|step)( (s|ms|us|ns))?")
#: the distinct values that an identifier needs if its name suggests one, such as `patient_id`
MIN_DISTINCT_IF_NAMED = 10
#: the distinct values that an identifier with any other name needs
MIN_DISTINCT = 20
#: A column determines another if its equal rows differ there at most this often, relative to random rows.
MAX_DIFFERENCE_RATIO = 0.05
#: the differences that chance must predict before their absence counts as evidence
MIN_EXPECTED_DIFFERENCES = 15
#: A correlation counts from this many standard errors. Chance reaches that about once in a thousand times.
_MIN_STANDARD_ERRORS = 3.3
#: Files may have one identifier as 7, 007 and 7.0.
_INTEGER_ID = re.compile(r"^0*(\d+)(?:[.,]0)?$")


def is_identifier_name(name: str) -> bool:
    """Tell whether the name of a column is that of an identifier, such as `patient` or `StoreID`."""
    return bool(_ENTITY.fullmatch(_as_words(name)))


def is_group_name(name: str) -> bool:
    """Tell whether a column is named like a group of rows, as `patient_id` is, and `product_type_id` is not.

    That includes equipment and abbreviations, which no site withholds for their names.
    """
    words = _as_words(name)
    is_named = any(each.fullmatch(words) for each in (_ENTITY, _EQUIPMENT, _SHORT_FOR_PERSON))
    return is_named and not _CATEGORY.fullmatch(words)


def looks_like_quantity(name: str, values: Array, target: Array) -> bool:
    """Tell whether the numbers under a name such as `engine` seem to measure something.

    They do if the mean of the `target` rises or falls with them, or is alike for neighbouring numbers.
    """
    if not _MAY_BE_QUANTITY.fullmatch(_as_words(name)):
        return False
    is_known = ~np.isnan(values) & ~np.isnan(target)
    _, places, counts = np.unique(values[is_known], return_inverse=True, return_counts=True)
    ranks = np.searchsorted(np.sort(target[is_known]), target[is_known])
    means = np.bincount(places, ranks) / counts
    if len(means) < MIN_DISTINCT or not np.ptp(means):
        return False
    means = (means - means.mean()) / means.std()
    trend = abs(np.corrcoef(means, np.arange(len(means)))[0, 1])
    likeness = np.mean(means[1:] * means[:-1])
    return bool(max(trend, likeness) * np.sqrt(len(means)) > _MIN_STANDARD_ERRORS)


def is_person_name(name: str) -> bool:
    """Tell whether the name of an identifier says that it stands for persons, as `patient_id` does."""
    words = _as_words(name)
    return bool(re.search(rf"\b({_PERSONS}|pid|mrn)", words) or _SHORT_FOR_PERSON.fullmatch(words))


def is_counter_name(name: str) -> bool:
    """Tell whether a column is named like the numbers of rows, such as `No.`, `row_number` or `#`."""
    return bool(_COUNTER.fullmatch(_as_words(name)))


def is_age_name(name: str) -> bool:
    """Tell whether a column is named like the age of a machine."""
    return _as_words(name) in ("cycle", "cycles", "age")


def is_time_name(name: str) -> bool:
    """Tell whether a column is named like the time of its rows, such as `timestamp`, `time_ms` or `cycle`."""
    return bool(_TIME.fullmatch(_as_words(name)))


def _as_words(name: str) -> str:
    """Return the words of a name in lower case: `StoreID` gives `store id`."""
    return " ".join(re.findall(r"[^\W_]+", re.sub(r"(?<=[a-z])(?=[A-Z])", " ", name))).lower()


def chance_to_differ(values: Array) -> float:
    """Return the probability that two random draws from `values` differ (the Gini impurity)."""
    return float(1 - np.square(np.unique(values, return_counts=True)[1] / len(values)).sum())


def is_constant_per_identifier(values: Array, same_identifier: Array, reject_trends: bool) -> bool:
    """Return True if `values` are nearly constant for each identifier, as a patient's birth year is.

    The rows are sorted by identifier, and `same_identifier[i]` is True if rows `i` and `i + 1` share it.
    With `reject_trends`, values that rise or fall with the identifier do not count, since they are
    probably computed from it.
    """
    values = np.nan_to_num(values, nan=np.finfo(np.float32).min)
    steps = np.diff(values)
    chance = chance_to_differ(values)
    if (
        same_identifier.sum() * chance < MIN_EXPECTED_DIFFERENCES
        or np.count_nonzero(steps[same_identifier]) > MAX_DIFFERENCE_RATIO * same_identifier.sum() * chance
    ):
        return False
    turns = np.count_nonzero(np.diff(np.sign(steps[~same_identifier & (steps != 0)])))
    return not reject_trends or bool(turns > 0.25 * chance * np.count_nonzero(~same_identifier))


def repeating_identifiers(grids: Sequence[Grid], names: Collection[str]) -> list[str]:
    """Return the columns in `names` that are named like `patient_id`, and repeat a value."""
    repeating = []
    for name in sorted(filter(is_group_name, names)):
        seen: set[int] = set()
        for cells in _chunks_of_column(grids, name):
            expected = len(seen) + len(cells)
            seen.update(hash(as_cell(cell)) for cell in cells)
            if len(seen) < expected:
                repeating.append(name)
                break
    return repeating


def _chunks_of_column(grids: Sequence[Grid], name: str) -> Iterator[Any]:
    for grid in grids:
        if name in grid.names:
            yield from (columns[grid.names.index(name)] for _, columns in grid.chunks())


def groups_in(table: Table, names: Sequence[str]) -> Array | None:
    """Return an integer group key for each row, hashed from the column `names[0]`, with 0 for a missing
    value.

    Return None if `names` is empty.
    """
    for name in names:
        values = table.values(name)
        if values.ndim > 1:
            raise option_error("group", f"is {name!r}, which has lists of numbers; choose another column")
        if values.dtype != object:
            numbers, places = np.unique(values, return_inverse=True)
            return np.asarray(
                group_keys(None if np.isnan(value) else name_of(value) for value in numbers)[places]
            )
        canonical = {value: value and group_name(value) for value in set(values)}
        return group_keys(map(canonical.__getitem__, values))
    return None


def group_name(value: object) -> str:
    """Return the same name for all spellings of a group or series: 7, 7.0 and "007" all give "7"."""
    return _INTEGER_ID.sub(r"\1", name_of(value))


def times_in(table: Table, names: Sequence[str]) -> Array | None:
    """Return each row's time from the column `names[0]`, or None if `names` is empty.

    Raise ValueError unless the column has numbers or dates.
    """
    for name in names:
        if table.columns[name].kind not in ("number", "date"):
            raise option_error(
                "time_column",
                f"is {name!r}, which is not read as dates or numbers; write dates such as "
                f"2024-03-31, and add 'types: {{{name}: date}}'",
            )
        return np.array(table.values(name))
    return None


def only_date_column(table: Table, target: Collection[str]) -> str | None:
    """Return the column that orders a series without the option `time_column`, or None if there is none.

    Raises:
        ValueError: several columns have dates.
    """
    dates = [name for name, column in table.columns.items() if column.kind == "date" and name not in target]
    if len(dates) > 1:
        raise option_error("time_column", f"is missing; choose the one that orders the rows: {some(dates)}")
    return dates[0] if dates else None
