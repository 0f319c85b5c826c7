"""Many plain lines of a CSV file, read at once by pyarrow, or else by NumPy.

Each cell is the one that `csv` would return. Lines for which that is not certain are not read here.
"""

from __future__ import annotations

import importlib
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cache
from typing import Any

import numpy as np

from roleml.library.data.sources import Array
from roleml.library.data.tables.cells import SAMPLE, Cells, Numbers, Words, decisive

__all__ = ["read_block"]

#: In fewer lines, the work for each column outweighs the gain.
_LEAST_LINES = 20


def read_block(text: str, delimiter: str, width: int, *, quotes: bool) -> Sequence[Cells] | None:
    """Return the columns, or None unless each line is a row of `width` cells with regular quotes."""
    if "\r" in text:
        text = text.replace("\r\n", "\n").replace("\r", "\n")
    if not text.endswith("\n"):
        text = f"{text}\n"
    data = text.encode(errors="surrogatepass")
    signs = np.frombuffer(data, np.uint8)
    lines = int(np.count_nonzero(signs == ord("\n")))
    quotes = quotes and '"' in text
    if lines < _LEAST_LINES or not delimiter.isascii() or delimiter in '"\r\n' or text.isspace():
        return None
    if delimiter == " " and (text[0] == " " or "  " in text or "\n " in text):
        return None
    if ("`" in text and "```" in text) or (quotes and not _has_regular_quotes(signs, delimiter)):
        return None
    try:
        arrow = _arrow()
        if arrow:
            return _with_arrow(arrow, data, delimiter, (lines, width), quotes)
        return _with_numpy(text, delimiter, (lines, width), quotes)
    except ValueError:  # such as a row with too few cells
        return None


def _has_regular_quotes(signs: Array, delimiter: str) -> bool:
    """Tell whether all quotes enclose whole cells without line breaks, or are doubled within them."""
    places = np.flatnonzero(signs == ord('"'))
    beside = list(f'{delimiter}"\n'.encode())
    if (np.searchsorted(places, np.flatnonzero(signs == ord("\n"))) % 2).any():
        return False
    outside = np.concatenate([signs[places[::2] - 1], signs[places[1::2] + 1]])
    return bool(np.isin(outside, beside).all())


@cache
def _arrow() -> Any:
    """Return pyarrow with its modules `csv` and `compute`, or None if it is not installed."""
    try:
        importlib.import_module("pyarrow.csv")
        importlib.import_module("pyarrow.compute")
        return importlib.import_module("pyarrow")
    except ImportError:
        return None


def _with_arrow(
    arrow: Any, data: bytes, delimiter: str, shape: tuple[int, int], quotes: bool
) -> Sequence[Cells] | None:
    names = list(map(str, range(shape[1])))
    table = arrow.csv.read_csv(
        arrow.BufferReader(data),
        arrow.csv.ReadOptions(use_threads=False, block_size=len(data) + 1, column_names=names),
        arrow.csv.ParseOptions(delimiter=delimiter, quote_char=quotes and '"'),
        arrow.csv.ConvertOptions(column_types=dict.fromkeys(names, arrow.string()), check_utf8=False),
    )
    if len(table) == shape[0]:
        return [_ArrowCells(arrow, each.chunk(0)) for each in table.columns]
    return None


class _ArrowCells(Cells):
    """Strings in an array of Arrow. It avoids `to_numpy` and `array`, which import pandas."""

    def __init__(self, arrow: Any, array: Any) -> None:
        super().__init__()
        self._arrow = arrow
        self._array = array
        self._sample: list[str] = []

    def __len__(self) -> int:
        return len(self._array)

    def strings(self) -> Sequence[str]:
        return list(map(str.strip, self._array.to_pylist()))

    def sample(self) -> Sequence[str]:
        if not self._sample:
            places = np.arange(0, len(self._array), max(1, len(self._array) // SAMPLE), dtype=np.int64)
            taken = self._array.take(self._of(self._arrow.int64(), len(places), places))
            self._sample = list(map(str.strip, taken.to_pylist()))
        return self._sample

    def words(self) -> Words:
        encoded = self._array.dictionary_encode()
        written = encoded.dictionary.to_pylist()
        codes = np.from_dlpack(encoded.indices)
        words = list(map(str.strip, written))
        if words == written:
            return Words(words, codes)
        words, places = Cells(words).words()
        return Words(words, places[codes])

    def has(self, sign: str) -> bool:
        return sign.encode() in self._array.buffers()[2].to_pybytes()

    def floats(self, sign: str, gaps: frozenset[str]) -> Array | None:
        if sign == "." and gaps.isdisjoint(map(str.lower, self.sample())):
            with suppress(ValueError):  # most columns need nothing else
                found = np.from_dlpack(self._array.cast(self._arrow.float64()))
                if np.isfinite(found).all():
                    return found
        if self.has(" "):
            array = self._arrow.compute.ascii_trim_whitespace(self._array)
        else:
            array = self._array
        _, offsets, data = array.buffers()
        ends = np.frombuffer(offsets, np.int32, len(array) + 1)
        last = np.frombuffer(data, np.uint8).take(ends[1:] - 1)
        present = (last >= ord("0")) & (last <= ord("9")) & (ends[1:] > ends[:-1])
        complete = present.all()
        if not complete:
            others = array.filter(self._mask(~present)).unique().to_pylist()
            if not all(each.lower() in gaps for each in others):
                return None
        if sign == ",":
            swapped = data.to_pybytes().translate(bytes.maketrans(b",.", b".,"))
            array = self._of(array.type, len(array), offsets, swapped)
        try:
            filled = array if complete else array.filter(self._mask(present))
            numbers = filled.cast(self._arrow.float64())
        except ValueError:
            return None
        if complete:
            return np.from_dlpack(numbers)
        found = np.full(len(array), np.nan)
        found[present] = np.from_dlpack(numbers)
        return found

    def _mask(self, chosen: Array) -> Any:
        return self._of(self._arrow.bool_(), len(chosen), np.packbits(chosen, bitorder="little"))

    def _of(self, kind: Any, size: int, *buffers: Any) -> Any:
        return self._arrow.Array.from_buffers(kind, size, [None, *map(self._arrow.py_buffer, buffers)])


def _with_numpy(text: str, delimiter: str, shape: tuple[int, int], quotes: bool) -> Sequence[Cells] | None:
    lines = text.split("\n")[:-1]

    def load(rows: list[str], kinds: Sequence[type]) -> list[Array]:
        dtype = np.dtype([(str(at), kind) for at, kind in enumerate(kinds)])
        table = np.loadtxt(rows, dtype, None, delimiter, ndmin=1, quotechar='"' if quotes else None)
        return [table[name] for name in dtype.names or ()]

    if not all(lines):
        return None
    as_text = [object] * shape[1]
    strings = cache(lambda: load(lines, as_text))
    samples = [_stripped(each) for each in load(lines[:: max(1, len(lines) // SAMPLE)], as_text)]
    are_floats = list(map(_are_floats, samples))
    try:
        columns = load(lines, [float if each else object for each in are_floats])
    except ValueError:  # such as a missing value
        return [Cells(_stripped(each)) for each in strings()]
    return [
        _LoadedCells(values, samples[at], strings, at) if are_floats[at] else Cells(_stripped(values))
        for at, values in enumerate(columns)
    ]


def _are_floats(sample: list[str]) -> bool:
    """Tell whether a column seems to have only numbers, and proves that the point is its decimal sign."""
    return bool(decisive(sample, ".")) and isinstance(Cells(sample).parsed(frozenset()), Numbers)


def _stripped(strings: Array) -> list[str]:
    return list(map(str.strip, strings.tolist()))


class _LoadedCells(Cells):
    """Numbers with decimal points that NumPy has read. Their strings are read only on demand."""

    def __init__(self, values: Array, sample: list[str], table: Callable[[], list[Array]], at: int) -> None:
        super().__init__()
        self._values = values
        self._sample = sample
        self._table = table
        self._at = at

    def __len__(self) -> int:
        return len(self._values)

    def strings(self) -> Sequence[str]:
        return _stripped(self._table()[self._at])

    def sample(self) -> Sequence[str]:
        return self._sample

    def floats(self, sign: str, gaps: frozenset[str]) -> Array | None:
        return np.array(self._values)
