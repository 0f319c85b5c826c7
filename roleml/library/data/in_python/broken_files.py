"""A guess of the file that a user's dataset or reader has failed to read. Many errors do not name it.

The guess comes from the variables of the failed functions. A traceback lacks a comprehension's variables,
such as `file` in `[parse(file.read_text()) for file in files]`, since Python clears them when an error
leaves the comprehension. So `sys.monitoring` records the variables at the moment of the error.
"""

from __future__ import annotations

import dis
import os
import sys
import traceback
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import PurePath
from types import CodeType, FrameType
from typing import Any

_MOST_FILES = 3
#: The ids of `sys.monitoring` that are not reserved for debuggers, coverage, profilers and optimisers.
_TOOL_IDS = (3, 4)

#: for each function, the strings and paths in its variables at its latest error
type RecordedPaths = Mapping[CodeType, list[str | PurePath]]


def note_broken_files(error: Exception, recorded: RecordedPaths) -> None:
    """Add a note to an error that was just caught, with the files that the failed functions were using.

    The note never leaves a site, whose censor removes all values from this package's messages.
    """
    values: list[Any] = []
    for frame in _failed_frames(error):
        values += [*_entries_of_item(frame), *frame.f_locals.values(), *recorded.get(frame.f_code, ())]
    files = list(filter(os.path.isfile, dict.fromkeys(map(str, _paths_among(values)))))
    if files:
        error.add_note(f"the failed code was probably reading {' or '.join(files[:_MOST_FILES])}")


@contextmanager
def recording_paths() -> Iterator[RecordedPaths]:
    """Record the paths at each error within a block. Records nothing if other tools have all the ids.

    Do not use this for each item of a dataset: Python limits how often a process may switch monitoring on.
    """
    recorded: dict[CodeType, list[str | PurePath]] = {}

    def record(code: CodeType, offset: int, error: BaseException) -> None:
        if not isinstance(error, RecursionError):
            recorded[code] = _paths_among(sys._getframe(1).f_locals.values())

    with ExitStack() as cleanup:
        for tool in _TOOL_IDS:
            try:
                sys.monitoring.use_tool_id(tool, "roleml")
            except ValueError:  # it is in use
                continue
            cleanup.callback(sys.monitoring.free_tool_id, tool)
            sys.monitoring.register_callback(tool, sys.monitoring.events.RAISE, record)
            sys.monitoring.set_events(tool, sys.monitoring.events.RAISE)
            break
        yield recorded


def record_paths_of_retry(error: Exception, read: Callable[[], object]) -> RecordedPaths:
    """Call `read` again and record its paths, if the error that it has just raised may have cleared some."""
    instructions = (each for frame in _failed_frames(error) for each in dis.get_instructions(frame.f_code))
    if not any(each.opname == "LOAD_FAST_AND_CLEAR" for each in instructions):  # it begins a comprehension
        return {}
    with recording_paths() as recorded, suppress(Exception):  # the caller raises the first error
        read()
    return recorded


def _failed_frames(error: Exception) -> list[FrameType]:
    """Return the frames of an error, without the one that has caught it."""
    return [frame for frame, _ in traceback.walk_tb(error.__traceback__)][1:]


def _paths_among(values: Iterable[Any]) -> list[str | PurePath]:
    """Select strings and paths. `isinstance` would run the code of a proxy, such as a lazy object."""
    return [value for value in values if issubclass(type(value), str | PurePath)]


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
