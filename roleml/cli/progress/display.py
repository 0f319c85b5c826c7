"""The progress of a run on the console: drawn in place on a terminal, or as plain lines for logs."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TextIO

from roleml.library.recorder.progress import OnProgress, Progress
from roleml.shared.output import can_draw
from roleml.shared.printable import printable

__all__ = ["PlainDisplay", "displayed"]

#: The shortest time between two lines, and after a line, the time until a line without any news. Both are
#: also a share of the time that the run has taken, so that a long run has a readable log.
LEAST_S, LEAST_SHARE = 1.0, 0.02
SILENCE_S, SILENCE_SHARE = 60.0, 0.1


class PlainDisplay:
    """A display that prints a line for each step, but not more than one per second."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream = stream
        self._shown = ""
        self._shown_s = 0.0

    def __call__(self, progress: Progress) -> None:
        since_s, news = progress.elapsed_s - self._shown_s, progress.position != self._shown
        due = news and since_s >= max(LEAST_S, LEAST_SHARE * progress.elapsed_s)
        silent = since_s >= max(SILENCE_S, SILENCE_SHARE * progress.elapsed_s)
        if due or (news and progress.finished) or (silent and not progress.finished):
            self._shown, self._shown_s = progress.position, progress.elapsed_s
            print(printable(str(progress)), file=self._stream or sys.stderr, flush=True)


@contextmanager
def displayed(*, quiet: bool = False) -> Iterator[OnProgress | None]:
    """Yield a function that shows the progress on standard error, or None if `quiet`."""
    if quiet:
        yield None
    elif can_draw(sys.stderr):
        from roleml.cli.progress.live import LiveDisplay

        with LiveDisplay() as display:
            yield display
    else:
        yield PlainDisplay()
