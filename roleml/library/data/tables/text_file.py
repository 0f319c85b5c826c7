"""A text file: its encoding, and its lines."""

from __future__ import annotations

import codecs
import gzip
import io
import re
import zlib
from collections.abc import Generator, Iterator
from contextlib import AbstractContextManager, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from roleml.shared.limits import LIMITS, check_limit

#: More bad lines than both of these mean that a file's format has changed.
FEW_BAD_LINES = 3
BAD_LINE_SHARE = 0.01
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
#: the zeros that a power cut may leave
_ZEROS = re.compile(rb"\0{16,}")
_UNDECODABLE_LINE = re.compile("^[^\n\udc80-\udcff]*[\udc80-\udcff][^\r\n]*", re.MULTILINE)
#: in Western text, other bytes than ASCII stand alone or in pairs, and no symbol is inside a word
_NOT_WESTERN = re.compile(
    rb"[\x80-\xff]{4}|[\x81\x8d\x8f\x90\x9d]|[\xc0-\xff]{3}|[a-z][\xb3\xb9\xbf\x9f][a-z]"
)


class TextFile:
    """A text file in any encoding, which may be compressed with gzip."""

    def __init__(
        self, path: Path, encoding: str | None, content: bytes | None = None, *, may_be_torn: bool = False
    ) -> None:
        """Remember a text file, and detect its encoding if `encoding` is None.

        Args:
            content: whole lines of the file, which are read in its place.
            may_be_torn: True if a line may end within a character.
        """
        self.path = path
        self._content = content
        self._may_be_torn = may_be_torn
        self.encoding = encoding or self._find_encoding()
        self.notes = []
        if self.encoding == "cp1252" != encoding:
            self.notes.append(
                f"{path} is read as Western European text (cp1252). If that is wrong, set 'encoding'"
            )

    def lines(self) -> Generator[str]:
        """Yield the lines with their ends. Raises ValueError if the file has another encoding."""
        with closing(self.blocks(1 << 16)) as blocks:
            for block in blocks:
                yield from split_lines(block)

    def blocks(self, size: int) -> Generator[str]:
        """Yield the file's text in blocks of about `size` characters, each ending at the end of a line.

        Byte order marks and NUL characters are removed. Raise ValueError if the file has another encoding.
        """
        errors = "surrogateescape" if self._may_be_torn else "strict"
        try:
            with self._open() as file, io.TextIOWrapper(file, self.encoding, errors, newline="") as text:
                while block := text.read(size):
                    block += self._rest_of_line(text, block)
                    if self._may_be_torn and not block.isascii():
                        block = _with_undecodable_lines_cut(block)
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

    def _open(self) -> AbstractContextManager[Any]:
        return open_bytes(self.path) if self._content is None else io.BytesIO(self._content)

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
            if has_wide_characters(block):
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
                if self._may_be_torn and (not block or _is_torn_utf8(block)):
                    return "utf-8"
                if _NOT_WESTERN.search(block):
                    raise ValueError(
                        f"{self.path} is neither UTF-8 nor Western European text; set 'encoding' to its code "
                        "page: cp1250 (Central European), cp1251 (Cyrillic), cp1253 (Greek), cp932 "
                        "(Japanese), gbk (Chinese), cp949 (Korean) or another"
                    ) from error
                return "cp1252"
        return "utf-8"


@contextmanager
def open_bytes(path: Path) -> Iterator[Any]:
    """Open a file for reading bytes, decompressing a `.gz` file. Raise ValueError if that is damaged."""
    try:
        with gzip.open(path) if path.suffix.lower() == ".gz" else path.open("rb") as file:
            yield file
    except (gzip.BadGzipFile, EOFError, zlib.error) as error:
        raise ValueError(f"{path} is damaged: {error}") from error


def _with_undecodable_lines_cut(block: str) -> str:
    """Replace each line with invalid bytes by one sign. Raise UnicodeError if there are many."""
    cut, count = _UNDECODABLE_LINE.subn("\ufffd", block)
    if not are_few_lines(count, block.count("\n")):
        raise UnicodeError
    return cut


def are_few_lines(count: int, lines: int) -> bool:
    """Return True if so many bad lines among `lines` do not mean that a file's format has changed."""
    return count <= max(FEW_BAD_LINES, BAD_LINE_SHARE * lines)


def has_wide_characters(start: bytes) -> bool:
    """Return True if the first bytes of a file have the zeros of UTF-16 or UTF-32, apart from whole runs."""
    start = _ZEROS.sub(b"", start)
    return 4 * start.count(0) > len(start)


def _is_torn_utf8(block: bytes) -> bool:
    """Return True if only a few lines are not UTF-8, and Western European text does not explain them."""
    text = block.decode(errors="surrogateescape")
    others, count = _UNDECODABLE_LINE.subn("", text)
    return are_few_lines(count, text.count("\n")) and bool(not others.isascii() or _NOT_WESTERN.search(block))


def _is_ascii(block: bytes, decoder: codecs.IncrementalDecoder) -> bool:
    """Return True if a block is non-empty ASCII, and the UTF-8 `decoder` is not in the middle of a character.

    Such a block is valid UTF-8, and this test is faster than decoding it.
    """
    return bool(block) and block.isascii() and not decoder.getstate()[0]


def split_lines(text: str) -> Iterator[str]:
    """Iterate over the lines of a text, each with its original line ending."""
    return io.StringIO(text, newline="")
