"""The cells of a table, found among its title, header, empty rows and totals."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import dropwhile, groupby, islice
from typing import Any, NamedTuple

import numpy as np

from roleml.library.data.common.options import ReadOptions, listed
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import key_of, normalise_whitespace
from roleml.library.data.tables.cells import Cells, Words
from roleml.library.data.tables.values import UNKNOWN, is_number_or_date, parse_number
from roleml.shared.errors import option_error
from roleml.shared.limits import check_limit
from roleml.shared.text_files import TOTAL

#: the number of a line, and its cells
Row = tuple[int, list[str]]
Rows = Generator[Row]
#: the numbers of some lines, and their cells by column: strings, `Cells`, or an array of numbers
Chunk = tuple[Sequence[int], Sequence[Any]]


@dataclass(frozen=True)
class Selection:
    """The rows of a file that the options `bad_lines` and `latest` have left."""

    #: the number of each row in its file, from 0. Bad lines count as rows.
    numbers: Array
    #: the number of bad lines after the last row
    bad_lines_at_end: int = 0
    #: the place of the file in its log, from the oldest, if the written order has chosen the latest rows
    rank: int | None = None
    #: True if that log has earlier rows, which were left out
    has_earlier_rows: bool = False
    #: the order of day and month in the log's times, which only other rows may have shown
    date_order: str | None = None
    #: True if neither its times nor its modification time place the file in its log, so it counts as old
    is_unplaced: bool = False
    #: True if a run without these options could read rows that were left out
    lacks_readable_rows: bool = False


@dataclass
class Grid:
    """The column names and unparsed cells of one table file or object.

    Each call of `chunks` reads it from the start, and yields `(line numbers, columns)`.
    """

    name: str
    names: list[str]
    chunks: Callable[[], Iterator[Chunk]]
    #: the delimiter, which is a hint for the decimal sign
    delimiter: str = ","
    #: the columns that are categories by their type, with their order if the type defines it
    categories: dict[str, list[str]] = field(default_factory=dict)
    notes: list[str] = field(default_factory=list)
    #: the positions of the columns that were the index of a table of pandas
    index: list[int] = field(default_factory=list)
    #: the time zones that the types of columns name, by position. The cells of these columns are in UTC.
    zones: dict[int, str] = field(default_factory=dict)
    #: the columns that the rules of a site have removed
    withheld: list[str] = field(default_factory=list)
    #: With `bad_lines: skip`, `chunks` yields an empty row for each torn line, and records its number here.
    #: The value is True if a run without that option could read the line.
    torn_lines: dict[int, bool] = field(default_factory=dict)
    #: the number of rows that come before those of `chunks`, if only the end of a file is read
    rows_before: int = 0
    #: None if `chunks` yields all rows of the file
    selection: Selection | None = None

    def note(self, text: str) -> None:
        """Record a note for the user about this table, prefixed with its name, unless it is
        already recorded.
        """
        line = f"{self.name}: {text}"
        if line not in self.notes:
            self.notes.append(line)


class Block(NamedTuple):
    """Consecutive data rows, stored by column. `totals` counts the rows with each word such as "Total"."""

    lines: range
    columns: Sequence[Cells]
    totals: Counter[str]


class Body(NamedTuple):
    """The data rows of a file, from line `first` on, which its reader may parse in blocks instead of rows."""

    first: int
    #: so many lines after `first` are still rows if the file is small, so that it needs no library
    small: int
    width: int
    header: list[str] | None

    def block(self, first_line: int, columns: Sequence[Cells]) -> Block | None:
        """Wrap the `columns` of consecutive CSV lines as a `Block`, if all lines are certainly data rows.

        Return None if one may be empty, a repeated header, or a closing total or remark. The caller then
        reads them one by one.
        """
        empty = repeated = np.ones(len(columns[0]), bool)
        for at, column in enumerate(columns):
            if empty.any():
                empty = empty & column.may_be("")
            if self.header and repeated.any():
                repeated = repeated & column.may_be(self.header[at])
        if empty.any() or (self.header and repeated.any()):
            return None
        total_codes: Array = np.full(len(empty), -1)
        total_words: list[str] = []
        for cells in (each.parsed() for each in [*columns[:3], columns[-1]]):
            if isinstance(cells, Words):
                for word in filter(TOTAL.fullmatch, cells.words):
                    total_codes[(cells.codes == cells.words.index(word)) & (total_codes < 0)] = len(
                        total_words
                    )
                    total_words.append(word)
        totals = Counter(total_words[at] for at in total_codes[total_codes >= 0].tolist())
        is_total = total_codes[-1] >= 0 and totals[total_words[total_codes[-1]]] == 1
        if is_total or (len(columns) > 1 and all(each.may_be("")[-1] for each in columns[1:])):
            return None  # these may be the end of the table
        return Block(range(first_line, first_line + len(empty)), columns, totals)


def chunk_rows(width: int) -> int:
    """Return how many rows to read at once from a table of `width` columns: 50,000 cells, but at least 100
    rows.
    """
    return max(100, 50_000 // max(width, 1))


def check_size(name: str, rows: int, columns: int, qualifier: str = "") -> None:
    """Raise ValueError if the table `name` exceeds the limit on columns or on cells.

    `qualifier`, such as "about " or "at least ", precedes the row count in the message.
    """
    check_limit(
        "columns", columns, f"{name} has {columns:,} columns", "check its line ends, or remove columns"
    )
    message = f"{name} has {qualifier}{rows:,} rows of {columns:,} columns"
    check_limit("cells", rows * columns, message, "use fewer rows or columns")


def unique_names(cells: Iterable[object]) -> list[str]:
    """Turn header cells into distinct column names: `["a", "a", ""]` gives `["a", "a 2", "unnamed 3"]`."""
    names: dict[str, None] = {}
    for number, cell in enumerate(cells, 1):
        name = normalise_whitespace(str(cell))
        if not name or name in names:
            name = f"{name or 'unnamed'} {number}"
        names[name] = None
    return list(names)


class Layout(NamedTuple):
    """The header of a CSV file or sheet, and the line on which its data begin."""

    cells: list[str]
    #: None for a table without a header, whose `cells` are numbers
    header_line: int | None
    #: the first line after the header, its titles and its units
    first_line: int
    #: the first line from there on that is not empty
    first_row_line: int
    #: the number of cells in a whole row. It differs from the header's if only one ends with a delimiter.
    row_width: int
    notes: list[str]


def grid_of_rows(name: str, rows: Callable[[], Rows], options: ReadOptions) -> Grid:
    """Find the header and the data in the rows of a sheet. See `find_layout` for the arguments."""
    return grid_of_body(name, find_layout(name, rows, options), lambda _: rows(), options)


def find_layout(name: str, rows: Callable[[], Rows], options: ReadOptions) -> Layout:
    """Find the header in the first rows of a CSV file or sheet, skipping titles.

    Each call of `rows` yields `(line number, cells)` for the non-empty rows. `name` names the file in
    messages.

    Raises:
        ValueError: the file is empty, or lacks the line of the option `header`.
    """
    with closing(rows()) as reading:
        first_rows = [row for row in islice(reading, 100 + (options.header or 0)) if row[1]]
    if not first_rows:
        raise ValueError(f"{name} is empty")
    header, begin = _find_header(first_rows, options)
    if header is None and options.header:
        raise option_error("header", f"is {options.header}, but that line of {name} is empty")
    if header is None:
        header_line = None
        cells = [str(number + 1) for number in range(len(first_rows[begin][1]))]
    else:
        header_line, cells = first_rows[header]
    notes = []
    if header is not None and _has_unnamed_row_labels(cells, first_rows[begin:]):
        cells = ["", *cells]
        notes.append(
            "the header is one cell shorter than the rows, so each row's first cell is read as the row name"
        )
    if header is None and options.header is None:
        notes.append(
            "there is no header, so the columns are named 1, 2 and so on. If there is one, set 'header'"
        )
    if begin > (header is not None) and options.header is None and begin < len(first_rows):
        notes.append(f"the data rows start on line {first_rows[begin][0]}. If that is wrong, set 'header'")
    first_line = first_rows[begin - 1][0] + 1 if begin else 1
    first_row_line = first_rows[min(begin, len(first_rows) - 1)][0]
    return Layout(
        cells, header_line, first_line, first_row_line, _row_width(cells, first_rows[begin:]), notes
    )


def _row_width(header: list[str], rows: Sequence[Row]) -> int:
    """Return the usual number of cells in these rows, unless they lack a column that the header names."""
    usual = Counter(len(cells) for _, cells in rows).most_common(1)[0][0] if len(rows) > 2 else len(header)
    return len(header) if any(header[usual:]) else usual


def grid_of_body(
    name: str,
    layout: Layout,
    rows: Callable[[Body], Generator[Any]],
    options: ReadOptions,
) -> Grid:
    """Return the data rows of a CSV file or sheet, without its totals.

    Each call of `rows` yields `(line number, cells)` for the non-empty rows. It may join many data rows into
    one `Block`. A row without any cells stands for a torn line.
    """

    def is_above_data(row: Row | Block) -> bool:
        return not isinstance(row, Block) and row[0] < layout.first_line

    def chunks() -> Iterator[Chunk]:
        """Read the data rows from the start, and yield `(line numbers, columns)` for each chunk of rows."""
        size = chunk_rows(len(layout.cells))
        header = None if layout.header_line is None else layout.cells
        body = Body(layout.first_row_line + size // 5, size - size // 5, len(layout.cells), header)
        with closing(rows(body)) as reading:
            items: Iterator[Row | Block] = dropwhile(is_above_data, reading)
            if options.skips_bad_lines:
                items = _with_torn_lines_emptied(items, layout, grid)
            group: Any
            for kind, group in groupby(_data_rows(items, header, grid), type):
                if kind is Block:
                    yield from ((each.lines, each.columns) for each in group)
                while block := list(islice(group, size)):
                    yield [line for line, _ in block], list(zip(*(row for _, row in block), strict=True))

    grid = Grid(name, unique_names(layout.cells), chunks)
    for note in layout.notes:
        grid.note(note)
    return grid


def _find_header(first_rows: Sequence[Row], options: ReadOptions) -> tuple[int | None, int]:
    """Return the indices in `first_rows` of a table's header, or None without one, and of its first data row.

    Both are guessed from the cells, unless the option `header` gives the line.
    """
    if options.header is None:
        return _guess_header(first_rows, options)
    header = next((at for at, (line, _) in enumerate(first_rows) if line == options.header), None)
    return (None, 0) if header is None else (header, header + 1)


def _guess_header(first_rows: Sequence[Row], options: ReadOptions) -> tuple[int | None, int]:
    """Guess the result of `_find_header` from the cells."""
    rows = [{at: cell for at, cell in enumerate(row) if cell.lower() not in UNKNOWN} for _, row in first_rows]
    lower_rows = rows[len(rows) // 2 :][-20:]
    votes = Counter[int]()
    for row in lower_rows:
        votes.update({at: 1 if is_number_or_date(cell) else -1 for at, cell in row.items()})
    numeric_columns = {at for at, vote in votes.items() if vote > 0}
    usual_width = sorted(map(len, lower_rows))[len(lower_rows) // 2]

    def numeric_flags(row_index: int) -> list[bool]:
        """Return, for each filled cell of a row in a mostly numeric column, whether it is a
        number or a date.
        """
        return [
            is_number_or_date(cell) for column, cell in rows[row_index].items() if column in numeric_columns
        ]

    def is_data(row_index: int) -> bool:
        """Return True if a row looks like data, not a title or header: it is full, with numbers where
        expected.
        """
        full = len(rows[row_index]) >= usual_width
        looks_like_header = _is_counting_header(
            rows[row_index], numeric_columns, rows[row_index + 1 : row_index + 3]
        ) or _is_rising_number_header(rows[row_index], numeric_columns, rows[row_index + 1 :])
        return full and all(numeric_flags(row_index)) and not looks_like_header

    first = next(filter(is_data, range(len(rows))), len(rows) - 1)
    target_keys = {key_of(name) for name in listed(options.target) if not is_number_or_date(str(name))}
    rows_naming_target = [
        at for at in range(len(rows)) if target_keys and target_keys <= set(map(key_of, rows[at].values()))
    ]
    above = [
        at
        for at in range(first + (not numeric_columns))
        if 2 * len(rows[at]) > usual_width and (len(rows[at]) >= usual_width or not any(numeric_flags(at)))
    ]
    candidates = [at for at in rows_naming_target if 2 * len(rows[at]) > usual_width] or above
    if not candidates:
        return None, next(
            (at for at in range(first) if len(first_rows[at][1]) >= usual_width and any(numeric_flags(at))),
            first,
        )
    header = max(candidates, key=lambda at: min(usual_width, len(set(rows[at].values()))))
    if not numeric_columns and len(rows) > 9 and not rows_naming_target:
        repeated = (any(row.get(at) == cell for row in lower_rows) for at, cell in rows[header].items())
        if 2 * sum(repeated) >= len(rows[header]):
            return None, header
    below = header + 1
    has_units_row = below < first and all(
        at in numeric_columns and not re.search(r"\b\d", cell) for at, cell in rows[below].items()
    )
    return header, below + has_units_row


def _is_counting_header(
    row: dict[int, str], numeric_columns: set[int], following: Sequence[dict[int, str]]
) -> bool:
    """Guess whether a row is a header of consecutive integers, such as 0, 1, 2 or 2019, 2020.

    It is not if one of the `following` rows counts up too. Rows map column indices to cells.
    """
    cells = [cell for at, cell in row.items() if at in numeric_columns]
    if len(cells) < 2 or not all(map(str.isdecimal, cells)):
        return False
    first = int(cells[0])
    are_consecutive = list(map(int, cells)) == list(range(first, first + len(cells)))
    fractions = not all(other.get(at, "0").isdecimal() for other in following for at in numeric_columns)
    plausible = 1900 < first < 2100 or (first <= 1 and (fractions or len(cells) > 3))
    return (
        are_consecutive
        and plausible
        and not any(_is_counting_header(other, numeric_columns, ()) for other in following)
    )


def _is_rising_number_header(
    row: dict[int, str], numeric_columns: set[int], following: Sequence[dict[int, str]]
) -> bool:
    """Guess whether a row is a header with rising numbers as names, such as `species, 400, 410, 420`.

    Its words must not occur among the categories in the `following` rows. Rows map column indices to
    cells.
    """
    numbers = [parse_number(cell)[0].get(".", 0) for at, cell in row.items() if at in numeric_columns]
    words = [
        (cell, {other.get(at) for other in following})
        for at, cell in row.items()
        if at not in numeric_columns
    ]
    are_words_new = all(cell not in below and 5 * len(below) <= len(following) > 0 for cell, below in words)
    return bool(words) and are_words_new and len(numbers) > 1 and numbers == sorted(set(numbers))


def _has_unnamed_row_labels(header: list[str], rows: Sequence[Row]) -> bool:
    """Return True if each row has one cell more than the header and begins with a unique label,
    as R writes.
    """
    longer = all(len(cells) == len(header) + 1 for _, cells in rows) and any(cells[-1] for _, cells in rows)
    return longer and len({cells[0] for _, cells in rows}) == len(rows) > 2


def _with_torn_lines_emptied(
    rows: Iterable[Row | Block], layout: Layout, grid: Grid
) -> Iterator[Row | Block]:
    """Replace each row with too few or too many cells by empty cells, and record it in `grid.torn_lines`."""
    width = len(grid.names)
    for item in rows:
        if not isinstance(item, Block):
            line, cells = item
            is_comment = 0 < len(cells) < width and cells[0].startswith("#")
            is_long = any(cells[width:])
            if is_long or not (len(cells) == layout.row_width or is_comment or cells == layout.cells):
                grid.torn_lines[line] = not is_long
                item = (line, [""] * width)
        yield item


def _data_rows(rows: Iterable[Row | Block], header: list[str] | None, grid: Grid) -> Iterator[Row | Block]:
    """Yield a table's data rows, padded to its width, without repeated headers, comments and closing totals.

    Notes on short rows and totals are added to `grid`. Raise ValueError for a row with too many cells.
    """
    width = len(grid.names)
    noted_short_row = False
    previous_line = 0
    totals = Counter[str]()
    #: the latest rows, as long as they may be the end
    possible_footer: list[Row] = []
    for item in rows:
        if isinstance(item, Block):
            yield from possible_footer
            yield item
            possible_footer = []
            previous_line = item.lines[-1]
            totals = totals + item.totals
            continue
        line, cells = item
        if any(cells[width:]):
            raise ValueError(
                f"line {line} of {grid.name} has {len(cells)} cells, and the table has {width} columns; put "
                f"cells that contain {grid.delimiter!r} in quotes, or set 'delimiter' or 'header'. "
                "For a log with torn lines, write 'bad_lines: skip'"
            )
        if cells == header or (len(cells) < width and cells[0].startswith("#")):
            continue
        follows_gap = bool(possible_footer) or line > previous_line + 1 > 1
        previous_line = line
        if len(cells) == width:
            row = (line, cells)
        else:
            row = (line, (cells + [""] * width)[:width])
        total = next(filter(TOTAL.fullmatch, cells[:3] + cells[-1:]), None)
        if total:
            totals[total] += 1
        remark = (
            follows_gap
            and width > 1
            and not any(cells[1:])
            and " " in cells[0]
            and not is_number_or_date(cells[0])
        )
        if len(possible_footer) < 20 and (remark or (total and totals[total] == 1)):
            possible_footer.append(row)
            continue
        if len(cells) < width and not noted_short_row:
            noted_short_row = True
            grid.note(f"line {line} is the first with too few cells; its last columns are treated as missing")
        yield from possible_footer
        yield row
        possible_footer.clear()
    if possible_footer:
        grid.note(f"the totals or remarks from line {possible_footer[0][0]} on were ignored")
    for total, count in totals.items():
        if count > 1 and "total" in total.lower():
            grid.note(f"{count:,} rows with {total!r} are read as samples; remove them if they are summaries")
