"""The top of a report: the state of the run, its subject, its failure, its result, and its warnings."""

from __future__ import annotations

import time
from collections.abc import Iterable, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from roleml.library.recorder.progress import clock
from roleml.library.recorder.record import NOT_WHOLE
from roleml.library.rounds.metrics import MEAN_MODEL
from roleml.runs.notes import STORED_LABELS, RunNotes
from roleml.runs.pages.charts import folded, lines, number, table, text
from roleml.runs.place import held_back_notice
from roleml.runs.reading.reader import Run
from roleml.runs.reading.result import RunResult
from roleml.runs.reading.scores import Scores
from roleml.runs.report.actors import actor_count
from roleml.runs.report.result import Result
from roleml.runs.report.subject import subject_of
from roleml.runs.result_lines import caveat_lines, participation_lines
from roleml.shared.units import counted, duration, size

MOST_TILES = 8
#: A tile has room for so many characters in its large print.
LONGEST_FIGURE = 9
MOST_CLASSES = 50
OPEN_WARNINGS = 2
OPEN_DATA_WARNINGS = 20
MOST_WARNINGS = 100
#: A run has stalled if it logs nothing for this time, and for the usual time of so many steps.
SILENT_S = 15.0
SILENT_STEPS = 3


class Status(NamedTuple):
    """The state that a page shows for its run."""

    state: str
    #: True if the run is known to wait for an actor that is away or hangs
    is_stalled: bool = False
    #: the duration according to a hub. The record's own ends at its last entry
    seconds: float = 0.0

    @staticmethod
    def of(run: Run, *, live: bool) -> Status:
        """Return the state in a run's folder. Only a `live` page knows that the run is still running."""
        return Status("running" if live else run.state)

    @property
    def has_ended(self) -> bool:
        return self.state not in ("queued", "running", "not finished")


def summary(run: Run, result: Result, status: Status) -> str:
    """Render the top of a report: the run's state, model and data, headline metrics, and warnings."""
    progress = run.digest.progress
    state = status.state
    facts = [
        _start_time_text(run),
        progress.position,
        *_duration_texts(run, status),
        _describe_size(run),
    ]
    if run.description:
        facts.insert(0, f"run {run.description.id}")
    if run.digest.total_bytes is not None:
        facts.append(f"{size(run.digest.total_bytes)} sent")
    elif run.actors:
        sent_bytes = sum(report["sent"]["nbytes"] for report in run.actors.values())
        facts.append(f"{size(sent_bytes)} through the broker")
    parts = [
        f'<div class="title"><h1>{text(run.folder.absolute().name)}</h1>',
        f'<span class="state {text(state)}">{text(state)}</span></div>',
        f'<p class="faint about">{"".join(f"<span>{text(fact)}</span> " for fact in facts if fact)}</p>',
    ]
    subject = (f"<dt>{name}</dt><dd>{text(line)}</dd>" for name, line in subject_of(run.description).items())
    items = "".join(subject)
    if items:
        parts.append(f'<dl class="subject">{items}</dl>')
    if state == "running" and progress.total:
        parts.append(
            f'<div class="progress"><i style="width:{progress.done / progress.total:.1%}"></i></div>'
        )
    reason = (run.description and run.description.reason) or "Its numbers are not final."
    if state == "failed":
        parts.append(_alarm("The run failed", reason))
    elif state in ("interrupted", "stopped"):
        parts.append(_alarm(f"The run was {state}", reason))
    if run.description and (notice := held_back_notice(run.description)):
        parts.append(_alarm("The sites did not get this model", notice))
    if run.gaps:
        parts.append(_alarm("The record is incomplete", "\n".join(run.gaps)))
    notes = _with_data_warnings(run)
    return "".join(
        [
            *parts,
            _result_html(result),
            _privacy_html(run),
            _notes_html(run.result, notes),
            _warnings_html(run, notes),
        ]
    )


def _start_time_text(run: Run) -> str:
    """Return "began" with the real local date and time of the run's start, even with a virtual clock."""
    metadata = run.description
    if metadata and metadata.is_virtual:
        began = datetime.fromisoformat(metadata.began).timestamp()
    else:
        began = run.began
    return time.strftime("began %Y-%m-%d %H:%M:%S", time.localtime(began))


def _duration_texts(run: Run, status: Status) -> list[str]:
    """Return phrases for a run's real or simulated duration, and for the time left while it advances."""
    if run.description is None or not run.is_virtual:
        texts = [f"duration {clock(status.seconds or run.seconds)}"]
        left_s = run.digest.progress.left_s
        if status.state == "running" and left_s is not None and not (status.is_stalled or _is_silent(run)):
            texts.append(f"{clock(left_s)} left")
        return texts
    if run.description.resumed or run.real_seconds is None:
        return [f"{run.simulated} simulated"]
    return [f"{run.simulated} simulated in {duration(run.real_seconds)}"]


def _is_silent(run: Run) -> bool:
    """Return True if a run has logged nothing for so long that its pace no longer predicts its end."""
    step_s = run.seconds / max(run.digest.progress.done, 1)
    return time.time() - run.ended > max(SILENT_S, SILENT_STEPS * step_s)


def _privacy_html(run: Run) -> str:
    """Render the combined differential-privacy guarantee of a run and those it started from, if any."""
    privacy = run.result.privacy
    guarantee = privacy.total if privacy else None
    if guarantee is None:
        return ""
    sentence = f"{str(guarantee)[0].upper()}{str(guarantee)[1:]}."
    if guarantee.epsilon is None:
        return _alarm("The model has no DP guarantee", sentence)
    return f"<p>{text(sentence)}</p>"


def _alarm(title: str, reason: str) -> str:
    """Render a highlighted HTML box for a serious problem, such as a failed run."""
    return f'<div class="alarm"><h2>{title}</h2><pre>{lines(reason)}</pre></div>'


def _result_html(result: Result) -> str:
    """Render the headline metrics of a run as groups of tiles, or "" if there are none."""
    groups = []
    for caption, scores in result.groups.items():
        tiles = list(_tiles(scores))[:MOST_TILES]
        if tiles:
            groups.append(f'<div><h3>{text(caption)}</h3><ul class="facts">{"".join(tiles)}</ul></div>')
    note = ""
    if result.note:
        note = f'<p class="faint">{result.note}</p>'
    if not groups:
        return ""
    return f'<h2>{text(result.title)}</h2><div class="result">{"".join(groups)}</div>{note}'


def _tiles(scores: Scores) -> Iterable[str]:
    """Yield an HTML tile for each number, with its confidence interval and its clients, if known."""
    for name, score in scores.numbers.items():
        details = ""
        if score.interval is not None:
            details += f"<small>95% CI: {' to '.join(map(number, score.interval))}</small>"
        if score.worst is not None:
            count = "all" if score.clients is None else number(score.clients)
            client = f" ({text(score.worst_client)})" if score.worst_client else ""
            details += f"<small>worst of {count}: {number(score.worst)}{client}</small>"
        elif score.clients is not None and f"{name}.count" not in scores.numbers:
            details += f"<small>clients: {number(score.clients)}</small>"
        label = text(name).replace(MEAN_MODEL, f"{MEAN_MODEL}<wbr>")  # such names need two lines
        figure = score.text(number)
        css_class = ' class="long"' if len(figure) > LONGEST_FIGURE else ""
        yield f"<li><b{css_class}>{figure}</b>{label}{details}</li>"


def _with_data_warnings(run: Run) -> RunNotes:
    """Return a run's notes, with the warnings that actors have logged about their data, such as leaks."""
    known = {note for _, note in run.notes.lines}
    logged = [line.text for line in run.logs if line.is_warning and line.logger == "roleml.data"]
    new = [("warning", warning) for warning in dict.fromkeys(logged) if warning not in known]
    return run.notes.with_lines(new[:OPEN_DATA_WARNINGS])


def _notes_html(result: RunResult, notes: RunNotes) -> str:
    """Render the caveats, the baseline, the notes and the warnings beside the scores, or "" without any."""
    stored = [(label, note) for label in STORED_LABELS for note in notes.texts(label)]
    labels: dict[str, str] = {}  # by text, since a caveat may also have been a warning before the run
    for label, note in (*caveat_lines(result), *participation_lines(result), *stored):
        labels.setdefault(note, label)
    items = []
    for note, label in labels.items():
        css_class = "caution" if label in ("caveat", "note", "warning") else ""
        items.append(f'<dt class="{css_class}">{label}</dt><dd>{text(note)}</dd>')
    if not items:
        return ""
    return f'<dl class="notes">{"".join(items)}</dl>'


def _warnings_html(run: Run, notes: RunNotes) -> str:
    """Render a run's warnings that are not among its `notes`, with all but the first few folded away.

    Their versions in the log are preferred, since those have the place of an error.
    """
    logged = list(dict.fromkeys(line.text for line in run.logs if line.is_warning))[:MOST_WARNINGS]
    others = [warning for warning in run.warnings if not any(line.startswith(warning) for line in logged)]
    known = {note for _, note in notes.lines}
    paragraphs = [
        f'<p class="bad">{lines(warning)}</p>'
        for warning in (*others, *logged)
        if not warning.startswith(NOT_WHOLE) and warning not in known
    ]
    visible = 0 if run.state == "failed" else OPEN_WARNINGS  # they would repeat the failure
    rest = paragraphs[visible:]
    if rest:
        title = counted(len(rest), "more warning" if visible else "warning")
        paragraphs[visible:] = [folded("warnings", title, "".join(rest))]
    return "".join(paragraphs)


def by_class(result: Result, notes: RunNotes | None = None) -> str:
    """Render the confusion matrices and per-class scores of a result as HTML, or "" if it has none.

    `notes` has the names of the classes. Without it, they are numbered from 0.
    """
    notes = notes or RunNotes()
    parts = []
    for caption, scores in result.groups.items():
        parts += [
            f"<div><h3>confusion matrix {text(caption)}</h3>{_confusion_html(matrix, notes)}</div>"
            for matrix in scores.confusions.values()
            if _is_matrix(matrix)
        ]
        for columns in scores.per_class.values():
            if _is_matrix(list(columns.values())):
                rows = [
                    [text(notes.class_name(i)), *map(number, row)]
                    for i, row in enumerate(zip(*columns.values(), strict=True))
                ]
                shown = table(["class", *map(text, columns)], rows[:MOST_CLASSES])
                parts.append(
                    "<div><h3>per-class scores "
                    f"{text(caption)}</h3>{shown}{_omitted_classes_note(len(rows))}</div>"
                )
    if not parts:
        return ""
    return f'<div class="classes">{"".join(parts)}</div>'


def _is_matrix(rows: Sequence[Any]) -> bool:
    """Return True if `rows` are one or more lists of numbers, all of the same length."""
    numbers = all(isinstance(row, list) and all(isinstance(x, int | float) for x in row) for row in rows)
    return numbers and len({len(row) for row in rows}) == 1


def _confusion_html(matrix: Sequence[Sequence[float]], notes: RunNotes) -> str:
    """Render a confusion matrix as a table whose cells are shaded by their fraction of the row."""
    rows = []
    for true_class, row in enumerate(matrix[:MOST_CLASSES]):
        total = sum(row) or 1
        cells = [
            f'<span class="cell" style="--share:{count / total:.0%}">{number(count)}</span>'
            for count in row[:MOST_CLASSES]
        ]
        rows.append([text(notes.class_name(true_class)), *cells])
    predicted_classes = [text(notes.class_name(index)) for index in range(len(rows[0]) - 1)]
    return (
        table(["", *predicted_classes], rows)
        + '<p class="faint">Rows are true classes, and columns are predicted ones.</p>'
        + _omitted_classes_note(len(matrix))
    )


def _omitted_classes_note(class_count: int) -> str:
    """Render a note on how many classes a table leaves out, or "" if it shows all."""
    omitted = class_count - MOST_CLASSES
    if omitted > 0:
        return f'<p class="faint">{omitted} more classes are in the record.</p>'
    return ""


def _describe_size(run: Run) -> str:
    """Return the number of a run's actors. An open run has no fixed ones, so count its fitting sites."""
    if run.result.fleet is not None:
        return f"{counted(run.result.fleet.fitting, 'site')} in the fleet"
    return counted(actor_count(run), "actor")
