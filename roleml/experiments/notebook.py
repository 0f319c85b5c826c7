"""A simulation in a notebook: its progress, as a picture that is updated in place, and its result."""

from __future__ import annotations

import math
from collections.abc import Sequence
from html import escape
from pathlib import Path
from typing import Any

from roleml.library.recorder.progress import MOST_METRICS, OnProgress, Progress, clock, title_of
from roleml.runs.compare.comparison import main_curves
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.folder import holds_run
from roleml.shared.cli import in_notebook
from roleml.shared.printable import printable

MOST_MEMBERS = 40
MOST_WARNINGS = 3
MOST_POINTS = 50
MOST_CHART_POINTS = 240
#: a name with $ is not a formula
NO_FORMULAS = "tex2jax_ignore mathjax_ignore"
BAR = "#0f766e"
LINE = "#14b8a6"
WARNING = "border-left:3px solid #f59e0b;margin:6px 0;padding-left:.6em;white-space:pre-wrap"
#: the opacity and the symbol for a busy client, and for an idle one
_DOT_BY_BUSY = {True: (1, "●"), False: (0.4, "○")}


def progress_in_notebook() -> OnProgress | None:
    """Return a function that shows the progress below the current cell, or None outside of notebooks."""
    if not in_notebook():
        return None
    from IPython.display import display

    handle: Any = display(_mime_bundle(Progress(0)), raw=True, display_id=True)  # type: ignore[no-untyped-call]  # theirs
    return lambda progress: handle.update(_mime_bundle(progress), raw=True)


def _mime_bundle(progress: Progress) -> dict[str, Any]:
    """Return a run's progress as plain text and as HTML, for IPython's `display`."""
    return {"text/plain": str(progress), "text/html": html(progress)}


def html(progress: Progress) -> str:
    """Render a run's progress for a notebook: a bar, small curves, the busy clients, and warnings."""
    if progress.finished:
        state = "done in"
    else:
        state = "running for"
    head = [f"<b>{escape(progress.position)}</b>", f"{state} {clock(progress.elapsed_s)}"]
    if progress.simulated:
        head.append(progress.simulated)
    if progress.left_s is not None and not progress.finished:
        head.append(f"{clock(progress.left_s)} left")
    if progress.batches:
        head.append(escape(progress.batches))
    spans = "".join(f"<span>{item}</span>" for item in head)
    parts = [f'<div style="display:flex;gap:1.2em">{spans}</div>']
    if progress.total:
        width = 100 * min(1.0, progress.done / progress.total)
        parts.append(
            '<div style="background:#8883;border-radius:3px;height:6px;margin:6px 0">'
            f'<div style="background:{BAR};border-radius:3px;height:6px;width:{width:.1f}%"></div></div>'
        )
    curves = [
        _sparkline(title_of(name), progress.curve(name, MOST_POINTS))
        for name in progress.scores[:MOST_METRICS]
    ]
    parts.append(f'<div style="display:flex;flex-wrap:wrap;gap:1.2em">{"".join(curves)}</div>')
    if not progress.finished:
        dots = []
        for member in progress.some_members(MOST_MEMBERS):
            opacity, symbol = _DOT_BY_BUSY[bool(member.busy)]
            label = f"{symbol} {escape(member.name)}"
            dots.append(f'<span style="opacity:{opacity};white-space:nowrap">{label}</span>')
        left = len(progress.members) - MOST_MEMBERS
        if left > 0:
            more = f"<span>and {left} more</span>"
        else:
            more = ""
        parts.append(f'<div style="display:flex;flex-wrap:wrap;gap:.2em 1em">{"".join(dots)}{more}</div>')
    warnings = [
        f'<pre style="{WARNING}">{escape(printable(text, indent=""))}</pre>' for text in progress.warnings
    ]
    parts += warnings[:MOST_WARNINGS]
    folded = warnings[MOST_WARNINGS:]
    if folded:
        parts.append(f"<details><summary>more warnings</summary>{''.join(folded)}</details>")
    return f'<div class="{NO_FORMULAS}" style="max-width:46em;line-height:1.6">{"".join(parts)}</div>'


def run_as_html(summary: str, folder: Path | None) -> str:
    """Return a finished run as HTML: its summary, and the main curves if it has a record in `folder`."""
    charts = ""
    if folder is not None and holds_run(folder):
        run = read_run(folder)
        unit = "round" if run.in_rounds else "step"
        charts = "".join(
            _chart(title_of(name), unit, list(run.curves[name].items())) for name in main_curves([run])
        )
    return (
        f'<div class="{NO_FORMULAS}"><pre style="white-space:pre-wrap">{escape(summary)}</pre>'
        f'<div style="display:flex;flex-wrap:wrap;gap:1.5em">{charts}</div></div>'
    )


def _chart(name: str, unit: str, points: Sequence[tuple[float, float]]) -> str:
    """Draw a metric's (step, value) points as an SVG line chart, or return "" if none is finite.

    `unit` labels the x axis: "round" or "step".
    """
    finite = [point for point in points if math.isfinite(point[1])]
    if not finite:
        return ""
    (first, _) = finite[0]
    (last, _) = finite[-1]
    low = min(y for _, y in finite)
    high = max(y for _, y in finite)
    stride = math.ceil(len(finite) / MOST_CHART_POINTS)
    drawn = [*finite[:-1:stride], finite[-1]]
    places = [
        f"{55 + 240 * (x - first) / (last - first or 1):.1f},{120 - 90 * (y - low) / (high - low or 1):.1f}"
        for x, y in drawn
    ]
    labels = [
        (55, 14, "start", f"{printable(name)}, last {points[-1][1]:.4g}"),
        (49, 34, "end", f"{high:.3g}"),
        (49, 124, "end", f"{low:.3g}"),
        (55, 140, "start", f"{unit} {first:.10g}"),
        (295, 140, "end", f"{unit} {last:.10g}"),
    ]
    texts = (
        f'<text x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>' for x, y, anchor, text in labels
    )
    return (
        '<svg viewBox="0 0 300 145" width="300" height="145" fill="currentColor" font-size="12">'
        '<path d="M55 30H295M55 120H295" stroke="#8885"/>'
        f'<polyline points="{places[0]} {" ".join(places)}" fill="none" stroke="{LINE}" stroke-width="2" '
        f'stroke-linecap="round"/>{"".join(texts)}</svg>'
    )


def _sparkline(name: str, values: Sequence[float]) -> str:
    """Return HTML with a metric's name, its latest value, and a small curve of its values."""
    finite = [value for value in values if math.isfinite(value)]
    low = min(finite, default=0.0)
    high = max(finite, default=0.0)
    span = (high - low) or 1.0
    last = max(len(finite) - 1, 1)
    points = " ".join(f"{100 * i / last:.1f},{26 - 24 * (y - low) / span:.1f}" for i, y in enumerate(finite))
    line = f'<polyline points="{points}" fill="none" stroke="{LINE}" stroke-width="1.5"/>'
    return (
        f"<span>{escape(printable(name))} <b>{values[-1]:.4g}</b> "
        '<svg viewBox="0 0 100 28" width="100" height="28" '
        f'style="vertical-align:middle">{line}</svg></span>'
    )
