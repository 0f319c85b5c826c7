"""The formats of a record. Each entry is written immediately, so that it can be read during a run."""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import IO, Any, Protocol

from roleml.library.recorder.entries import RECORD, Entry
from roleml.shared.printable import write_rows
from roleml.shared.suggestions import did_you_mean

DEFAULT_FORMATS = ("jsonl", "csv")


def open_to_append(path: Path) -> IO[str]:
    """Open a file of lines at its end. A last line that a killed process left incomplete is removed."""
    with path.open("a+b") as file:
        size = file.seek(0, os.SEEK_END)
        end, found = size, -1
        while end and found < 0:
            begin = file.seek(max(0, end - io.DEFAULT_BUFFER_SIZE))
            found = file.read(end - begin).rfind(b"\n")
            end = begin + found + 1
        if end < size:
            file.truncate(end)
    return path.open("a", encoding="utf-8", errors="backslashreplace", newline="", buffering=1)


class Writer(Protocol):
    """A writer for entries of one format."""

    def write(self, entry: Entry) -> None: ...

    def close(self) -> None: ...


class JSONLinesWriter:
    """`record.jsonl`: one JSON object per line."""

    def __init__(self, folder: Path) -> None:
        self._file = open_to_append(folder / RECORD)

    def write(self, entry: Entry) -> None:
        self._file.write(entry.to_json() + "\n")

    def close(self) -> None:
        self._file.close()


class CSVWriter:
    """`record.csv`: a row for each number, with the columns `time`, `source`, `step`, `name`, `value`.

    Roles may log new names at any time, so a column for each name would change in the middle of a file.
    """

    def __init__(self, folder: Path) -> None:
        path = folder / "record.csv"
        self._file = open_to_append(path)
        if not self._file.tell():
            write_rows(self._file, [["time", "source", "step", "name", "value"]])

    def write(self, entry: Entry) -> None:
        head = [entry.time, entry.source, entry.step]
        rows = io.StringIO()  # the file would make a system call for each row
        write_rows(rows, ([*head, name, value] for name, value in entry.numbers()))
        self._file.write(rows.getvalue())

    def close(self) -> None:
        self._file.close()


def _tensorboard(folder: Path) -> Writer:
    from roleml.library.recorder.tensorboard import TensorBoardWriter

    return TensorBoardWriter(folder / "tensorboard")


def _mlflow(folder: Path) -> Writer:
    from roleml.library.recorder.mlflow import MLflowWriter

    return MLflowWriter(folder)


FORMATS: dict[str, Callable[[Path], Writer]] = {
    "jsonl": JSONLinesWriter,
    "csv": CSVWriter,
    "tensorboard": _tensorboard,
    "mlflow": _mlflow,
}
"""The functions that create the writer of each format, for an existing folder."""


class Writers:
    """All writers of a recorder, opened with the first entry."""

    def __init__(self) -> None:
        self._open: list[Writer] | None = None

    def write(self, entry: Entry, folder: Path, formats: Sequence[str]) -> None:
        """Write an entry. Raises ValueError for an unknown format, or an error of `MetricsRecorder.write`."""
        if self._open is None:
            self._open = self._opened(folder, formats)
        for writer in self._open:
            writer.write(entry)

    @staticmethod
    def _opened(folder: Path, formats: Sequence[str]) -> list[Writer]:
        for name in formats:
            if name not in FORMATS:
                raise ValueError(f"unknown format of a record {name!r}{did_you_mean(name, FORMATS)}")
        if formats:
            folder.mkdir(parents=True, exist_ok=True)
        return [FORMATS[name](folder) for name in formats]

    def close(self) -> Any:
        writers, self._open = self._open or [], []
        for writer in writers:
            writer.close()
