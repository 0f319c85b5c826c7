"""The lines in the output of a failed Python process that explain its failure.

The last lines are often not the right ones, since libraries and exit handlers write after the traceback.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence

_HEADER = "Traceback (most recent call last):"
#: Python writes these before an error that does not end the process, such as one in `__del__` or in a worker.
_NOT_FATAL = re.compile(r"Exception ignored|Exception in thread|--- Logging error ---|Process \S+:$")
_CHAINED = ("During handling of the above exception", "The above exception was the direct cause")
#: colours, and the prefix that torch gives a traceback in a process group
_DECORATION = re.compile(r"\x1b\[[\d;]*m|^\[rank\d+\]: ?")


def failure_excerpt(lines: Sequence[str], count: int) -> list[str]:
    """Return the last `count` lines of the traceback, or of all output if it has no traceback.

    Up to `count` further lines come from both ends of the output after the traceback. Its beginning may be
    the rest of the error's message. Its end has the reason if the process has survived that error.
    """
    end = traceback_end(lines)
    following = list(lines[end:])
    if len(following) > count:
        following[count - count // 2 : len(following) - count // 2] = ["..."]
    return [*lines[:end][-count:], *following]


def traceback_end(lines: Sequence[str]) -> int:
    """Return the number of lines up to and including the error of the last traceback, or else of all lines.

    An error of a thread, a worker, a logger, a finalizer or an exit handler counts only if there is no other.
    """
    _, end = max(_tracebacks(lines), default=(False, len(lines)))
    return end


def _tracebacks(lines: Sequence[str]) -> Iterator[tuple[bool, int]]:
    """Yield for each traceback whether it may have ended the process, and the position after its end."""
    header = previous = ""
    may_be_fatal = True
    for position, line in enumerate(lines):
        text = _DECORATION.sub("", line).rstrip()
        if text.endswith(_HEADER) and not text.lstrip().startswith("|"):  # else it is part of a group
            header = text
            if not previous.startswith(_CHAINED):
                may_be_fatal = not _NOT_FATAL.search(previous)
        elif header and text and not text.startswith(" "):
            is_group = "Exception Group" in header  # all its lines are indented, also its errors
            yield may_be_fatal, position if is_group else position + 1
            header = ""
        previous = text or previous
    if header:
        yield may_be_fatal, len(lines)
