"""Text files: their encoding, and the rows of CSV and TSV."""

from __future__ import annotations

import codecs
import csv
import gzip
import io
import re
import zlib
from collections import Counter, deque
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.tables.csv_blocks import read_block
from roleml.library.data.tables.grid import Block, Body, Grid, check_size, grid_of_rows
from roleml.library.data.tables.values import is_number_or_date
from roleml.shared.errors import option_error
from roleml.shared.limits import LIMITS, check_limit

_BYTE_ORDER_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
    codecs.BOM_UTF8: "utf-8",
}
#: the headers of zip, xls, Parquet, Arrow, PNG, HDF5, JPEG, npy, gzip, bzip2, xz, zstd, SQLite, PDF and tar
_BINARY = re.compile(
    rb"PK\x03\x04|\xd0\xcf\x11\xe0|PAR1\x15|ARROW1\0|\x89|\xff\xd8|\x93N|\x1f\x8b|BZh\d1AY|\xfd7z"
    rb"|\(\xb5/\xfd|SQLite format|%PDF-|(?s:.{257})ustar(?:  )?\0"
)
#: the number of characters that are read at once
_BLOCK_CHARACTERS = 1 << 21
#: A block that the fast parser refuses is cut into this many slices, which are tried one by one.
_SLICES_PER_BLOCK = 16
#: in Western text, other bytes than ASCII stand alone or in pairs, and no symbol is inside a word
_NOT_WESTERN = re.compile(
    rb"[\x80-\xff]{4}|[\x81\x8d\x8f\x90\x9d]|[\xc0-\xff]{3}|[a-z][\xb3\xb9\xbf\x9f][a-z]"
)
#: a cell such as `"Yes" she said` shows that the quotes of a TSV file are a part of its texts
_QUOTATION = re.compile(r'(^|\t)"[^"\t]+" *[^"\s]')


class TextFile:
    """A text file in any encoding, which may be compressed with gzip."""

    def __init__(self, path: Path, encoding: str | None) -> None:
        """Remember a text file, and detect its encoding if `encoding` is None."""
        self.path = path
        self.encoding = encoding or self._find_encoding()
        self.notes = []
        if self.encoding == "cp1252" != encoding:
            self.notes.append(
                f"{path} is read as Western European text (cp1252). If that is wrong, set 'encoding'"
            )

    def lines(self) -> Generator[str, None, None]:
        """Yield the lines with their ends. Raises ValueError if the file has another encoding."""
        with closing(self.blocks(1 << 16)) as blocks:
            for block in blocks:
                yield from _split_lines(block)

    def blocks(self, size: int) -> Generator[str, None, None]:
        """Yield the file's text in blocks of about `size` characters, each ending at the end of a line.

        Byte order marks and NUL characters are removed. Raise ValueError if the file has another encoding.
        """
        try:
            with self._open() as file, io.TextIOWrapper(file, self.encoding, newline="") as text:
                while block := text.read(size):
                    block += self._rest_of_line(text, block)
                    if "\ufeff" in block:
                        block = re.sub("(?<![^\r\n])\ufeff+", "", block)
                    if "\0" in block:
                        block = block.replace("\0", "")
                    yield block.removesuffix("\x1a")  # DOS ends files so
        except (UnicodeError, LookupError) as error:
            raise ValueError(f"{self.path} cannot be read as {self.encoding}; set 'encoding'") from error

    def _rest_of_line(self, stream: io.TextIOWrapper, block: str) -> str:
        """Read and return the rest of the line in which `block`, the text just read from `stream`, ends.

        Raise ValueError if the line is too long, except in a JSON document.
        """
        if ".json" in self.path.suffixes and block.lstrip("\ufeff \r\n").startswith(("[", "{")):
            return stream.readline()  # a whole document may be one line
        begun = len(block) - 1 - max(block.rfind("\n"), block.rfind("\r"))
        rest = stream.readline(LIMITS["line length"].most + 2)
        length = begun + len(rest.rstrip("\r\n"))
        check_limit(
            "line length", length, f"{self.path} has a line that is too long", "write a row on each line"
        )
        return rest

    def lines_with(self, character: str) -> Iterator[str]:
        """Yield the lines that contain the given ASCII character. This is quick if there are none."""
        with self._open() as file:
            if not any(character.encode() in block for block in iter(partial(file.read, 1 << 16), b"")):
                return
        with closing(self.lines()) as lines:
            yield from (line for line in lines if character in line)

    @contextmanager
    def _open(self) -> Iterator[Any]:
        """Open the file for reading bytes, decompressing a `.gz` file.

        Raise ValueError if that is damaged.
        """
        try:
            with gzip.open(self.path) if self.path.suffix.lower() == ".gz" else self.path.open("rb") as file:
                yield file
        except (gzip.BadGzipFile, EOFError, zlib.error) as error:
            raise ValueError(f"{self.path} is damaged: {error}") from error

    def _find_encoding(self) -> str:
        """Detect the file's encoding: UTF-8, UTF-16, UTF-32 or cp1252.

        Raise ValueError for a binary file, or for text that seems to use another code page.
        """
        with self._open() as file:
            block = file.read(1 << 20)
            for mark, encoding in _BYTE_ORDER_MARKS.items():
                if block.startswith(mark):
                    return encoding
            if _BINARY.match(block):
                raise ValueError(f"{self.path} is not a text file; unpack it, or save it as CSV or .xlsx")
            if 4 * block.count(0) > len(block):
                if block[1::2].count(0) > block[::2].count(0):
                    return "utf-16-le"
                return "utf-16-be"
            decoder = codecs.getincrementaldecoder("utf-8")()
            line_bytes = 0
            try:
                while _is_ascii(block, decoder) or decoder.decode(block, final=not block) or block:
                    if b"\n" in block or b"\r" in block:
                        line_bytes = 0
                    else:
                        line_bytes = line_bytes + len(block)
                    if line_bytes > LIMITS["line length"].most:  # `blocks` refuses it
                        break
                    block = file.read(1 << 20)
            except UnicodeDecodeError as error:
                if _NOT_WESTERN.search(block):
                    raise ValueError(
                        f"{self.path} is neither UTF-8 nor Western European text; set 'encoding' to its code "
                        "page: cp1250 (Central European), cp1251 (Cyrillic), cp1253 (Greek), cp932 "
                        "(Japanese), gbk (Chinese), cp949 (Korean) or another"
                    ) from error
                return "cp1252"
        return "utf-8"


def read_delimited(path: Path, options: ReadOptions) -> Grid:
    """Detect the encoding, delimiter, quoting and header of a CSV or TSV file, and return its
    unparsed cells.
    """
    file = TextFile(path, options.encoding)
    with closing(file.lines()) as lines:
        first_lines = list(islice(lines, 100))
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
    size = max(_BLOCK_CHARACTERS, sum(map(len, first_lines)))  # a block of a wide table still has many rows
    reader = _CsvReader(file, delimiter, size, literal=literal, escaped=escaped, stated=bool(sep_line))
    grid = grid_of_rows(str(path), reader.rows, options, in_blocks=reader.rows)
    grid.delimiter = delimiter
    grid.notes += file.notes
    return grid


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

    def rows(self, body: Body | None = None) -> Generator[Any, None, None]:
        """Yield `(line number, cells)` for each non-empty row of the CSV file.

        If `body` says where the data rows begin, runs of regular lines from there on are parsed at once,
        which is faster. Each run is yielded as one `Block` of columns.
        """
        with closing(self.file.blocks(self.size)) as blocks:
            texts: Iterator[str] = blocks
            if self.escaped:
                texts = map(_with_doubled_quotes, blocks)
            line = 1
            #: lines that are read from the file, but not parsed yet
            waiting = deque[str]()

            def lines() -> Iterator[str]:
                """Yield the buffered lines for `csv.reader`, and refill the buffer from the file when it is
                empty.
                """
                while True:
                    while waiting:
                        yield waiting.popleft()
                    following = next(texts, None)
                    if following is None:
                        return
                    waiting.extend(_split_lines(following))  # a cell in quotes goes on in the next block

            reader = self._build_csv_reader(lines())
            for text in texts:
                if body and line == 1 and len(text) < self.size:
                    body = body._replace(first=body.first + body.small)
                if body and line >= body.first:
                    block = self._parse_block(text, line, body)
                    if block:
                        yield block
                        line = block.lines.stop
                        continue
                waiting.extend(_split_lines(text))
                step = len(waiting) // _SLICES_PER_BLOCK + 1
                slow_until_line = line
                size = len(waiting) if body and line < body.first else step  # the rest is not tried yet
                while waiting:
                    if body and line >= max(body.first, slow_until_line):
                        next_lines = list(islice(waiting, size))
                        size = step
                        block = self._parse_block("".join(next_lines), line, body)
                        if block:
                            yield block
                            line = block.lines.stop
                            rest = list(islice(waiting, len(next_lines), None))
                            waiting.clear()
                            waiting.extend(rest)
                            continue
                        slow_until_line = line + step
                    before = reader.line_num
                    cells = self._next_row(reader, line)
                    if cells:
                        yield line, cells
                    line += reader.line_num - before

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

        Return None for an empty row, a Markdown code fence or a `sep=` line. Raise ValueError for a
        misplaced quote.
        """
        try:
            cells = list(map(str.strip, next(reader)))
        except csv.Error as error:
            raise ValueError(
                f"line {line_number} of {self.file.path} has a wrong quote ({error}); put the cell in "
                'quotes, and write "" for a quote inside it'
            ) from error
        is_code_fence = len(cells) == 1 and cells[0].startswith("```")
        if any(cells) and not is_code_fence and not (self.stated and line_number == 1):
            return cells
        return None


def _is_ascii(block: bytes, decoder: codecs.IncrementalDecoder) -> bool:
    """Return True if a block is non-empty ASCII, and the UTF-8 `decoder` is not in the middle of a character.

    Such a block is valid UTF-8, and this test is faster than decoding it.
    """
    return bool(block) and block.isascii() and not decoder.getstate()[0]


def _split_lines(text: str) -> Iterator[str]:
    """Iterate over the lines of a text, each with its original line ending."""
    return io.StringIO(text, newline="")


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
