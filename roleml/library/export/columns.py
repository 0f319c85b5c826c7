"""The input columns of an exported model, with the effect of `rename`, `missing` and `valid` on each."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from roleml.library.data.common.options import listed
from roleml.library.data.common.schema import Input
from roleml.library.data.common.strings import key_of, name_of, normalise_whitespace
from roleml.library.data.preparation import Preparation
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.cells import parse_floats
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.valid_ranges import range_of
from roleml.library.data.tables.values import MISSING, UNKNOWN, parse_date, parse_number

#: the codes of texts that are not a category. Only a missing one gets the last known value of its window.
UNKNOWN_CATEGORY, MISSING_CATEGORY = -1, -2
_BOOLEAN_WORDS = ("true", "false", "yes", "no", "on", "off")


@dataclass(frozen=True)
class Column:
    """An input of the file. A date is a number of days since 1970."""

    input: Input
    #: the names that `rename` changes to this column's
    aliases: list[str]
    #: for categories, the place of each known spelling among them, or one of the two negative codes
    codes: dict[str, int] = field(default_factory=dict)
    #: for categories, the texts that `rename` and `missing` name
    special_words: list[str] = field(default_factory=list)
    #: the ends of the option `valid`
    low: float = -math.inf
    high: float = math.inf
    #: the numbers that stand for a missing value
    markers: list[float] = field(default_factory=list)
    #: the new value for each number that `rename` changes
    replacements: dict[float, float] = field(default_factory=dict)
    #: the text for each of the `replacements`, since `predict` compares texts such as `51%`
    spellings: dict[float, str] = field(default_factory=dict)
    #: the number for each word that `rename` changes, which only the caller can apply
    words: dict[str, float] = field(default_factory=dict)
    unit: str = ""

    @property
    def name(self) -> str:
        return self.input.name

    @property
    def is_category(self) -> bool:
        return self.input.kind == "category"

    @property
    def cell_shape(self) -> tuple[int, ...]:
        return (self.input.length,) if self.input.kind == "vector" else ()


def describe_columns(inputs: Sequence[Input], preparation: Preparation) -> list[Column]:
    """Apply a model's data options to its inputs. Raise ValueError for a step that the file cannot do."""
    renames = preparation.options.rename or {}
    new_names = {str(old): name_of(new) for old, new in renames.items() if not isinstance(new, Mapping)}
    new_values = {key_of(name): new for name, new in renames.items() if isinstance(new, Mapping)}
    markers = sorted({name_of(marker).lower() for marker in listed(preparation.options.missing)})
    columns = []
    for each in inputs:
        aliases = [old for old, new in new_names.items() if key_of(new) == key_of(each.name)]
        renamed = {as_cell(old): as_cell(new) for old, new in new_values.get(key_of(each.name), {}).items()}
        if each.kind == "category":
            codes = _category_codes(each.categories, renamed, markers)
            columns.append(Column(each, aliases, codes, [*map(str, renamed), *markers]))
        else:
            columns.append(_numeric_column(each, aliases, renamed, markers, preparation))
    return columns


def _category_codes(
    categories: Sequence[str], renamed: Mapping[str, str], markers: Sequence[str]
) -> dict[str, int]:
    """Return the code that `predict` gives each usual spelling of a category or of a missing value."""
    missing = MISSING | set(markers)
    words = [*categories, *renamed, *missing, *_BOOLEAN_WORDS]
    spellings = sorted({spelling for word in words for spelling in _spellings_of(word)})
    new_cells = list(renamed.values())
    places = positions(spellings, list(renamed)).tolist()
    cells = [new_cells[at] if at >= 0 else old for old, at in zip(spellings, places, strict=True)]
    known = positions(list(map(_as_category, cells)), categories).tolist()
    codes = [
        MISSING_CATEGORY if cell.lower() in missing else at for cell, at in zip(cells, known, strict=True)
    ]
    return {word: code for word, code in zip(spellings, codes, strict=True) if code != UNKNOWN_CATEGORY}


def _as_category(cell: str) -> str:
    """Return the category that a `Table` makes of a cell."""
    word = normalise_whitespace(cell)
    return word.lower() if word.lower() in ("true", "false") else word


def _spellings_of(word: str) -> Iterator[str]:
    yield from (word, word.lower(), word.upper(), word.title(), word.capitalize())
    if word.isdecimal():
        yield from (str(int(word)), f"{int(word)}.0", f"0{int(word)}")
    yield from (usual for usual in ("NaN", "NaT") if usual.lower() == word)


def _numeric_column(
    column: Input,
    aliases: list[str],
    renamed: Mapping[str, str],
    markers: Sequence[str],
    preparation: Preparation,
) -> Column:
    options = preparation.options
    style = preparation.styles.get(column.name, {})
    decimal = options.decimal or style.get("decimal", ".")
    numbers = [parse_number(marker)[0].get(".") for marker in markers]
    if decimal == ",":
        parsed = (parse_floats([marker], ",") for marker in markers)
        numbers += [float(each[0]) for each in parsed if each is not None]
    if column.kind == "date":
        order = options.dates or style.get("dates", "day-first")
        numbers += [parse_date(marker).get(order) for marker in markers]

    replacements: dict[float, float] = {}
    spellings: dict[float, str] = {}
    words: dict[str, float] = {}
    for old, new in renamed.items():
        old_number = parse_number(old)[0].get(decimal)
        is_missing = new.lower() in UNKNOWN or new.lower() in markers
        new_number = math.nan if is_missing else parse_number(new)[0].get(decimal)
        if column.kind != "number" or new_number is None:
            raise _rename_error(column, "it can only replace categories and numbers")
        if old_number in spellings and renamed[spellings[old_number]] != new:
            raise _rename_error(column, f"{spellings[old_number]!r} and {old!r} are the same number to it")
        if old_number is not None:
            replacements[old_number] = new_number
            spellings[old_number] = old
        elif not is_missing:
            words[old] = new_number
    if replacements and preparation.schema.resample:
        raise _rename_error(column, "it gets the means of 'resample', and not the readings")
    if replacements.keys() & words.values():
        raise _rename_error(column, "it would replace a word's number again")

    low, high = range_of(column.name, options.valid) or (-math.inf, math.inf)
    finite = sorted({number for number in numbers if number is not None and math.isfinite(number)})
    return Column(
        column,
        aliases,
        low=low,
        high=high,
        markers=finite,
        replacements=replacements,
        spellings=spellings,
        words=words,
        unit=style.get("unit", ""),
    )


def _rename_error(column: Input, reason: str) -> ValueError:
    return ValueError(
        f"an ONNX file cannot apply 'rename' to the values of {column.name!r}, since {reason}; change the "
        "values in the data and train without that option, or use 'predict'"
    )


def sample_shape(column: Column, window: int) -> list[int]:
    """Return the shape of a column's input, without the axis of the batch."""
    return [*([window] if window else []), *column.cell_shape]
