"""The progress on a terminal. It is redrawn in place by rich, which also respects NO_COLOR."""

from __future__ import annotations

import math
import sys
from collections.abc import Sequence
from types import FrameType, TracebackType

from rich.cells import cell_len, set_cell_size
from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.text import Text

from roleml.library.recorder.progress import MOST_METRICS, Progress, clock, title_of
from roleml.shared.printable import printable

VISIBLE_STEPS = 8
VISIBLE_MEMBERS = 20
VISIBLE_SPARKS, NARROW_SPARKS = 24, 12
BAR_WIDTH = 30
NARROW = 60
"""The width in columns below which there is no room for bars and seconds."""
WIDE = 100
SPARKS = "▁▂▃▄▅▆▇█"


class LiveDisplay:
    """A display of the progress, the last steps, and who is busy. The last picture stays on the terminal.

    Other output appears above it. It disappears while a debugger reads commands.
    """

    def __init__(self) -> None:
        self._console = Console(stderr=True, markup=False, emoji=False, highlight=False)
        self._live: Live | None = None

    def __enter__(self) -> LiveDisplay:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._end(erase=False)

    def __call__(self, progress: Progress) -> None:
        if _is_reading_commands():
            self.hide()
            return
        if self._live is None:
            # other output passes through the display, unless it goes elsewhere
            to_terminal = sys.stdout.isatty()
            self._live = Live(console=self._console, auto_refresh=False, redirect_stdout=to_terminal)
            self._live.start()
        self._live.update(picture(progress, self._console.width), refresh=True)

    def hide(self) -> None:
        """Remove the picture until the next progress."""
        self._end(erase=True)

    def _end(self, *, erase: bool) -> None:
        if self._live is not None:
            self._live.transient = erase
            self._live.stop()
            self._live = None


def picture(progress: Progress, width: int) -> RenderableType:
    """Return the picture for a terminal with this width.

    It is laid out here, because the tables of rich take several times as long, at the expense of the run.
    """
    parts = [_headline(progress, width)]
    details = filter(None, [progress.batches, *progress.transfers])
    parts += [Text(printable(line), style="cyan", no_wrap=True, overflow="ellipsis") for line in details]
    if not progress.finished:
        parts.append(_members(progress, width))
    if progress.steps:
        parts.append(_table(progress, width))
    return Group(*parts)


def _headline(progress: Progress, width: int) -> RenderableType:
    wide, cells = width >= NARROW, list[Text]()
    if progress.position:
        cells.append(Text(progress.position, style="bold"))
    if progress.total and wide:
        size = min(BAR_WIDTH, width // 6)
        full = round(size * max(0.0, min(1.0, progress.done / progress.total)))
        cells.append(Text.assemble(("━" * full, "green"), ("─" * (size - full), "dim")))
    for name in progress.scores[:1]:
        values = progress.curve(name, VISIBLE_SPARKS if width >= WIDE else NARROW_SPARKS)
        cells.append(Text(sparkline(values), style="green"))
        label = f"{printable(title_of(name))} " if wide else ""
        cells.append(Text(f"{label}{values[-1]:.4f}", style="bold green"))
    if progress.simulated:
        cells.append(Text(progress.simulated, style="cyan"))
    left = progress.left_s is not None and not progress.finished
    cells.append(Text(f"{clock(progress.left_s or 0)} left" if left else clock(progress.elapsed_s)))
    return Text("  ").join(cells)


def _members(progress: Progress, width: int) -> RenderableType:
    """Return the members with their last metrics. If there are too many, the busy ones come first."""
    shown, text, free = progress.some_members(VISIBLE_MEMBERS), Text(no_wrap=True), width
    cells = [printable(name if metric is None else f"{name} {metric:.3f}") for name, _, metric in shown]
    widest = max(map(cell_len, cells), default=0)
    for member, cell in zip(shown, cells, strict=True):
        if free < min(width, widest + 2):
            text.append("\n")
            free = width
        text.append(*(("● ", "yellow") if member.busy else ("○ ", "dim")))
        text.append(set_cell_size(cell, min(widest + 2, free - 2)), "" if member.busy else "dim")
        free -= widest + 4
    if left := len(progress.members) - len(shown):
        text.append(f"\nand {left} more", "dim")
    return text


def _table(progress: Progress, width: int) -> Text:
    """Return a table with a line for each of the last steps."""
    wide = width >= NARROW
    metrics, steps = progress.scores[:MOST_METRICS], progress.steps[-VISIBLE_STEPS:]
    columns = [[progress.unit, *(f"{step.number:.10g}" for step in steps)]]
    for name in metrics:
        values = [f"{step.metrics[name]:.4f}" if name in step.metrics else "" for step in steps]
        columns.append([printable(title_of(name)), *values])
    if wide:
        columns.append(["seconds", *(f"{step.seconds:.3f}" for step in steps)])
    sizes = [max(map(cell_len, column)) for column in columns]
    who = [printable(" ".join(step.participants[: width // 2])) for step in steps]
    table = Text(no_wrap=True, overflow="ellipsis")
    for i, (names, *row) in enumerate(
        zip(["who took part" if any(who) else "", *who], *columns, strict=True)
    ):
        cells = [" " * (size - cell_len(cell)) + cell + "  " for size, cell in zip(sizes, row, strict=True)]
        table.append("\n" * bool(i) + "".join(cells), "" if i else "bold")
        table.append(names, "cyan" if i else "bold")
    return table


def sparkline(values: Sequence[float]) -> str:
    """Return one character for each value, scaled from the lowest to the highest. NaN is a gap."""
    finite = [value for value in values if math.isfinite(value)]
    low, high = min(finite, default=0.0), max(finite, default=0.0)
    span = (high - low) or 1.0
    return "".join(
        SPARKS[int((value - low) / span * (len(SPARKS) - 1))] if math.isfinite(value) else " "
        for value in values
    )


def _is_reading_commands() -> bool:
    """Tell whether a thread of this process is in the command loop of a debugger, such as pdb."""
    for frame in sys._current_frames().values():
        caller: FrameType | None = frame
        while caller is not None:
            if caller.f_code.co_name == "cmdloop":
                return True
            caller = caller.f_back
    return False
