"""The top of a report: the state of the run, its subject, its failure, its result, and its warnings."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any

from roleml.library.recorder.progress import clock
from roleml.library.recorder.record import NOT_WHOLE
from roleml.library.rounds.metrics import MEAN_MODEL
from roleml.runs.privacy import guarantee_in
from roleml.runs.report.charts import lines, number, table, text
from roleml.runs.report.curves import is_detail
from roleml.runs.report.data import Run
from roleml.runs.report.result import Result
from roleml.runs.report.subject import subject_of
from roleml.shared.intervals import ENDS
from roleml.shared.units import counted, duration, size

__all__ = ["by_class", "summary"]

MOST_TILES, MOST_CLASSES = 8, 50
OPEN_WARNINGS, MOST_WARNINGS = 2, 100


def summary(run: Run, result: Result, *, live: bool) -> str:
    """Return the top of the page."""
    progress, state = run.digest.progress, "running" if live else run.state
    facts = [
        f"run {run.description.id}" if run.description else "",
        _began(run),
        progress.position,
        *_durations(run, live=live),
        counted(run.actor_count or len(run.actors or run.digest.actors), "actor"),
        f"{size(sum(report['sent']['nbytes'] for report in run.actors.values()))} sent" if run.actors else "",
    ]
    parts = [
        f'<div class="title"><h1>{text(run.folder.absolute().name)}</h1>',
        f'<span class="state {state}">{state}</span></div>',
        f'<p class="faint about">{"".join(f"<span>{text(fact)}</span> " for fact in facts if fact)}</p>',
    ]
    subject = (f"<dt>{name}</dt><dd>{text(each)}</dd>" for name, each in subject_of(run.description).items())
    if items := "".join(subject):
        parts.append(f'<dl class="subject">{items}</dl>')
    if live and progress.total:
        parts.append(
            f'<div class="progress"><i style="width:{progress.done / progress.total:.1%}"></i></div>'
        )
    reason = (run.description and run.description.reason) or "Its numbers are not final."
    if state in ("failed", "interrupted"):
        parts.append(_alarm("The run failed" if state == "failed" else "The run was interrupted", reason))
    if run.gaps:
        parts.append(_alarm("The record is not whole", "\n".join(run.gaps)))
    return "".join([*parts, _result(result), _privacy(run), _warnings(run)])


def _began(run: Run) -> str:
    """Return the real date and time of the start."""
    told = run.description
    began = datetime.fromisoformat(told.began).timestamp() if told and told.is_virtual else run.began
    return time.strftime("began %Y-%m-%d %H:%M:%S", time.localtime(began))


def _durations(run: Run, *, live: bool) -> list[str]:
    if run.description is None or not run.is_virtual:
        left_s = run.digest.progress.left_s if live else None
        return [f"duration {clock(run.seconds)}", "" if left_s is None else f"{clock(left_s)} left"]
    real_s = None if run.description.resumed else run.real_seconds
    return [f"{run.simulated} simulated" + ("" if real_s is None else f" in {duration(real_s)}")]


def _privacy(run: Run) -> str:
    """Return the guarantee of a model that continues an earlier one."""
    if run.description is None or (whole := guarantee_in(run.description)) is None:
        return ""
    sentence = f"{str(whole)[0].upper()}{str(whole)[1:]}."
    return (
        _alarm("The model has no guarantee", sentence)
        if whole.epsilon is None
        else f"<p>{text(sentence)}</p>"
    )


def _alarm(title: str, reason: str) -> str:
    return f'<div class="alarm"><h2>{title}</h2><pre>{lines(reason)}</pre></div>'


def _result(result: Result) -> str:
    groups = [
        f'<div><h3>{text(caption)}</h3><ul class="facts">{"".join(tiles[:MOST_TILES])}</ul></div>'
        for caption, values in result.groups.items()
        if (tiles := list(_tiles(values)))
    ]
    note = f'<p class="faint">{result.note}</p>' if result.note else ""
    return f'<h2>{text(result.title)}</h2><div class="result">{"".join(groups)}</div>{note}' if groups else ""


def _tiles(values: Mapping[str, Any]) -> Iterable[str]:
    for name, value in values.items():
        if _shown(value) and not is_detail(name, values):
            worst, count = _shown(values.get(f"{name}.worst")), _shown(values.get(f"{name}.count"))
            spread = f"<small>worst of {count or 'all'}: {worst}</small>" if worst else ""
            if all(ends := [_shown(values.get(name + end)) for end in ENDS]):
                spread = f"<small>95% CI: {' to '.join(ends)}</small>{spread}"
            label = text(name).replace(MEAN_MODEL, f"{MEAN_MODEL}<wbr>")  # such names need two lines
            yield f"<li><b>{_shown(value)}</b>{label}{spread}</li>"


def _shown(value: Any) -> str:
    """Return a number as text, or nothing for another value. `run.json` has strings for NaN and infinity."""
    if isinstance(value, int | float):
        return number(value)
    return value if value in ("nan", "inf", "-inf") else ""


def _warnings(run: Run) -> str:
    """Return the warnings. Those in the log are preferred, since they have the place of an error."""
    logged = list(dict.fromkeys(line.text for line in run.logs if line.is_warning))[:MOST_WARNINGS]
    others = [each for each in run.warnings if not any(line.startswith(each) for line in logged)]
    shown = [
        f'<p class="bad">{lines(each)}</p>' for each in (*others, *logged) if not each.startswith(NOT_WHOLE)
    ]
    visible = 0 if run.state == "failed" else OPEN_WARNINGS  # they would repeat the failure
    if rest := shown[visible:]:
        title = counted(len(rest), "more warning" if visible else "warning")
        shown[visible:] = [f"<details><summary>{title}</summary>{''.join(rest)}</details>"]
    return "".join(shown)


def by_class(result: Result) -> str:
    """Return the confusion matrices of a result, and its tables with a row for each class."""
    parts = []
    for caption, values in result.groups.items():
        for name, value in values.items():
            if name.endswith("confusion") and isinstance(value, list) and _is_matrix(value):
                parts.append(f"<div><h3>confusion matrix {text(caption)}</h3>{_confusion(value)}</div>")
            elif (
                name.endswith("per_class") and isinstance(value, Mapping) and _is_matrix(list(value.values()))
            ):
                rows = [
                    [str(i), *map(number, row)] for i, row in enumerate(zip(*value.values(), strict=True))
                ]
                shown = table(["class", *map(text, value)], rows[:MOST_CLASSES]) + _more(len(rows))
                parts.append(f"<div><h3>each class {text(caption)}</h3>{shown}</div>")
    return f'<div class="classes">{"".join(parts)}</div>' if parts else ""


def _is_matrix(rows: Sequence[Any]) -> bool:
    numbers = all(isinstance(row, list) and all(isinstance(x, int | float) for x in row) for row in rows)
    return numbers and len({len(row) for row in rows}) == 1


def _confusion(matrix: Sequence[Sequence[float]]) -> str:
    rows = []
    for true, row in enumerate(matrix[:MOST_CLASSES]):
        total = sum(row) or 1
        cells = [
            f'<span class="cell" style="--share:{x / total:.0%}">{number(x)}</span>'
            for x in row[:MOST_CLASSES]
        ]
        rows.append([str(true), *cells])
    return (
        table(["", *map(str, range(len(rows[0]) - 1))], rows)
        + f'<p class="faint">Rows are true classes, and columns are predicted ones.</p>{_more(len(matrix))}'
    )


def _more(classes: int) -> str:
    left = classes - MOST_CLASSES
    return f'<p class="faint">{left} more classes are in the record.</p>' if left > 0 else ""
