"""A text file: its encoding, and its lines."""

from __future__ import annotations

import codecs
import gzip
import io
import os
import re
import zlib
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from itertools import chain, islice, takewhile
from pathlib import Path
from typing import Any, cast

from roleml.library.data.common.options import ReadOptions
from roleml.library.floors import SITE_ENCODING, is_at_site
from roleml.shared.errors import option_error
from roleml.shared.limits import LIMITS, check_limit
from roleml.shared.text_files import check_encoding

#: More bad lines than both of these mean that a file's format has changed.
FEW_BAD_LINES = 3
BAD_LINE_SHARE = 0.01
_BLOCK_CHARACTERS = 1 << 16
#: the bytes that show whether a file is text
_START_BYTES = 1 << 16
#: the headers of zip, xls, Parquet, Arrow, PNG, HDF5, JPEG, npy, gzip, bzip2, xz, zstd, SQLite, PDF and tar
_BINARY = re.compile(
    rb"PK\x03\x04|\xd0\xcf\x11\xe0|PAR1\x15|ARROW1\0|\x89PNG|\x89HDF|\xff\xd8\xff|\x93NUMPY|\x1f\x8b"
    rb"|BZh\d1AY|\xfd7z|\(\xb5/\xfd|SQLite format|%PDF-|(?s:.{257})ustar(?:  )?\0"
)
#: the zeros that a power cut may leave
_ZEROS = re.compile(rb"\0{16,}")
#: the sign that replaces undecodable bytes, and the name of the error handler that puts it there
_UNDECODABLE = "\udcff"
_MARK_UNDECODABLE = "roleml.mark_undecodable"
codecs.register_error(_MARK_UNDECODABLE, lambda error: (_UNDECODABLE, cast(UnicodeDecodeError, error).end))
_UNDECODABLE_LINE = re.compile(f"(?<![^\r\n])[^\r\n{_UNDECODABLE}]*{_UNDECODABLE}[^\r\n]*")


class TextFile:
    """A text file, which may be compressed with gzip. Its encoding is never guessed."""

    def __init__(
        self, path: Path, encoding: str, content: bytes | None = None, *, may_be_torn: bool = False
    ) -> None:
        """Remember a text file.

        Args:
            content: whole lines of the file, which are read in its place.
            may_be_torn: True if a line may end within a character.
        """
        self.path = path
        self.encoding = encoding
        self._content = content
        self._may_be_torn = may_be_torn

    def lines(self) -> Generator[str]:
        """Yield the lines with their ends. Raises ValueError if the file has another encoding."""
        with closing(self.blocks(_BLOCK_CHARACTERS)) as blocks:
            for block in blocks:
                yield from split_lines(block)

    def blocks(self, size: int) -> Generator[str]:
        """Yield the file's text in blocks of about `size` characters, each ending at the end of a line.

        Byte order marks and NUL characters are removed. Raise ValueError if the file has another encoding.
        """
        with closing(self._decoded_blocks(size)) as blocks:
            for block in blocks:
                if _UNDECODABLE in block:
                    block, count = _UNDECODABLE_LINE.subn("\ufffd", block)
                    if not (self._may_be_torn and are_few_lines(count, block.count("\n"))):
                        raise self._encoding_error(self._first_undecodable_line())
                if "\ufeff" in block:
                    block = re.sub("(?<![^\r\n])\ufeff+", "", block)
                if "\0" in block:
                    block = block.replace("\0", "")
                yield block.removesuffix("\x1a")  # DOS ends files so

    def require_decodable_header(self, first_row_line: int, delimiter: str, width: int) -> None:
        """Raise ValueError if a line above the rows cannot be decoded, and has `width` cells like a header.

        If that line were skipped as torn, a row would take the header's place.
        """
        with closing(self._decoded_blocks(_BLOCK_CHARACTERS)) as blocks:
            lines = chain.from_iterable(map(split_lines, blocks))
            for number, line in enumerate(islice(lines, first_row_line - 1), 1):
                if _UNDECODABLE in line and line.count(delimiter) >= width - 1:
                    raise self._encoding_error(number)

    def _decoded_blocks(self, size: int) -> Generator[str]:
        """Yield the text in blocks of whole lines, with `_UNDECODABLE` in place of invalid bytes."""
        with self._open() as file:
            start = file.read(_START_BYTES)
            if _BINARY.match(start):
                raise ValueError(f"{self.path} is not a text file; unpack it, or save it as CSV or .xlsx")
            if _has_wide_characters(start) and not is_wide(self.encoding):  # its zeros are valid UTF-8
                raise self._encoding_error(1)
            file.seek(0)
            with io.TextIOWrapper(file, self.encoding, _MARK_UNDECODABLE, newline="") as text:
                try:
                    while block := text.read(size):
                        yield block + self._rest_of_line(text, block)
                except UnicodeError as error:  # utf-16 and utf-32 need a byte order mark
                    raise self._encoding_error(1) from error

    def _first_undecodable_line(self) -> int:
        """Return the number of the first line with invalid bytes in the whole file."""
        with closing(TextFile(self.path, self.encoding)._decoded_blocks(_BLOCK_CHARACTERS)) as blocks:
            lines = chain.from_iterable(map(split_lines, blocks))
            return 1 + sum(1 for _ in takewhile(lambda line: _UNDECODABLE not in line, lines))

    def _encoding_error(self, line: int) -> ValueError:
        remedy = "save the file as UTF-8, or set 'encoding'"
        if is_at_site():
            remedy = "the site's owner has to save it as UTF-8, or set 'encoding' in the site's file"
        if not self.encoding.lower().startswith(("utf-8", "utf8")):
            remedy = "this 'encoding' may come from the run. Set it to the file's own, such as utf-8"
        return ValueError(
            f"line {line} of {self.path} cannot be read as {self.encoding}; {remedy}: cp1252 for Excel's CSV "
            "in Western Europe and America, cp1250 in Central Europe, or utf-16 for its Unicode text"
        )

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

    def _open(self) -> AbstractContextManager[Any]:
        return open_bytes(self.path) if self._content is None else io.BytesIO(self._content)


def encoding_of(options: ReadOptions) -> str:
    """Return the site's encoding for text files, or else the option's, or else UTF-8.

    Raises:
        ValueError: Python has no such text encoding.
    """
    encoding = os.environ.get(SITE_ENCODING) or options.encoding or "utf-8"
    try:
        check_encoding(encoding)
    except ValueError as error:
        raise option_error("encoding", f"is unknown: {error}") from error
    return encoding


def is_wide(encoding: str) -> bool:
    """Return True for UTF-16 and UTF-32, in which a line end is more than one byte."""
    return codecs.lookup(encoding).name.startswith(("utf-16", "utf-32"))


@contextmanager
def open_bytes(path: Path) -> Iterator[Any]:
    """Open a file for reading bytes, decompressing a `.gz` file. Raise ValueError if that is damaged."""
    try:
        with gzip.open(path) if path.suffix.lower() == ".gz" else path.open("rb") as file:
            yield file
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise ValueError(f"{path} is damaged: {error}") from error


def are_few_lines(count: int, lines: int) -> bool:
    """Return True if so many bad lines among `lines` do not mean that a file's format has changed."""
    return count <= max(FEW_BAD_LINES, BAD_LINE_SHARE * lines)


def _has_wide_characters(start: bytes) -> bool:
    """Return True if the first bytes of a file have the zeros of UTF-16 or UTF-32, apart from whole runs."""
    start = _ZEROS.sub(b"", start)
    return 4 * start.count(0) > len(start)


def split_lines(text: str) -> Iterator[str]:
    """Iterate over the lines of a text, each with its original line ending."""
    return io.StringIO(text, newline="")
