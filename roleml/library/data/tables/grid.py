"""The cells of a table, found among its title, header, empty rows and totals."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import groupby, islice
from typing import Any, NamedTuple

import numpy as np

from roleml.library.data.options import ReadOptions, listed
from roleml.library.data.sources import Array, key_of, tidy
from roleml.library.data.tables.cells import Cells, Words
from roleml.library.data.tables.values import UNKNOWN, is_value, number_of
from roleml.shared.errors import option_error
from roleml.shared.limits import check_limit
from roleml.shared.text_files import TOTAL

__all__ = [
    "Block",
    "Body",
    "Chunk",
    "Grid",
    "Rows",
    "check_size",
    "chunk_rows",
    "grid_of_rows",
    "unique_names",
]

#: the number of a line, and its cells
Row = tuple[int, list[str]]
Rows = Generator[Row, None, None]
#: the numbers of some lines, and their cells by column: strings, `Cells`, or an array of numbers
Chunk = tuple[Sequence[int], Sequence[Any]]


@dataclass
class Grid:
    """The cells of one file or object, which can be read several times."""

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
    #: the columns that the rules of a site have removed
    withheld: list[str] = field(default_factory=list)

    def note(self, text: str) -> None:
        """Add a note, once for all passes."""
        line = f"{self.name}: {text}"
        if line not in self.notes:
            self.notes.append(line)


class Block(NamedTuple):
    """Consecutive lines that are all ordinary rows, and how many of them have each word for a total."""

    lines: range
    columns: Sequence[Cells]
    totals: Counter[str]


class Body(NamedTuple):
    """The lines of a file, from `first` on, that its reader may return in blocks instead of rows."""

    first: int
    #: so many lines after `first` are still rows if the file is small, so that it needs no library
    small: int
    width: int
    header: list[str] | None

    def block(self, line: int, columns: Sequence[Cells]) -> Block | None:
        """Return the cells from a line on as a block, or None if a row may have to be left out."""
        empty = repeated = np.ones(len(columns[0]), bool)
        for at, column in enumerate(columns):
            if empty.any():
                empty = empty & column.may_be("")
            if self.header and repeated.any():
                repeated = repeated & column.may_be(self.header[at])
        if empty.any() or (self.header and repeated.any()):
            return None
        found: Array = np.full(len(empty), -1)
        names: list[str] = []
        for cells in (each.parsed() for each in [*columns[:3], columns[-1]]):
            if isinstance(cells, Words):
                for word in filter(TOTAL.fullmatch, cells.words):
                    found[(cells.codes == cells.words.index(word)) & (found < 0)] = len(names)
                    names.append(word)
        totals = Counter(names[at] for at in found[found >= 0].tolist())
        is_total = found[-1] >= 0 and totals[names[found[-1]]] == 1
        if is_total or (len(columns) > 1 and all(each.may_be("")[-1] for each in columns[1:])):
            return None  # these may be the end of the table
        return Block(range(line, line + len(empty)), columns, totals)


def chunk_rows(width: int) -> int:
    """Return the number of rows that are read at once."""
    return max(100, 50_000 // max(width, 1))


def check_size(name: str, rows: int, columns: int, bound: str = "") -> None:
    """Raise ValueError if a table is beyond a limit. `bound` says how well its rows are known."""
    check_limit(
        "columns", columns, f"{name} has {columns:,} columns", "check its line ends, or remove columns"
    )
    found = f"{name} has {bound}{rows:,} rows of {columns:,} columns"
    check_limit("cells", rows * columns, found, "use fewer rows or columns")


def unique_names(cells: Iterable[object]) -> list[str]:
    """Return the names of columns. Empty and repeated names get their position."""
    names: dict[str, None] = {}
    for number, cell in enumerate(cells, 1):
        name = tidy(str(cell))
        if not name or name in names:
            name = f"{name or 'unnamed'} {number}"
        names[name] = None
    return list(names)


def grid_of_rows(
    name: str,
    rows: Callable[[], Rows],
    options: ReadOptions,
    *,
    in_blocks: Callable[[Body], Generator[Row | Block, None, None]] | None = None,
) -> Grid:
    """Return the table in the rows of a file. `rows` yields those that are not empty.

    `in_blocks` yields the same rows, but may join those of the body to blocks, which is faster.

    Raises:
        ValueError: the file is empty, or lacks the line of the option `header`.
    """
    with closing(rows()) as reading:
        top = list(islice(reading, 100 + (options.header or 0)))
    if not top:
        raise ValueError(f"{name} is empty")
    header, begin = _find_header(top, options)
    if header is None and options.header:
        raise option_error("header", f"is {options.header}, but that line of {name} is empty")
    if header is None:
        cells = [str(number + 1) for number in range(len(top[begin][1]))]
    else:
        cells = top[header][1]
    shifted = header is not None and _lacks_first_name(cells, top[begin:])
    if shifted:
        cells = ["", *cells]

    def chunks() -> Iterator[Chunk]:
        size = chunk_rows(len(cells))
        names = None if header is None else cells
        first = top[min(begin, len(top) - 1)][0] + size // 5
        body = Body(first, size - size // 5, len(cells), names)
        reading = in_blocks(body) if in_blocks else rows()
        with closing(reading):
            found: Any
            for kind, found in groupby(_body(islice(reading, begin, None), names, grid), type):
                if kind is Block:
                    yield from ((each.lines, each.columns) for each in found)
                while block := list(islice(found, size)):
                    yield [line for line, _ in block], list(zip(*(row for _, row in block), strict=True))

    grid = Grid(name, unique_names(cells), chunks)
    if shifted:
        grid.note("the header is one cell shorter than the rows, so their first cell is read as their name")
    if header is None and options.header is None:
        grid.note("there is no header, so the columns are named 1, 2 and so on; else set 'header'")
    if begin > (header is not None) and options.header is None and begin < len(top):
        grid.note(f"the rows begin in line {top[begin][0]}; else set 'header'")
    return grid


def _find_header(top: Sequence[Row], options: ReadOptions) -> tuple[int | None, int]:
    """Return the positions of the header, if there is one, and of the first row of data."""
    if options.header is not None:
        given = next((at for at, (line, _) in enumerate(top) if line == options.header), None)
        if given is None:
            return None, 0
        return given, given + 1
    rows = [{at: cell for at, cell in enumerate(row) if cell.lower() not in UNKNOWN} for _, row in top]
    lower = rows[len(rows) // 2 :][-20:]
    votes = Counter[int]()
    for row in lower:
        votes.update({at: 1 if is_value(cell) else -1 for at, cell in row.items()})
    typed = {at for at, vote in votes.items() if vote > 0}
    usual = sorted(map(len, lower))[len(lower) // 2]

    def values(at: int) -> list[bool]:
        return [is_value(cell) for column, cell in rows[at].items() if column in typed]

    def is_data(at: int) -> bool:
        full = len(rows[at]) >= usual
        names = _counts_up(rows[at], typed, rows[at + 1 : at + 3]) or _stands_out(
            rows[at], typed, rows[at + 1 :]
        )
        return full and all(values(at)) and not names

    first = next(filter(is_data, range(len(rows))), len(rows) - 1)
    wanted = {key_of(name) for name in listed(options.target) if not is_value(str(name))}
    named = [at for at in range(len(rows)) if wanted and wanted <= set(map(key_of, rows[at].values()))]
    above = [
        at
        for at in range(first + (not typed))
        if 2 * len(rows[at]) > usual and (len(rows[at]) >= usual or not any(values(at)))
    ]
    found = [at for at in named if 2 * len(rows[at]) > usual] or above
    if not found:
        return None, next((at for at in range(first) if len(top[at][1]) >= usual and any(values(at))), first)
    header = max(found, key=lambda at: min(usual, len(set(rows[at].values()))))
    if not typed and len(rows) > 9 and not named:
        repeated = (any(row.get(at) == cell for row in lower) for at, cell in rows[header].items())
        if 2 * sum(repeated) >= len(rows[header]):
            return None, header
    below = header + 1
    units = below < first and all(
        at in typed and not re.search(r"\b\d", cell) for at, cell in rows[below].items()
    )
    return header, below + units


def _counts_up(row: dict[int, str], typed: set[int], following: Sequence[dict[int, str]]) -> bool:
    """Tell whether a row has names such as 0, 1, 2 or 2019, 2020, unlike the following rows."""
    cells = [cell for at, cell in row.items() if at in typed]
    if len(cells) < 2 or not all(map(str.isdecimal, cells)):
        return False
    first = int(cells[0])
    counts = list(map(int, cells)) == list(range(first, first + len(cells)))
    fractions = not all(other.get(at, "0").isdecimal() for other in following for at in typed)
    plausible = 1900 < first < 2100 or (first <= 1 and (fractions or len(cells) > 3))
    return counts and plausible and not any(_counts_up(other, typed, ()) for other in following)


def _stands_out(row: dict[int, str], typed: set[int], following: Sequence[dict[int, str]]) -> bool:
    """Tell whether a row has rising numbers, such as wavelengths, beside words that are not categories."""
    numbers = [number_of(cell)[0].get(".", 0) for at, cell in row.items() if at in typed]
    words = [(cell, {other.get(at) for other in following}) for at, cell in row.items() if at not in typed]
    new = all(cell not in below and 5 * len(below) <= len(following) > 0 for cell, below in words)
    return bool(words) and new and len(numbers) > 1 and numbers == sorted(set(numbers))


def _lacks_first_name(header: list[str], rows: Sequence[Row]) -> bool:
    """Tell whether each row begins with its own name, for which R writes no cell in the header."""
    longer = all(len(cells) == len(header) + 1 for _, cells in rows) and any(cells[-1] for _, cells in rows)
    return longer and len({cells[0] for _, cells in rows}) == len(rows) > 2


def _body(rows: Iterable[Row | Block], header: list[str] | None, grid: Grid) -> Iterator[Row | Block]:
    """Yield the rows with equally many cells, without repeated headers, and totals and remarks at the end."""
    width = len(grid.names)
    short = False
    previous = 0
    totals = Counter[str]()
    #: the latest rows, as long as they may be the end
    end: list[Row] = []
    for each in rows:
        if isinstance(each, Block):
            yield from end
            yield each
            end = []
            previous = each.lines[-1]
            totals = totals + each.totals
            continue
        line, cells = each
        if any(cells[width:]):
            raise ValueError(
                f"line {line} of {grid.name} has {len(cells)} cells, and the table has {width} columns; put "
                f"cells that contain {grid.delimiter!r} in quotes, or set 'delimiter' or 'header'"
            )
        if cells == header or (len(cells) < width and cells[0].startswith("#")):
            continue
        apart = bool(end) or line > previous + 1 > 1
        previous = line
        if len(cells) == width:
            row = (line, cells)
        else:
            row = (line, (cells + [""] * width)[:width])
        total = next(filter(TOTAL.fullmatch, cells[:3] + cells[-1:]), None)
        if total:
            totals[total] += 1
        remark = apart and width > 1 and not any(cells[1:]) and " " in cells[0] and not is_value(cells[0])
        if len(end) < 20 and (remark or (total and totals[total] == 1)):
            end.append(row)
            continue
        if len(cells) < width and not short:
            short = True
            grid.note(f"line {line} is the first with too few cells; its last columns count as missing")
        yield from end
        yield row
        end.clear()
    if end:
        grid.note(f"the totals or remarks from line {end[0][0]} on are left out")
    for total, count in totals.items():
        if count > 1 and "total" in total.lower():
            grid.note(f"{count:,} rows with {total!r} are read as samples; remove them if they are summaries")
