"""Functions that format a survey as lines of text."""

from __future__ import annotations

import textwrap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

from roleml.core.actor.missed_events import describe_missed
from roleml.core.actor.reports import transfers_in
from roleml.messaging.progress import transfer_to_show
from roleml.monitoring.problems import notable_waits, problems
from roleml.monitoring.stored_tasks import describe_unawaited
from roleml.monitoring.survey import Backlog, Sight, Survey
from roleml.shared.printable import LONGEST_NAME, LONGEST_TITLE, printable, shortened
from roleml.shared.units import ago, counted, size

__all__ = ["ago", "lines", "remarks", "size", "table"]

HEADINGS = "ROLE STATUS UP WAITING RUNNING HANDLED FAILED RATE/s SENT".split()
LEGEND = "(WAITING, RUNNING, HANDLED and FAILED count each role's incoming messages.)"
TEXTS = ("ROLE", "STATUS")
#: The columns to omit if the terminal is too narrow, in this order.
LEAST = ("SENT", "UP", "HANDLED", "RUNNING")
NARROWEST_NAME = 12
NATIVE = "actor"
#: Calls that wait longer than this get a line.
LONG_S = 10.0
#: The maximum number of such calls to list for each actor.
MOST_CALLS = 3
#: The maximum numbers of waits with a reason, and of a coordinator's scores.
MOST_WAITS, MOST_SCORES = 10, 6

Row = Mapping[str, str]


def lines(survey: Survey, before: Survey | None = None, width: int = 0) -> list[str]:
    """Return the table, followed by the remarks. See `table` and `remarks`."""
    rows = table(survey, before, width)
    return [*rows, *([""] if rows else []), *remarks(survey, width)]


def table(survey: Survey, before: Survey | None = None, width: int = 0) -> list[str]:
    """Return a line for each role, with rates since the survey ``before``.

    Empty columns are left out. If the table is wider than ``width``, the least important columns are left out
    as well. 0 means no limit.
    """
    rows = [row for sight in survey.actors.values() for row in _rows(sight, survey, before)]
    if not rows:
        return []
    columns = {name: [name, *(shortened(row[name], LONGEST_NAME) for row in rows)] for name in HEADINGS}
    columns = {name: cells for name, cells in columns.items() if any(cells[1:]) or name in TEXTS}
    for name in LEAST:
        if width and _excess(columns, width) > 0:
            columns.pop(name, None)
    if width and (excess := _excess(columns, width)) > 0:
        longest = max(NARROWEST_NAME, max(map(len, columns["ROLE"])) - excess)
        columns["ROLE"] = [_cut(cell, longest) for cell in columns["ROLE"]]
    aligned = [
        [f"{cell:<{_width(cells)}}" if name in TEXTS else f"{cell:>{_width(cells)}}" for cell in cells]
        for name, cells in columns.items()
    ]
    return [printable("  ".join(row).rstrip()) for row in zip(*aligned, strict=True)]


def remarks(survey: Survey, width: int = 0) -> list[str]:
    """Return the number of online actors, problems that need attention (``!``), progress, and long waits.

    Lines longer than ``width`` are wrapped. 0 means no limit.
    """
    sights = survey.actors.values()
    there = "connected" if survey.short_of else "online"
    told = [f"{sum(sight.presence == there for sight in sights)} of {len(sights)} actors {there}"]
    if survey.without_queues is not None:
        told.append(f"backlogs are not shown: {survey.without_queues}")
    if survey.short_of:
        what = " and ".join(survey.short_of)
        told.append(f"! the broker is short of {what}: until it has more, no actor can send or reply")
    told += [f"! {problem.text}" for problem in problems(survey)]
    told += _waits(survey)
    told += [f"  {line}" for sight in sights for line in _progress(sight)]
    told += [f"! {trouble}" for sight in sights for trouble in _troubles(sight, survey)]
    told += [f"  {delay}" for sight in sights for delay in _delays(sight, survey)]
    told += [f"  {describe_unawaited(target, number)}" for target, number in survey.unawaited.items()]
    told = [printable(shortened(text)) for text in told]
    if not width:
        return told
    return [line for text in told for line in textwrap.wrap(text, width, subsequent_indent="    ")]


def _rows(sight: Sight, survey: Survey, before: Survey | None) -> Iterator[Row]:
    report = sight.report or {}
    roles: Mapping[str, Mapping[str, Any]] = report.get("roles", {})
    names = [name for name in roles if name != NATIVE]
    names += sorted(name for name in sight.backlogs if name not in roles and name != NATIVE)
    of_actor = {"UP": ago(report["up_s"]), "SENT": size(report["sent"]["nbytes"])} if report else {}
    for name in names or [""]:
        role, backlog = roles.get(name, {}), sight.backlogs.get(name, Backlog())
        events = report.get("events_waiting", {}).get(name, 0)
        yield {
            "ROLE": f"{sight.name}/{name}".rstrip("/"),
            "STATUS": role.get("status", "missing" if name and report else sight.presence),
            "WAITING": str(events or "") if survey.without_queues or not name else _waiting(backlog, events),
            "RUNNING": str(role.get("executing", "")),
            "HANDLED": str(role.get("handled", "")),
            "FAILED": str(role.get("failures", "")),
            "RATE/s": _rate(sight, name, survey, before),
            "UP": of_actor.pop("UP", ""),
            "SENT": of_actor.pop("SENT", ""),
        }


def _waiting(backlog: Backlog, events: int) -> str:
    if backlog.services is None or backlog.tasks is None:
        return "?"
    return str(backlog.services + backlog.tasks + events)


def _rate(sight: Sight, role: str, survey: Survey, before: Survey | None) -> str:
    earlier = before.actors.get(sight.name) if before is not None else None
    if before is None or earlier is None or not sight.report or not earlier.report:
        return ""
    if sight.report["up_s"] < earlier.report["up_s"]:  # it was restarted, and counts from 0
        return ""
    counts = [report["roles"].get(role, {}).get("handled") for report in (earlier.report, sight.report)]
    if None in counts:
        return ""
    return f"{(counts[1] - counts[0]) / (survey.at_s - before.at_s):.1f}"


def _waits(survey: Survey) -> list[str]:
    """Return a line for each wait that has a reason. A missing quorum needs attention."""
    waits = notable_waits(survey)
    told = [f"{'!' if wait.lacks_quorum else ' '} {wait.describe()}" for wait in waits[:MOST_WAITS]]
    if len(waits) > MOST_WAITS:
        told.append(f"  --json lists {counted(len(waits) - MOST_WAITS, 'more wait')}")
    return told


def _progress(sight: Sight) -> Iterator[str]:
    """Yield a line for each coordinator, with its rounds and its main scores."""
    for role, progress in (sight.report or {}).get("progress", {}).items():
        line = f"{sight.name}/{role} has completed {progress['rounds_done']} of {progress['rounds']} rounds"
        scores = progress["scores"]
        main = [name for name in scores if name.rpartition(".")[0] not in scores]  # no `loss.worst`
        shown = ", ".join(
            f"{shortened(name, LONGEST_TITLE)} {scores[name]:.4g}" for name in main[:MOST_SCORES]
        )
        yield f"{line}: {shown}" if shown else line


def _troubles(sight: Sight, survey: Survey) -> Iterator[str]:
    """Yield a line for each problem that needs attention."""
    if sight.presence == "offline" and sight.gone_s is not None:
        yield f"{sight.name} went offline {ago(sight.gone_s)} ago"
    if sight.presence in ("offline", "silent") and sight.tasks_waiting:
        tasks = "1 task is" if sight.tasks_waiting == 1 else f"{sight.tasks_waiting} tasks are"
        yield f"{tasks} waiting for {sight.name}, which is {sight.presence}"
    if sight.presence in ("offline", "silent") and sight.is_uncounted:
        yield (
            f"tasks may wait for {sight.name}, which is {sight.presence}: the broker has not counted them; "
            "`roleml doctor` says why"
        )
    if sight.dead_lettered:
        yield f"{sight.dead_lettered} tasks of {sight.name} were dead-lettered: each killed it three times"
    if sight.presence == "silent":
        yield f"{sight.name} is connected, but does not reply: is its process stopped, or out of memory?"
    report = sight.report
    if not report:
        return
    stuck = [call for call in _long_calls(report) if not _is_served(call, survey)]
    for call in stuck[:MOST_CALLS]:
        callee = survey.actors.get(call["target"].partition("/")[0])
        away = callee is not None and callee.presence != "online"
        why = f"of an actor that is {callee.presence}" if callee and away else "that has not started"
        yield f"{sight.name} has waited {ago(call['for_s'])} for the {call['kind']} {call['target']} {why}"
    if len(stuck) > MOST_CALLS:
        yield f"{sight.name} waits for {len(stuck) - MOST_CALLS} more"
    if missing := report.get("missing_members"):
        yield f"{sight.name} has not started its work, and is waiting for {', '.join(missing)}"
    for each in report.get("missed_events", ()):
        missed = describe_missed(each["number"], is_exact=each["exact"])
        yield f"{sight.name}/{each['role']} {missed} of {each['source']}.{each['channel']}"
    for reason, number in report["rejected"].items():
        if reason == "refused_by_broker":
            yield f"the broker refused {number} messages from {sight.name}'s process; its log says why"
        else:
            yield f"{sight.name} rejected {number} messages: {reason}"
    failure = report["last_failure"]
    # `problems` names each run() that has failed.
    failed_runs = [name for name, role in report["roles"].items() if (role.get("run") or {}).get("error")]
    if failure and failure["where"] not in [f"{sight.name}/{name}.run()" for name in failed_runs]:
        text = failure["text"].partition("\n")[0]
        yield f"{failure['where']} failed {ago(failure['ago_s'])} ago: {failure['type']}: {text}"


def _delays(sight: Sight, survey: Survey) -> Iterator[str]:
    """Yield a line for each call or payload that takes long, which is normal."""
    report = sight.report
    if not report:
        return
    served = [call for call in _long_calls(report) if _is_served(call, survey)]
    for call in served[:MOST_CALLS]:
        duration, kind, target = ago(call["for_s"]), call["kind"], call["target"]
        state = "waits for its turn" if call.get("is_queued") else "is running"
        yield f"{sight.name} has waited {duration} for the {kind} {target}, which {state}"
    if len(served) > MOST_CALLS:
        others = served[MOST_CALLS:]
        state = "running or queued" if any(call.get("is_queued") for call in others) else "running"
        yield f"{sight.name} waits for {len(others)} more that are {state}"
    for role, number in report.get("events_waiting", {}).items():
        yield (
            f"{sight.name}/{role} has a backlog of {counted(number, 'event')} in its process, which the "
            "broker's management UI cannot see"
        )
    for payload in transfers_in(report, "arriving"):
        yield f"{sight.name}: receiving from {payload.source.rstrip('/')}, {payload.describe()}"
    upload = transfer_to_show(transfers_in(report, "leaving"))
    if upload is not None:
        yield f"{sight.name}: sending, {upload.describe()}"


def _long_calls(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    return [call for call in report["waiting_for"] if call["for_s"] > LONG_S]


def _is_served(call: Mapping[str, Any], survey: Survey) -> bool:
    """Return whether a call has begun. Services do not report this, but their role is then executing."""
    actor, _, channel = call["target"].partition("/")
    callee = survey.actors.get(actor)
    if callee is None or callee.presence != "online":
        return False
    role = (callee.report or {}).get("roles", {}).get(channel.partition(".")[0], {})
    return bool(call["accepted"] or role.get("executing"))


def _excess(columns: Mapping[str, Sequence[str]], width: int) -> int:
    """Return by how much the table is too wide."""
    return sum(_width(cells) + 2 for cells in columns.values()) - 2 - width


def _width(cells: Iterable[str]) -> int:
    return max(map(len, cells))


def _cut(text: str, length: int) -> str:
    return text if len(text) <= length else f"{text[: length - 1]}\N{HORIZONTAL ELLIPSIS}"
