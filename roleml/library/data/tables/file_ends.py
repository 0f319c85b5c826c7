"""The first and the last lines of a large text file, which are read without parsing those between them."""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import IO, NamedTuple

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.tables.text_file import FEW_BAD_LINES, TextFile, encoding_of, is_wide, open_bytes

#: enough lines for the guesses about the delimiter and the header
_HEAD_LINES = 130
#: A file that begins with longer lines is not a log, or has other line ends.
_MOST_LINE_BYTES = 1 << 20
_BLOCK_BYTES = 1 << 20
#: a line whose quotes do not pair up, so that a cell may go on in the next line
_OPEN_QUOTE = re.compile(rb'^[^"\n]*(?:"[^"\n]*"[^"\n]*)*"[^"\n]*$', re.MULTILINE)


class Tail(NamedTuple):
    """A request for the last `lines` of a text table. A small file gives all its lines."""

    lines: int
    #: True for a quick look at a file: its first rows come too, and the numbers of lines are not the file's
    with_head: bool = False


@dataclass(frozen=True)
class FileEnd:
    """The last lines of a file."""

    text: TextFile
    #: their offset in the file
    begin: int
    #: the file's first lines
    head: bytes

    def count_before(self, first_row_line: int, header_line: int | None, delimiter: str) -> tuple[int, int]:
        """Return the number of lines before this end, and the number of rows among them.

        The rows begin on `first_row_line`. Empty lines, comments and repeated headers are not rows.
        """
        head_lines = self.head.splitlines(keepends=True)
        header = b"" if header_line is None else head_lines[header_line - 1].strip(b"\xef\xbb\xbf\r\n")
        blank = re.escape(b' \t\r\0"' + delimiter.encode()[:1])
        not_a_row = re.compile(
            rb"^(?:[%b]*|#.*|(?:\xef\xbb\xbf)?%b\r?)\n" % (blank, re.escape(header)), re.MULTILINE
        )
        first_bytes = list(b"\n\r \t\0#\xef" + delimiter.encode()[:1] + header[:1])
        offset = sum(map(len, head_lines[: first_row_line - 1]))
        lines = others = 0
        with open_bytes(self.text.path) as file:
            file.seek(offset)
            while block := file.read(min(_BLOCK_BYTES, self.begin - offset)):
                block += b"" if block.endswith(b"\n") else file.readline()
                offset = min(offset + len(block), self.begin)
                codes = np.frombuffer(block, np.uint8)
                ends = np.flatnonzero(codes == ord("\n"))
                lines += len(ends)
                if np.bincount(codes[np.append(0, ends[:-1] + 1)], minlength=256)[first_bytes].any():
                    others += len(not_a_row.findall(block))
        return first_row_line - 1 + lines, lines - others


def open_text(path: Path, options: ReadOptions, tail: Tail | None) -> tuple[TextFile, FileEnd | None]:
    """Return the text from which a table's format is guessed, and its end if only that has to be read."""
    encoding = encoding_of(options)
    text_of = partial(TextFile, path, encoding, may_be_torn=options.skips_bad_lines)
    if tail is None or is_wide(encoding):
        return text_of(), None
    head_lines = _HEAD_LINES + (options.header or 0)
    with open_bytes(path) as file:
        head = b"".join(islice(iter(partial(file.readline, _MOST_LINE_BYTES), b""), head_lines))
        is_plain = head.count(b"\n") == len(head.splitlines()) == head_lines
        found = _last_lines(file, tail.lines, len(head), len(head) // head_lines) if is_plain else None
    if found is None:
        return text_of(), None
    begin, last = found
    open_quotes = len(_OPEN_QUOTE.findall(last, 0, last.rfind(b"\n") + 1)) if b'"' in last else 0
    if open_quotes > FEW_BAD_LINES * options.skips_bad_lines:  # `last` may begin within a cell
        return text_of(), None
    both = text_of(head + last)
    return both, None if tail.with_head else FileEnd(text_of(last), begin, head)


def _last_lines(file: IO[bytes], count: int, head_bytes: int, line_bytes: int) -> tuple[int, bytes] | None:
    """Return the offset and the bytes of a file's last lines, or None if these reach into its head."""
    size = file.seek(0, os.SEEK_END)
    length = (count + 1) * line_bytes * 5 // 4
    while True:
        begin = max(size - length, head_bytes)
        file.seek(begin)
        content = file.read(size - begin)  # the file may have grown since
        line_starts = np.flatnonzero(np.frombuffer(content, np.uint8)[:-1] == ord("\n")) + 1
        if len(line_starts) >= count:
            start = int(line_starts[-count])
            return begin + start, content[start:]
        if begin == head_bytes:
            return None
        length *= 2
