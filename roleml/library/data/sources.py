"""The form in which all readers return their samples."""

from __future__ import annotations

import importlib
import os
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt

from roleml.library.data.options import PARTS
from roleml.shared import spool

Array = npt.NDArray[Any]

#: the split number of a sample that cannot be used
LEFT_OUT = -1
#: larger arrays stay in a temporary file
IN_MEMORY_BYTES = 16 << 20


class Piece(NamedTuple):
    """A file, folder or object with samples, and their client and split (`part`), where these are known."""

    content: Any
    client: str | None = None
    part: str | None = None


class Quoting(str):
    """A warning that quotes private cells or file names. A site logs only its `unquoted` variant."""

    unquoted: str

    @staticmethod
    def of(text: str, quoted: str) -> Quoting:
        """Build the warning "text: quoted", where `quoted` has private cell values or file names.

        Its attribute `unquoted` is a variant without them, for logs that leave the machine.
        """
        warning = Quoting(f"{text}: {quoted}")
        warning.unquoted = f"{text}; 'roleml data' names them on that machine"
        return warning


@dataclass
class Source:
    """All samples that a reader has loaded, before they are split and divided among clients."""

    #: the word for the samples, such as `images`
    noun: str
    #: returns the samples with these indices, as one array
    take: Callable[[Array], Array]
    #: the labels as the data have them: numbers with NaN, or names with None; see also `target_counts.py`
    labels: Array | None
    #: each sample's split as the data define it: 0 (training), 1 (validation), 2 (test), or `LEFT_OUT`
    parts: Array
    #: the name of each sample's client, or None
    owners: Array
    #: the columns that the labels come from
    target: list[str] = field(default_factory=list)
    #: the names of the classes, if the data define their order
    classes: list[str] | None = None
    #: the task, if the format defines it
    task: str | None = None
    files: list[Path] = field(default_factory=list)
    #: the size of the batches, if the samples for training came in a loader
    batch_size: int | None = field(default=None, init=False)
    #: True if objects have images whose pixels the reader scales, as it does for all `files`
    has_pixels: bool = field(default=False, init=False)
    #: the options that have selected fields of objects, such as "target"
    field_options: set[str] = field(default_factory=set, init=False)
    #: the `Datasets`, if the samples are the items of datasets or loaders
    datasets: Any = field(default=None, init=False)
    #: returns samples and their labels from one reading, if an item may change from one reading to the next
    take_pairs: Callable[[Array], tuple[Array, Array]] | None = field(default=None, init=False)
    #: a batch with one sample, if the reader has kept one
    first_sample: Array | None = field(default=None, init=False)
    #: the names of the clients, if a list defines their order
    clients: list[str] = field(default_factory=list, init=False)
    #: for the options `group` and `time_column`: the `group_keys` of the samples, and their times with NaN
    groups: Array | None = field(default=None, init=False)
    times: Array | None = field(default=None, init=False)
    #: the `TableSource` whose rows name the images
    listing: Any = field(default=None, init=False)
    #: the warning that some clients may be meant as test data, or ""
    held_out_warning: str = field(default="", init=False)
    #: guesses that a user should check
    notes: list[str] = field(default_factory=list)
    #: samples that are left out, and other things that a user must know
    warnings: list[str] = field(default_factory=list)

    @property
    def reads_on_demand(self) -> bool:
        """True if the samples are image files, or the items of a dataset that may read files."""
        if self.datasets is not None:
            return bool(self.datasets.reads_on_demand)
        return self.noun == "images" and bool(self.files)

    @property
    def raw(self) -> bool:
        """True if the batches bypass RoleML's preprocessing, and stay as the user's
        `collate_fn` makes them.
        """
        return self.datasets is not None and bool(self.datasets.raw)

    @property
    def is_streamed(self) -> bool:
        """True if the samples for training are only the first items of streams."""
        return self.datasets is not None and bool(self.datasets.are_streams)

    @property
    def is_scanned(self) -> bool:
        """False if each dataset's first label stands for all of its `labels`, which nothing has needed."""
        return self.datasets is None or bool(self.datasets.is_scanned)

    @staticmethod
    def places(pieces: Sequence[Piece], sizes: Sequence[int] | int = 1) -> tuple[Array, Array]:
        """Return two arrays with each sample's split number (0 training, 1 validation, 2 test) and client
        name.

        Each piece is a file or object with a split and a client, and `sizes` has its number of samples.
        """
        parts = np.array([PARTS.index(piece.part or "train") for piece in pieces], np.int8)
        return parts.repeat(sizes), np.array([piece.client for piece in pieces], object).repeat(sizes)


class SpooledArray:
    """An array that is written once, block by block. A large one is read from disk as it is needed."""

    def __enter__(self) -> SpooledArray:
        """Open the buffer, which moves from memory to a temporary file when it exceeds 16 MB."""
        self._folder = os.environ.get(spool.FOLDER) or None
        self._file = tempfile.SpooledTemporaryFile(IN_MEMORY_BYTES, dir=self._folder)
        return self

    def __exit__(self, *_: object) -> None:
        """Close the buffer. The arrays that were read from it stay valid."""
        with suppress(OSError):  # after a failed write, the buffer fails again; its content is not needed
            self._file.close()

    def add(self, block: bytes) -> tuple[int, int]:
        """Append bytes to the buffer, and return their start and end offsets."""
        begin = self._file.tell()
        try:
            size = self._file.write(block)
            self._file.flush()
        except OSError as error:
            variable = spool.FOLDER if self._folder else "TMPDIR"
            error.filename = (
                f"{self._folder or tempfile.gettempdir()} ({variable}, the folder for large tables)"
            )
            raise
        return begin, begin + size

    def array(self, dtype: npt.DTypeLike) -> Array:
        """Return all appended bytes as a flat array of `dtype`, which is memory-mapped if it is large.

        The array stays valid after the buffer is closed.
        """
        size = self._file.tell()
        self._file.seek(0)
        if size > IN_MEMORY_BYTES:
            return np.asarray(np.memmap(self._file, dtype, "r"))
        return np.frombuffer(self._file.read(), dtype)


def blocks(indices: Array, size: int = 1024) -> Iterator[Array]:
    """Yield consecutive slices of up to `size` indices, so that the samples of each slice fit in memory."""
    return (indices[begin : begin + size] for begin in range(0, len(indices), size))


def extra(module: str, name: str, file: object) -> Any:
    """Import and return a module of an optional dependency.

    If it is missing, raise ModuleNotFoundError, saying that `file` (a path or a feature) needs RoleML's
    pip extra `name`.
    """
    try:
        return importlib.import_module(module)
    except ModuleNotFoundError as error:
        raise ModuleNotFoundError(
            f"{file} needs the package {error.name}: install the extra {name!r}"
        ) from error
