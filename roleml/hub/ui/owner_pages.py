"""A record as its owner sees it: tables for the console, and the pages of a device."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from html import escape

from roleml.hub.common.record import Line
from roleml.hub.common.status_text import align_columns
from roleml.hub.site_rules.proposal import is_class
from roleml.hub.site_rules.site_record import SiteRecord, SiteRun
from roleml.hub.ui.hub_pages import counts, mark, note
from roleml.shared.printable import printable
from roleml.shared.units import size

#: the most ended runs on a page
MOST_CARDS = 200
#: the work of the library's roles, for an owner who does not know their names
_WORK = {
    "epoch": "trains a model, and sends its weights and scores",
    "record-trainer": "trains a model with noise for each record, and sends its weights",
    "script": "trains with a script, and sends its weights and scores",
    "statistics-client": "sends counts, sums and category names of the table's columns",
    "tree-client": "grows decision trees, and sends sums over groups of rows, or the trees",
}


def details(record: SiteRecord, run: SiteRun) -> list[tuple[str, str]]:
    """Return labelled lines that say what a run does at the site, and its outcome."""
    lines = [("approved by", run.approved_by), ("reason", run.reason)]
    if run.use is not None:
        work = [text for short, text in _WORK.items() if any(is_class(role, short) for role in run.use.roles)]
        lines[:0] = [("does", "; ".join(work)), *run.use.lines(), ("files", str(record.files_of(run)))]
    return [(label, text) for label, text in lines if text]


def site_table(record: SiteRecord, runs: Sequence[SiteRun]) -> list[str]:
    """Return a row for each run, with its details below it."""
    if not runs:
        return [f"no run has been offered to the device in {record.folder} yet"]
    rows = [[run.id, run.owner, run.name, run.state, *_facts(run)] for run in runs]
    head, *rest = align_columns(["ID WHO NAME STATE SINCE UNTIL SENT EPSILON".split(), *rows])
    lines = [head]
    for run, row in zip(runs, rest, strict=True):
        lines += [row, *(printable(f"    {label:<12}{text}") for label, text in details(record, run))]
    return lines


def line_table(lines: Sequence[Line]) -> list[str]:
    """Return a row for each event."""
    if not lines:
        return ["the record is empty"]
    rows = [
        [_time(each.time, 19), str(each.number), each.owner, each.name, each.event, each.by, _remark(each)]
        for each in lines
    ]
    return align_columns([[*"TIME ID WHO NAME EVENT BY".split(), ""], *rows])


def site_page(record: SiteRecord) -> str:
    """Return the runs that wait for the owner, the other open ones, and the last that have ended."""
    runs = record.runs()
    name = escape(record.folder.absolute().name)
    states = Counter(each.state for each in runs)
    ended = [each for each in runs[::-1] if not each.is_open]
    numbers = {
        "waiting for you": states["waiting"],
        "running": states["running"],
        "ended": len(ended),
        "sent in all": size(sum(each.nbytes for each in runs)),
    }
    groups = {
        "Waiting for your approval": [each for each in runs if each.state == "waiting"],
        "Open runs": [each for each in runs if each.is_open and each.state != "waiting"],
        "Ended runs": ended[:MOST_CARDS],
    }
    return "".join(
        [
            f'<div class="title"><h1>RoleML</h1><span class="state">{name}</span></div>',
            counts(numbers),
            *(note(each, "bad") for each in record.faults()),
            *(
                f'<h2>{title}</h2><div class="cards">{"".join(_card(record, run) for run in group)}</div>'
                for title, group in groups.items()
                if group
            ),
            note("" if runs else "No run has been offered to this device yet."),
            note("roleml runs lists the earlier runs." if ended[MOST_CARDS:] else ""),
        ]
    )


def site_question(record: SiteRecord, run: SiteRun, action: str) -> str:
    """Return the page on which the owner confirms `approve` or `stop`."""
    verb = "Approve" if action == "approve" else "Decline" if run.state == "waiting" else "Stop"
    effect = "may then use this site once" if action == "approve" else "goes on without this site, if it can"
    return (
        f"<h1>{verb} run {run.id}?</h1><p>{escape(run.name)} of {escape(run.owner)} {effect}.</p>"
        f'{_list(record, run)}<form class="row" method="post"><a href="../../">Back</a>'
        f'<button class="button {action}">{verb} the run</button></form>'
    )


def _card(record: SiteRecord, run: SiteRun) -> str:
    actions = {"approve": "Approve", "stop": "Decline"} if run.state == "waiting" else {"stop": "Stop"}
    buttons = "".join(
        f'<a class="button {action}" href="runs/{run.id}/{action}">{label}</a>'
        for action, label in actions.items()
        if run.is_open
    )
    since, until, sent, epsilon = _facts(run)
    facts = [
        run.owner,
        since,
        until and f"until {until}",
        sent and f"{sent} sent",
        epsilon and f"epsilon {epsilon} spent",
    ]
    return (
        f'<div class="card"><div class="row"><b>{run.id} {escape(run.name)}</b>{mark(run.state)}'
        f"{buttons}</div>"
        + note(" \N{MIDDLE DOT} ".join(filter(None, facts)))
        + f"{_list(record, run)}</div>"
    )


def _list(record: SiteRecord, run: SiteRun) -> str:
    rows = (f"<dt>{escape(label)}</dt><dd>{escape(text)}</dd>" for label, text in details(record, run))
    return f'<dl class="use">{"".join(rows)}</dl>'


def _facts(run: SiteRun) -> list[str]:
    """Return the start, the end, the bytes and the spent epsilon. Each may be empty."""
    return [
        _time(run.began or run.asked),
        _time(run.began and run.ended),
        size(run.nbytes) if run.began else "",
        "" if run.epsilon is None else f"{run.epsilon:.3g}",
    ]


def _remark(line: Line) -> str:
    sent = "" if line.nbytes is None else f"{size(line.nbytes)} in all"
    spent = "" if line.epsilon is None else f"epsilon {line.epsilon:.3g}"
    return ", ".join(filter(None, [line.reason, sent, spent]))


def _time(text: str, length: int = 16) -> str:
    return text[:length].replace("T", " ")
