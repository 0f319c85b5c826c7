"""The rows of CSV and TSV files."""

from __future__ import annotations

import csv
import re
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from itertools import islice
from pathlib import Path
from typing import Any

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.tables.csv_blocks import read_block
from roleml.library.data.tables.file_ends import Tail, open_text
from roleml.library.data.tables.grid import Block, Body, Grid, check_size, find_layout, grid_of_body
from roleml.library.data.tables.text_file import TextFile, split_lines
from roleml.library.data.tables.values import is_number_or_date
from roleml.shared.errors import option_error
from roleml.shared.limits import LIMITS

#: the number of characters that are read at once
_BLOCK_CHARACTERS = 1 << 21
#: A block that the fast parser refuses is cut into this many slices, which are tried one by one.
_SLICES_PER_BLOCK = 16
#: a cell such as `"Yes" she said` shows that the quotes of a TSV file are a part of its texts
_QUOTATION = re.compile(r'(^|\t)"[^"\t]+" *[^"\s]')


def read_delimited(path: Path, options: ReadOptions, tail: Tail | None = None) -> Grid:
    """Detect the format and the header of a CSV or TSV file, and return its unparsed cells, or its `tail`."""
    file, end = open_text(path, options, tail)
    reader = _reader_for(file, options, checks_size=tail is None)
    layout = find_layout(str(path), reader.rows, options)
    if options.skips_bad_lines:
        file.require_decodable_header(layout.first_line, reader.delimiter, len(layout.cells))
    rows_before = 0
    if end is not None:
        lines_before, rows_before = end.count_before(layout.first_line, layout.header_line, reader.delimiter)
        reader = replace(reader, file=end.text, first_line=lines_before + 1)
    grid = grid_of_body(str(path), layout, reader.rows, options)
    grid.delimiter = reader.delimiter
    grid.rows_before = rows_before
    return grid


def _reader_for(file: TextFile, options: ReadOptions, *, checks_size: bool) -> _CsvReader:
    """Detect the delimiter and the quoting of a file."""
    path = file.path
    with closing(file.lines()) as lines:
        first_lines = list(islice(lines, 100))
    if checks_size:
        _check_estimated_size(path, first_lines, options.delimiter)
    if len(first_lines) == 1 and len(first_lines[0]) > _BLOCK_CHARACTERS and options.header is None:
        raise ValueError(
            f"{path} is one line of {len(first_lines[0]):,} characters; write a row on each line"
        )
    if first_lines:
        sep_line = re.fullmatch(r'"?sep=(.)"?[\r\n]*', first_lines[0])
    else:
        sep_line = None
    if options.delimiter:
        delimiter = options.delimiter
    elif sep_line:
        delimiter = sep_line[1]
    else:
        delimiter = _find_delimiter(first_lines)
    if delimiter in ("tab", "\\t"):
        delimiter = "\t"
    if len(delimiter) != 1:
        raise option_error("delimiter", f"is {delimiter!r}; write one character, or 'tab'")
    csv.field_size_limit(max(csv.field_size_limit(), LIMITS["line length"].most))  # for long texts
    literal = delimiter == "\t" and any(map(_QUOTATION.search, file.lines_with('"')))
    escaped = not literal and _has_escapes(file, delimiter)
    size = _block_size(first_lines)
    return _CsvReader(file, delimiter, size, literal, escaped, bool(sep_line), options.skips_bad_lines)


def _block_size(first_lines: Sequence[str]) -> int:
    """Return the number of characters to parse at once, given a file's first 100 lines.

    Each column of a block has a fixed cost. So a block of a wide table has 1,000 rows, unless those take too
    much memory, and at least 100.
    """
    hundred_rows = sum(map(len, first_lines))
    return max(_BLOCK_CHARACTERS, hundred_rows, min(10 * hundred_rows, 16 * _BLOCK_CHARACTERS))


def _check_estimated_size(path: Path, first_lines: Sequence[str], delimiter: str | None) -> None:
    """Estimate a CSV file's columns and rows from its first lines.

    Raise ValueError if they exceed the limits.
    """
    if delimiter and len(delimiter) == 1:
        delimiters = delimiter
    else:
        delimiters = "\t;,|"
    longest = re.sub('"[^"]*"', "", max(first_lines, key=len, default=""))
    columns = 1 + max(map(longest.count, delimiters))
    check_size(str(path), 0, columns)
    if len(first_lines) > 99:
        rows = path.stat().st_size * len(first_lines[1:]) // max(sum(map(len, first_lines[1:])), 1)
    else:
        rows = 0
    if rows * columns > 4 * LIMITS["cells"].most:  # later lines may be longer; else the rows are counted
        check_size(str(path), rows, columns, "about ")


class _Lines:
    """The lines of a file that comes in blocks of text. Iterating takes them one by one, for `csv.reader`."""

    def __init__(self, texts: Iterator[str], number: int, *, keeps_back_last: bool) -> None:
        """With `keeps_back_last`, the `texts` lack a last line that has no line end."""
        self.texts = self._finished(texts) if keeps_back_last else texts
        #: the number of the line with which the next row begins
        self.number = number
        #: the lines that are read from the file, but not parsed yet
        self.waiting = deque[str]()
        #: the lines of the current row
        self.taken: list[str] = []
        self.has_unfinished_line = False

    def __iter__(self) -> Iterator[str]:
        while True:
            while self.waiting:
                self.taken.append(self.waiting.popleft())
                yield self.taken[-1]
            following = next(self.texts, None)
            if following is None:
                return
            self.waiting.extend(split_lines(following))  # a cell in quotes goes on in the next block

    def skip(self, count: int) -> None:
        """Remove waiting lines that were parsed in another way."""
        rest = list(islice(self.waiting, count, None))
        self.waiting.clear()
        self.waiting.extend(rest)
        self.number += count

    def _finished(self, texts: Iterator[str]) -> Iterator[str]:
        for text in texts:
            end = max(text.rfind("\n"), text.rfind("\r")) + 1
            if end:
                yield text[:end]
            if end < len(text):
                self.has_unfinished_line = not text[end:].isspace()
                return  # the rest of this line may be written by now


@dataclass
class _CsvReader:
    """A reader for a CSV file whose delimiter and quoting are known."""

    file: TextFile
    delimiter: str
    #: the characters of a block
    size: int
    #: quotes are a part of the cells
    literal: bool
    #: a backslash keeps a quote inside its cell
    escaped: bool
    #: the first line names the delimiter
    stated: bool
    #: True if a line with a wrong quote, and a last line without its end, are rows without cells
    marks_bad_lines: bool
    #: the number of the first line of `file`
    first_line: int = 1

    def rows(self, body: Body | None = None) -> Generator[Any]:
        """Yield `(line number, cells)` for each non-empty row of the CSV file.

        If `body` says where the data rows begin, runs of regular lines from there on are parsed at once,
        which is faster. Each run is yielded as one `Block` of columns.
        """
        with closing(self.file.blocks(self.size)) as blocks:
            texts = map(_with_doubled_quotes, blocks) if self.escaped else blocks
            lines = _Lines(texts, self.first_line, keeps_back_last=self.marks_bad_lines)
            for text in lines.texts:
                if body and lines.number == self.first_line and len(text) < self.size:
                    body = body._replace(first=body.first + body.small)
                block = (
                    self._parse_block(text, lines.number, body)
                    if body and lines.number >= body.first
                    else None
                )
                if block:
                    yield block
                    lines.number = block.lines.stop
                else:
                    lines.waiting.extend(split_lines(text))
                    yield from self._waiting_rows(lines, body)
            if lines.has_unfinished_line:
                yield lines.number, []

    def _waiting_rows(self, lines: _Lines, body: Body | None) -> Iterator[Any]:
        """Yield the rows of the waiting lines: as a `Block` for each regular slice, and else one by one."""
        waiting = lines.waiting
        reader = self._build_csv_reader(iter(lines))
        step = len(waiting) // _SLICES_PER_BLOCK + 1
        slow_until_line = lines.number
        size = len(waiting) if body and lines.number < body.first else step  # the rest is not tried yet
        while waiting:
            line = lines.number
            if body and line >= max(body.first, slow_until_line):
                next_lines = list(islice(waiting, size))
                size = step
                block = self._parse_block("".join(next_lines), line, body)
                if block:
                    yield block
                    lines.skip(len(next_lines))
                    continue
                slow_until_line = line + step
            lines.taken.clear()
            try:
                cells = self._next_row(reader, line)
            except csv.Error as error:
                if not self.marks_bad_lines:
                    raise ValueError(
                        f"line {line} of {self.file.path} has a wrong quote ({error}); put the cell in "
                        'quotes, and write "" for a quote inside it'
                    ) from error
                yield line, []
                waiting.extendleft(reversed(lines.taken[1:]))  # the open quote has swallowed them
                lines.number += 1
                reader = self._build_csv_reader(iter(lines))
                continue
            if cells:
                yield line, cells
            lines.number += len(lines.taken)

    def _parse_block(self, text: str, first_line: int, body: Body) -> Block | None:
        """Parse the CSV lines in `text` at once into columns, or return None if they must be read one by one.

        `body` has the table's width and header.
        """
        columns = read_block(text, self.delimiter, body.width, quotes=not self.literal)
        if columns:
            return body.block(first_line, columns)
        return None

    def _build_csv_reader(self, lines: Iterator[str]) -> Any:
        """Return a strict `csv.reader` over `lines`, with this file's delimiter and quoting."""
        delimiter = self.delimiter
        # a space may follow a closing quote
        spaces = re.compile(rf'(?<=[^"]") +(?={re.escape(delimiter)}|[\r\n]*$)')
        if delimiter != " ":
            lines = (spaces.sub("", line) if '" ' in line else line for line in lines)
        return csv.reader(
            lines,
            delimiter=delimiter,
            skipinitialspace=True,
            quoting=csv.QUOTE_NONE if self.literal else csv.QUOTE_MINIMAL,
            strict=True,
        )

    def _next_row(self, reader: Any, line_number: int) -> list[str] | None:
        """Return the stripped cells of the next row of a `csv.reader`.

        Return None for an empty row, a Markdown code fence or a `sep=` line. Raise `csv.Error` for a
        misplaced quote.
        """
        cells = list(map(str.strip, next(reader)))
        is_code_fence = len(cells) == 1 and cells[0].startswith("```")
        if any(cells) and not is_code_fence and not (self.stated and line_number == 1):
            return cells
        return None


def _has_escapes(file: TextFile, delimiter: str) -> bool:
    """Return True if a CSV file escapes its quotes with a backslash, as MySQL does, instead of
    doubling them.
    """

    def parses(rewrite_line: Callable[[str], str]) -> bool:
        """Return True if the whole file is valid CSV after `rewrite_line` is applied to each line."""
        with closing(file.lines()) as lines:
            try:
                deque(csv.reader(map(rewrite_line, lines), delimiter=delimiter, strict=True), maxlen=0)
            except csv.Error:
                return False
        return True

    occurs = any('\\"' in line for line in file.lines_with("\\"))
    return occurs and not parses(str) and parses(_with_doubled_quotes)


def _with_doubled_quotes(line: str) -> str:
    """Rewrite backslash-escaped quotes as the doubled quotes of standard CSV, and unescape backslashes."""
    return re.sub(r'\\(["\\])', lambda match: '""' if match[1] == '"' else match[1], line)


def _find_delimiter(lines: Sequence[str]) -> str:
    """Return the delimiter that gives most lines the same number of cells."""

    def count_consistent_rows(delimiter: str) -> int:
        """Count the lines that this delimiter splits into the most common number of cells.

        Return 0 unless it splits more than half of the lines.
        """
        try:
            rows = list(csv.reader(filter(str.strip, lines), delimiter=delimiter, skipinitialspace=True))
        except csv.Error:
            return 0
        widths = Counter(len(row) for row in rows if len(row) > 1)
        if 2 * widths.total() > len(rows):
            return max(widths.values())
        return 0

    best = max("\t;,|", key=count_consistent_rows)
    if count_consistent_rows(best):
        return best
    words = " ".join(lines[-5:]).replace('"', "").split()
    if count_consistent_rows(" ") and 2 * sum(map(is_number_or_date, words)) >= len(words):
        return " "
    return ","
