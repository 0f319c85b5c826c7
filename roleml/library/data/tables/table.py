"""A table with typed columns, read from one or several files."""

from __future__ import annotations

import copy
import math
import pickle
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.progress import Progress
from roleml.library.data.common.reader_tools import Array, SpooledArray, blocks
from roleml.library.data.common.strings import is_code, key_of, normalise_typography, normalise_whitespace
from roleml.library.data.tables.cells import Cells, Words, parse_column
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Chunk, Grid, check_size
from roleml.library.data.tables.survey import ColumnSurvey, Style, infer_column_type
from roleml.library.data.tables.valid_ranges import Ranges, invalid_rows, range_of
from roleml.library.data.tables.values import MISSING, is_number_or_date


@dataclass
class Column:
    """A column, and its place in the rows of a `Table`."""

    kind: str
    at: int
    #: the shape of a value in a row; a text is its beginning and its end in `Table.texts`
    shape: tuple[int, ...]
    #: the number of each spelling of a category, how often it occurs, and the category of each number
    codes: dict[str, int] = field(default_factory=dict)
    counts: Counter[str] = field(default_factory=Counter)
    categories: list[str] = field(default_factory=list)
    #: the number of rows with a value
    filled: int = 0
    #: how its numbers or dates are written, where all files agree
    style: Style = field(default_factory=dict)
    #: the minutes of each offset from UTC in a file's cells, and the latest time with that offset there
    utc_offsets: list[tuple[int, float]] = field(default_factory=list)
    #: True if its first dates have no day, as in 2021-03
    has_months: bool = False
    #: True if most of its cells count as missing under the option `valid`, since they are not numbers
    lacks_numbers: bool = False
    #: the share of the rows whose value was outside the range in the option `valid`
    invalid_share: float = 0.0

    @property
    def place(self) -> slice:
        """The slice of a row of the matrix `Table.rows` that holds this column's values."""
        return slice(self.at, self.at + math.prod(self.shape))


def unify_column_names(grids: Sequence[Grid], known: Iterable[str] = ()) -> list[str]:
    """Rename columns in place so that all tables spell them alike, as with `Sale Price` and `sale_price`.

    The spelling in `known` wins, or else the most frequent one. Return the names of all columns.
    """
    by_frequency = Counter(name for grid in grids for name in grid.names).most_common()
    spelling = {key_of(name): name for name, _ in reversed(by_frequency)} | {
        key_of(name): name for name in known
    }
    for grid in grids:
        keys = list(map(key_of, grid.names))
        count = Counter(keys)
        grid.names = [
            spelling[key] if count[key] == 1 else name for key, name in zip(keys, grid.names, strict=True)
        ]
    return list({name: None for grid in grids for name in grid.names})


class Table:
    """The columns `names` of some grids, which are read a chunk at a time.

    `rows` has all values as float64, with NaN for missing ones. A large table stays in a temporary file.

    Raises:
        ValueError: there are no rows, or a cell is ambiguous or does not fit its column.
    """

    def __init__(
        self, grids: Sequence[Grid], names: Collection[str], kinds: Mapping[str, str], options: ReadOptions
    ) -> None:
        """Read the columns `names` from the files in `grids`, infer their types, and convert them to one
        matrix.

        `kinds` fixes the types of some columns, as in `{"zip": "category"}`.
        """
        self.grids = grids
        self.notes: list[str] = []
        self._trained: Mapping[str, Style] = (options.schema or {}).get("styles") or {}
        string_columns = {name for name, kind in kinds.items() if kind != "number"}
        while True:
            surveys = [_ScannedFile(grid, set(names), string_columns, options) for grid in grids]
            #: the number of rows of each grid
            self.sizes = [file.size for file in surveys]
            if not sum(self.sizes):
                has_skipped = grids[0].selection is not None and grids[0].selection.bad_lines_at_end
                cause = "; 'bad_lines' skips torn lines, and a last line without a line end"
                raise ValueError(f"{grids[0].name} has no rows of data{cause if has_skipped else ''}")
            self.columns = self._lay_out_columns(names, kinds, surveys)
            misparsed = {name for file in surveys for name in self._choose_notations(file.surveys)}
            if not misparsed:
                break
            string_columns |= misparsed
        numbers = [grid.selection.numbers for grid in grids if grid.selection is not None]
        #: the number of each row in its file, or None if the table has all rows
        self._numbers = np.concatenate(numbers) if numbers else None
        self._width = sum(math.prod(column.shape) for column in self.columns.values())
        with SpooledArray() as rows, SpooledArray() as texts:
            for file in surveys:
                self._convert_file(file, rows, texts)
            self.rows = rows.array(np.float64).reshape(sum(self.sizes), self._width)
            self.texts = texts.array(np.uint8)
        for name, column in self.columns.items():
            if column.kind in ("number", "date"):
                self._record_notation(name, [file.surveys[name] for file in surveys if name in file.surveys])
            else:
                self._merge_category_spellings(name, column)

    def values(self, name: str, indices: Array | slice = slice(None)) -> Array:
        """Return the column `name` at the rows `indices`.

        Missing values are NaN in floats, and None in strings.
        """
        column = self.columns[name]
        values: Array = self.rows[indices, column.place].reshape(-1, *column.shape)
        if column.kind == "category":
            values = np.array([*column.categories, None], object)[np.fmax(values, -1).astype(int)]
        if column.kind == "text":
            spans = np.nan_to_num(values).astype(int).tolist()
            return np.array(
                [self.texts[begin:end].tobytes().decode() or None for begin, end in spans], object
            )
        return values

    def places_in_files(self, rows: Array) -> tuple[Array, Array]:
        """Return the number of each row's file, and the row's number in that file, both from 0."""
        begins = np.cumsum([0, *self.sizes])
        files = np.searchsorted(begins, rows, side="right") - 1
        return files, rows - begins[files] if self._numbers is None else self._numbers[rows]

    def with_rows(self, origins: Array, values: Array) -> Table:
        """Return a table whose `rows` are `values`. Each takes the place of a row in the sorted `origins`."""
        table = copy.copy(self)
        files, table._numbers = self.places_in_files(origins)
        table.sizes = np.bincount(files, minlength=len(self.sizes)).tolist()
        table.rows = values
        table.columns = {}
        for name, column in self.columns.items():
            cells = values[:, column.at]
            is_filled = ~np.isnan(cells)
            table.columns[name] = column = replace(column, filled=int(np.count_nonzero(is_filled)))
            if column.kind == "category":  # a category of other rows must not become an input
                codes, cells[is_filled] = np.unique(cells[is_filled], return_inverse=True)
                column.categories = [column.categories[int(code)] for code in codes]
        return table

    def drop_invalid_values(self, ranges: Ranges) -> None:
        """Replace `rows` by a copy in which the values outside their columns' ranges are missing."""
        masks = {}
        for name, column in self.columns.items():
            ends = range_of(name, ranges)
            if ends is not None:
                masks[column.at] = invalid_rows(self.values(name), *ends)
                invalid = int(np.count_nonzero(masks[column.at]))
                column.filled -= invalid
                column.invalid_share = invalid / max(len(self.rows), 1)
        if not any(mask.any() for mask in masks.values()):
            return
        with SpooledArray() as rows:
            for indices in blocks(np.arange(len(self.rows))):
                block = self.rows[indices]
                for at, mask in masks.items():
                    block[mask[indices], at] = np.nan
                rows.add(block.tobytes())
            self.rows = rows.array(np.float64).reshape(len(self.rows), self._width)

    def require_numbers(self) -> None:
        """Raise ValueError if a column with a valid range has mostly other cells, as from a dead sensor."""
        for name in (name for name, column in self.columns.items() if column.lacks_numbers):
            raise ValueError(
                f"most cells in the column {name!r} are not numbers, but the run expects numbers within an "
                "allowed range (option 'valid'); repair the data, or add their text to the run's "
                "missing-value markers (option 'missing')"
            )

    def files_with(self, name: str, categories: Collection[str]) -> list[str]:
        """Return the names of the files in which the column `name` has any of these categories."""
        column = self.columns[name]
        codes = [code for code, category in enumerate(column.categories) if category in categories]
        by_file = np.split(np.isin(self.rows[:, column.at], codes), np.cumsum(self.sizes)[:-1])
        names = (grid.name for grid, found in zip(self.grids, by_file, strict=True) if found.any())
        return list(dict.fromkeys(names))

    def _lay_out_columns(
        self, names: Iterable[str], kinds: Mapping[str, str], files: Sequence[_ScannedFile]
    ) -> dict[str, Column]:
        """Return the type of each column and its offset in a row of the table's matrix, by name.

        A type comes from `kinds`, or else is inferred from the cell statistics of all `files`.
        """
        columns = {}
        offset = 0
        for name in names:
            surveys = [each.surveys[name] for each in files if name in each.surveys]
            kind = kinds.get(name) or infer_column_type(surveys)
            shapes = [shape for each in surveys for shape in each.shapes]
            if kind == "number" and any(math.prod(shape) > 1 for shape in shapes):
                raise ValueError(
                    f"the column {name!r} has arrays, but the run expects a single number in each row; "
                    "correct the data, or remove the column from 'valid' and 'types'"
                )
            if kind == "vector":
                shape = shapes[0]
            elif kind == "text":
                shape = (2,)
            else:
                shape = ()
            has_months = kind == "date" and not any(
                is_number_or_date(cell) for each in surveys for cell in each.distinct
            )
            counts = sum((each.counts for each in surveys if each.has_range), Counter[str]())
            lacks_numbers = 2 * counts["number"] < counts.total()
            columns[name] = Column(kind, offset, shape, has_months=has_months, lacks_numbers=lacks_numbers)
            offset += math.prod(shape)
        return columns

    def _choose_notations(self, surveys: Mapping[str, ColumnSurvey]) -> list[str]:
        """Choose the decimal sign or date order of each column of one file, from its cell statistics.

        Return the columns that the first pass wrongly parsed as floats, which must be read again as
        strings.
        """
        numeric = [
            survey for name, survey in surveys.items() if self.columns[name].kind in ("number", "date")
        ]
        # A column that is written as in the training says nothing new about the other columns.
        new_styles = {
            style
            for survey in numeric
            for style in survey.styles - {*self._trained.get(survey.name, {}).values()}
        }
        all_styles = {style for survey in numeric for style in survey.styles}
        for survey in numeric:
            trained = self._trained.get(survey.name, {})
            evidence = new_styles if trained.keys() - {"unit"} else all_styles
            survey.decide(self.columns[survey.name].kind, evidence, trained)
        return [
            name
            for name, survey in surveys.items()
            if not survey.was_parsed_correctly(self.columns[name].kind)
        ]

    def _convert_file(self, file: _ScannedFile, rows: SpooledArray, texts: SpooledArray) -> None:
        """Convert the buffered cells of one file to float64 rows, and append these to `rows`.

        Free text is appended to `texts`, and its row holds the byte offsets.
        """
        for lines, columns in file.chunks():
            block = np.empty((self._width, len(lines)))
            if len(file.surveys) < len(self.columns):
                block.fill(np.nan)
            for (name, survey), cells in zip(file.surveys.items(), columns, strict=True):
                column = self.columns[name]
                if column.kind in ("category", "text"):
                    values = _encode_strings(cells, column, MISSING | survey.missing, texts)
                else:
                    values = survey.values(column.kind, cells, lines)
                block[column.place] = values.reshape(len(lines), -1).T
                column.filled += int(np.count_nonzero(np.isfinite(block[column.at])))
            for begin in range(0, len(lines), 2048):  # parts that fit in the processor's cache
                rows.add(block[:, begin : begin + 2048].T.tobytes())
            file.progress.add(len(lines))

    def _record_notation(self, name: str, surveys: Sequence[ColumnSurvey]) -> None:
        """Record the decimal sign, date order and unit of the column `name`, where all files agree on them.

        `surveys` has its statistics in each file. Raise ValueError if its unit differs from the training
        data's.
        """
        column = self.columns[name]
        column.utc_offsets = [pair for survey in surveys for pair in survey.utc_offsets.items()]
        styles = {pair for survey in surveys for pair in survey.style(column.kind).items()}
        if len(styles) > 1 and any(key == "unit" and value for key, value in styles):
            styles.discard(("unit", ""))
        if len(surveys) > 1:
            keys: dict[str, int] = Counter(key for key, _ in styles)
        else:
            keys = {}
        column.style = {key: value for key, value in sorted(styles) if keys.get(key, 1) == 1}
        unit = self._trained.get(name, {}).get("unit")
        if column.kind == "number" and unit is not None:
            if unit == "%":
                largest = np.nanmax(np.abs(self.values(name)), initial=0)
            else:
                largest = 0
            for survey in surveys:
                survey.check_unit(unit, largest)

    def _merge_category_spellings(self, name: str, column: Column) -> None:
        """Merge a column's categories such as `Paris`, `paris` and `Paris.` into the most frequent spelling.

        Short codes such as `a` and `A` stay distinct. A note tells the user about the merge.
        """
        variants = defaultdict(list)
        for word in column.codes:
            has_usual_case = word in (word.lower(), word.upper(), word.title(), word.capitalize())
            if has_usual_case and not is_code(word):
                key = word.lower()
            else:
                key = word
            variants[normalise_typography(key).removesuffix(".")].append(word)
        canonical: dict[str, str] = {}
        for key, words in variants.items():
            if key in ("true", "false"):
                best = key
            else:
                best = max(sorted(words), key=column.counts.__getitem__)
            canonical |= dict.fromkeys(words, best)
        column.categories = [canonical[word] for word in column.codes]
        joined = next((words for words in variants.values() if len(words) > 1), None)
        if joined:
            self.notes.append(
                f"spellings such as {joined[0]!r} and {joined[1]!r} in {name!r} are treated as one category"
            )
            self._note_separate_spellings(name, column)

    def _note_separate_spellings(self, name: str, column: Column) -> None:
        """Name two categories that still differ only in their case, such as `ok` and `OK`."""
        most_frequent: dict[str, str] = {}
        for word in sorted(column.categories, key=column.counts.__getitem__, reverse=True):
            usual = most_frequent.setdefault(word.lower(), word)
            if usual != word:
                self.notes.append(
                    f"{usual!r} and {word!r} in {name!r} are treated as different categories; if they mean "
                    f"the same, write 'rename: {{{name}: {{{word}: {usual}}}}}'"
                )
                return


class _ScannedFile:
    """One table file after the first pass: statistics on each column, and the buffered cells to convert."""

    def __init__(self, grid: Grid, names: set[str], string_columns: set[str], options: ReadOptions) -> None:
        """Read a table once, collect statistics on the columns `names`, and buffer their cells for
        conversion.

        The `string_columns` are never parsed as floats in this pass.
        """
        self.surveys = {name: ColumnSurvey(grid, name, options) for name in grid.names if name in names}
        places = {name: at for at, name in enumerate(grid.names)}
        self.size = 0
        self.progress = Progress(grid.name)
        self._places: list[tuple[int, int]] = []
        with SpooledArray() as store:
            for lines, columns in grid.chunks():
                check_size(grid.name, self.size + len(lines), len(places), "at least ")
                parsed_columns = [
                    parse_column(
                        columns[places[name]], survey.missing_markers, numbers=name not in string_columns
                    )
                    for name, survey in self.surveys.items()
                ]
                for survey, cells in zip(self.surveys.values(), parsed_columns, strict=True):
                    survey.add(cells)
                self.size += len(lines)
                self._places.append(store.add(pickle.dumps((lines, parsed_columns), pickle.HIGHEST_PROTOCOL)))
                self.progress.add(len(lines))
            self._stored = store.array(np.uint8)
        self.progress.total(self.size)

    def chunks(self) -> Iterator[Chunk]:
        """Yield the `(line numbers, columns)` chunks that the first pass over the file has buffered."""
        return (pickle.loads(self._stored[begin:end].data) for begin, end in self._places)


def _encode_strings(
    cells: Any, column: Column, missing_markers: Collection[str], texts: SpooledArray
) -> Array:
    """Encode the cells of a category or text column as numbers, with NaN for missing cells.

    A category gives its code, which is registered in `column`. A text is appended to `texts`, and gives
    its start and end offsets.
    """
    if isinstance(cells, Words):
        dictionary = cells
    else:
        dictionary = Cells(list(map(as_cell, cells))).words()
    present = [at for at, cell in enumerate(dictionary.words) if cell.lower() not in missing_markers]
    values = np.full((len(dictionary.words), *column.shape), np.nan)
    if column.kind == "text":
        encoded = [as_cell(dictionary.words[at]).encode(errors="replace") for at in present]
        ends = texts.add(b"".join(encoded))[0] + np.cumsum([0, *map(len, encoded)])
        values[present] = np.column_stack([ends[:-1], ends[1:]])
    else:
        counts = dictionary.counts()
        for at in present:
            word = normalise_whitespace(dictionary.words[at])
            values[at] = column.codes.setdefault(word, len(column.codes))
            column.counts[word] += counts[at]
    return np.asarray(values[dictionary.codes])
