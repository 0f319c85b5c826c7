"""The progress of a run on the console: drawn in place on a terminal, or as plain lines for logs."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from roleml.library.recorder.progress import OnProgress, PlainDisplay
from roleml.shared.output import can_draw

__all__ = ["PlainDisplay", "displayed"]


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
