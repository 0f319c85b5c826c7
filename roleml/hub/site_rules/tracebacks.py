"""Tracebacks at a site: the owner gets all of one, and the author of signed code only its places."""

from __future__ import annotations

import datetime
import re
import threading
from collections.abc import Mapping
from pathlib import Path

from roleml.hub.common.untrusted_files import read_beginning
from roleml.shared.output import tell_owner

#: the file for tracebacks, in the site's folder of a run
ERROR_LOG = "errors.log"
MOST_PLACES = 6
_FRAME = re.compile(r'[ |]+File "(?P<path>.+)", line (?P<line>\d{1,9})\b')
_TYPE = re.compile(r"(?: +\| )?(?:[\w<>]+\.)*(?P<name>\w+)(?::|$)")


class ErrorLog:
    """The owner's file with the complete tracebacks of one run. It never leaves the site. Thread-safe."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._lock = threading.Lock()
        self._written: set[int] = set()

    def add(self, traceback: str) -> None:
        """Append a traceback with the time, unless this process has already written the same one."""
        with self._lock:
            if not traceback or hash(traceback) in self._written:
                return
            self._written.add(hash(traceback))
            now = datetime.datetime.now().astimezone().isoformat(timespec="seconds")
            note = f"the complete traceback is in {self._file}"
            try:
                with self._file.open("a", encoding="utf-8", errors="backslashreplace") as file:
                    file.write(f"{now}\n{traceback.rstrip()}\n\n")
            except OSError as error:
                note = f"{self._file} cannot be written: {error.strerror}\n{traceback}"
        tell_owner(note)


def first_error_in(log: Path) -> str:
    """Return the uncensored message and notes of the first exception in an `ErrorLog`, in one line."""
    try:
        beginning = read_beginning(log, 1 << 16)
    except OSError:
        return ""
    after_frames = re.search(r"^  .*\n((?:\S.*\n){1,3})", beginning, re.MULTILINE)
    if after_frames is None:
        return ""
    return "; ".join(line[:300] for line in after_frames[1].splitlines())


class SubmittedCode:
    """The `files` of a submission by their names, and the folder into which a site has unpacked them."""

    def __init__(self, folder: Path, files: Mapping[str, bytes]) -> None:
        self._names = {str(folder / name): name for name in files}
        self._line_counts = {name: len(content.splitlines()) for name, content in files.items()}

    def locate_error(self, traceback: str) -> str:
        """Return a text such as `KeyError at mine.py:2, called from mine.py:5`, or an empty one.

        It describes the first exception in a traceback that has passed through the submitted code. A message
        may imitate a traceback, so only existing files, lines and classes are named.
        """
        places: list[str] = []
        error_type = "an error"
        for line in traceback.splitlines():
            frame = _FRAME.match(line)
            if frame and frame["path"] in self._names:
                name = self._names[frame["path"]]
                if int(frame["line"]) <= self._line_counts[name]:
                    places.append(f"{name}:{int(frame['line'])}")
            last_line = _TYPE.match(line)
            if places and last_line:
                if is_exception_name(last_line["name"]):
                    error_type = last_line["name"]
                break
        if not places:
            return ""
        innermost_first = list(dict.fromkeys(reversed(places)))
        return f"{error_type} at {', called from '.join(innermost_first[:MOST_PLACES])}"


def is_exception_name(word: str) -> bool:
    """Return True if this process has a class of exceptions or warnings with that name."""
    classes: list[type] = [BaseException]
    while classes:
        cls = classes.pop()
        if cls.__name__ == word:
            return True
        classes += type.__subclasses__(cls)
    return False
