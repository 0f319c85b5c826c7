"""The display of `roleml top`: in place on a terminal, otherwise one table after the other."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from roleml.cli.status.table import remarks, table
from roleml.monitoring.survey import Survey
from roleml.shared.output import can_draw

#: The styles of highlighted words and lines.
STYLES = {
    r"\boffline\b": "bold red",
    r"\bsilent\b": "bold yellow",
    r"\bREADY\b": "green",
    r"(?m)^! .*$": "yellow",
}
#: The maximum number of remarks above the table.
MOST_REMARKS = 8


@contextmanager
def screen() -> Iterator[Callable[[Survey, Survey | None], None]]:
    """Yield a function that shows a survey, given the previous one."""
    if not can_draw(sys.stdout):
        yield _print
        return
    from rich.console import Console
    from rich.live import Live
    from rich.text import Text

    console = Console()
    with Live(console=console, auto_refresh=False, screen=True, vertical_overflow="crop") as live:

        def draw(survey: Survey, before: Survey | None) -> None:
            text = Text(_headed(survey, before, console.width), no_wrap=True, overflow="ellipsis")
            for pattern, style in STYLES.items():
                text.highlight_regex(pattern, style)
            live.update(text, refresh=True)

        yield draw


def _print(survey: Survey, before: Survey | None) -> None:
    print(_headed(survey, before) + "\n", flush=True)


def _headed(survey: Survey, before: Survey | None, width: int = 0) -> str:
    """Return the survey with the remarks first, because a small screen may cut off the end of the table."""
    told = remarks(survey, width)
    if len(told) > MOST_REMARKS:
        told[MOST_REMARKS:] = [f"  {len(told) - MOST_REMARKS} more lines: roleml status"]
    return "\n".join([time.strftime("%H:%M:%S"), *told, *table(survey, before, width)])
