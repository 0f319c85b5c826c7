"""A guess of the file that a user's dataset or reader has failed to read. Many errors do not name it."""

from __future__ import annotations

import os
import traceback
from collections.abc import Iterator
from pathlib import PurePath
from types import FrameType
from typing import Any

_MOST_FILES = 3


def note_broken_files(error: Exception) -> None:
    """Add a note to an error that was just caught, with the files that the failed functions were using.

    The note never leaves a site, whose censor removes all values from this package's messages.
    """
    _, *frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
    values = [value for frame in frames for value in (*_entries_of_item(frame), *frame.f_locals.values())]
    paths = dict.fromkeys(str(value) for value in values if isinstance(value, str | PurePath))
    files = list(filter(os.path.isfile, paths))
    if files:
        error.add_note(f"the failed code was probably reading {' or '.join(files[:_MOST_FILES])}")


def _entries_of_item(frame: FrameType) -> Iterator[Any]:
    """If a frame is that of `dataset[index]`, yield the entry at this index of each list in the dataset."""
    code = frame.f_code
    if code.co_name != "__getitem__" or code.co_argcount != 2:
        return
    dataset, index = (frame.f_locals.get(name) for name in code.co_varnames[:2])
    for entries in getattr(dataset, "__dict__", {}).values():
        if isinstance(entries, list | tuple) and isinstance(index, int) and 0 <= index < len(entries):
            if isinstance(entries[index], tuple):  # such as a path with its label
                yield from entries[index]
            else:
                yield entries[index]
