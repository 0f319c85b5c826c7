"""The frames of an error that are in the user's own code, and not in RoleML, Python or other packages.

They are read from the text of the traceback, because an error of another actor arrives as text.
"""

from __future__ import annotations

import os
import re
import sysconfig
import traceback
from collections.abc import Iterable
from contextlib import suppress
from itertools import groupby
from types import FrameType

MOST_FRAMES = 5

_FRAME = re.compile(r'^  File "(.+)", line (\d+)(, in .+)?(?:\n    (.+))?', re.MULTILINE)
_CAUSED = "\nThe above exception was the direct cause of the following exception:\n"
_MEANWHILE = "\nDuring handling of the above exception, another exception occurred:\n"

_NOT_OWN_HERE = (os.path.dirname(os.path.dirname(__file__)) + os.sep, sysconfig.get_path("stdlib") + os.sep)
#: Other machines have other folders. The last pattern is for generated code.
_NOT_OWN = re.compile(
    r"/(site|dist)-packages/|/lib(64)?/python3[^/]*/|/roleml/(shared|messaging|core|library|simulation)/"
    r"|/Python3[^/]*/Lib/|\.pyx$|^<(?!stdin|i?python-input)"
)
_PACKAGE = re.compile(r".*-packages/(?!roleml/)[^/]+/?")
#: These files call roles and models. An installed package that they call is the user's application.
_CALLERS = re.compile(r"/roleml/(core/role/|core/actor/(calls|runnables|event_dispatch)|library/trainers/)")


def own_frames(error: BaseException) -> list[str]:
    """Return lines with the last frames in the user's code, of the error and its causes. The deepest is last.

    A frame is a line such as ``mine.py, line 8, in work``, and an indented line with the code.
    """
    # An error that was being handled only matters if the later error has no such frames.
    for chain in reversed("".join(traceback.format_exception(error)).split(_MEANWHILE)):
        frames = [frame for part in reversed(chain.split(_CAUSED)) for frame in _own(part)]
        if different := [frame for frame, _ in groupby(frames)]:
            return "\n".join(different[-MOST_FRAMES:]).split("\n")
    return []


def own_frames_of(stack: Iterable[FrameType]) -> list[str]:
    """Work like `own_frames` for the frames of a thread, from the outermost one on."""
    summary = traceback.StackSummary.extract((frame, frame.f_lineno) for frame in stack)
    return [line for frame in _own("".join(summary.format()))[-MOST_FRAMES:] for line in frame.split("\n")]


def with_frames(text: str, error: BaseException) -> str:
    """Return a text about an error, with the lines of `own_frames` below it."""
    return "\n  ".join([text, *own_frames(error)])


def add_frames(error: BaseException) -> None:
    """Add the lines of `own_frames` as the first note of an error. A long traceback then ends with them."""
    frames, notes = "\n".join(own_frames(error)), getattr(error, "__notes__", [])
    if frames and frames not in notes:
        vars(error)["__notes__"] = [frames, *notes]


def _own(text: str) -> list[str]:
    frames, caller, installed = [], "", set[str]()
    for file, line, function, code in _FRAME.findall(text):
        path = file.replace("\\", "/")  # it may come from Windows
        if _CALLERS.search(caller) and (package := _PACKAGE.match(path)):
            installed.add(package[0])
        if path.startswith(tuple(installed)) or not (file.startswith(_NOT_OWN_HERE) or _NOT_OWN.search(path)):
            frames.append(f"{_short(file)}, line {line}{function}" + (code and f"\n  {code.strip()}"))
        caller = path
    return frames


def _short(file: str) -> str:
    with suppress(OSError):  # the working directory was deleted
        return file.removeprefix(os.getcwd() + os.sep)
    return file
