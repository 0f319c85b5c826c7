"""A run as one self-contained HTML page. It is the same page during the run and after it."""

from __future__ import annotations

import base64
import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from html import escape, unescape
from importlib.resources import files
from pathlib import Path
from typing import Any

from roleml.library.recorder.entries import OF_THE_WORK, TOTAL_SECONDS
from roleml.library.recorder.logs import LOGS, LogLine
from roleml.runs.baselines import baselines_in
from roleml.runs.folder import PAGE
from roleml.runs.log_times import log_time
from roleml.runs.report.charts import MOST_BARS, MOST_ROWS, curve, log_button, number, table, text, timeline
from roleml.runs.report.data import Curve, Reader, Run, in_order
from roleml.runs.report.result import result_of
from roleml.runs.report.summary import by_class, summary
from roleml.runs.statistics.page import body as figures
from roleml.runs.topology import Edge, Group, Topology
from roleml.shared.printable import printable
from roleml.shared.replacing import replace_text
from roleml.shared.units import SECOND, TimeUnit, ago, size, unit_for

__all__ = ["PAGE", "POLICY", "html", "write"]

MOST_CURVES, MOST_LINKS, MOST_SHARES, MOST_ACTORS = 12, 10, 50, 200
#: The maximum number of lines of all logs together, and of one of them.
MOST_LINES, LONGEST_LOG = 6000, 500

HERE = files("roleml.runs.report")
STYLE = HERE.joinpath("page.css").read_text(encoding="utf-8")
SCRIPT = HERE.joinpath("page.js").read_text(encoding="utf-8")
#: The rights of this page in a browser: to run this script, and to fetch the page again. Nothing is loaded
#: from elsewhere, whatever text an actor has logged.
POLICY = (
    "default-src 'none'; style-src 'unsafe-inline'; connect-src 'self'; base-uri 'none'; form-action 'self'; "
    f"script-src 'sha256-{base64.b64encode(hashlib.sha256(SCRIPT.encode()).digest()).decode()}'"
)


def write(folder: Path, file: Path | None = None) -> Path:
    """Write the page of the run in `folder`, to that folder or to `file`. Return its path.

    The files of a study are written beside it.

    Raises:
        OSError, ValueError: see `Reader.read`.
    """
    page = file or folder / PAGE
    run = Reader(folder).read()
    if run.statistics:
        replace(run.statistics, folder=page.parent).write()
    replace_text(page, html(run))
    return page


def html(run: Run, *, live: str | None = None, top: str = "") -> str:
    """Return the page as HTML. With the name of a `live` page, it fetches the changes of the run.

    `top` is HTML for the top of the page. It is not escaped.
    """
    if not run.drawn:
        run.drawn.update(
            roles=_section("Calls and events between roles", _roles(run)),
            traffic=_section("Traffic between actors", _links(run)),
            actors=_section("Actors", _actors(run)),
        )
    result = result_of(run)
    parts = {
        "top": top,
        "summary": summary(run, result, live=live is not None),
        "statistics": _section("Statistics", figures(run.statistics.study) if run.statistics else ""),
        "baselines": _section("Alone or together", _baselines(run)),
        "curves": _section("Curves", _curves(run, result.step)),
        "classes": _section("Classes", by_class(result)),
        "timeline": _section("Timeline", _timeline(run)),
        "participation": _section("Participation", _shares(run)),
        **run.drawn,
        "configuration": _section("Configuration and versions", _circumstances(run)),
    }
    sections = [f'<section class="part" id="{name}">{body}</section>\n' for name, body in parts.items()]
    logs = _logs(run, map(unescape, re.findall('popovertarget="log-([^"]*)', "".join(sections))))
    title = text(run.folder.absolute().name)
    state = "" if live is None else f' data-live="{live}"'
    return (
        f'<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><title>{title}</title>'
        '<meta name="viewport" content="width=device-width">'
        f'<meta http-equiv="Content-Security-Policy" content="{POLICY}"><style>{STYLE}</style></head>\n'
        f"<body{state}><main>\n{''.join(sections)}{''.join(logs)}</main>"
        f"<script>{SCRIPT}</script></body></html>\n"
    )


def _section(title: str, body: str) -> str:
    return f"<h2>{escape(title)}</h2>\n{body}\n" if body else ""


def _baselines(run: Run) -> str:
    if (found := baselines_in(run.description and run.description.result)) is None:
        return ""
    note = (
        "Alone: the model that a client has trained on its own data. Together: the result of this run. "
        "Pooled: a model trained on the data of all clients. The mean is over all samples."
    )
    rows = [list(map(text, row)) for row in found.rows]
    return f'<p>{text(found.verdict)}.</p>{table(found.heads, rows)}<p class="faint">{note}</p>'


def _curves(run: Run, chosen: int | None) -> str:
    curves = run.curves()
    constant = {f"{each.role} {each.name}": each.constant for each in curves if each.constant is not None}
    ordered = sorted(
        (each for each in curves if each.constant is None and each.series),
        key=lambda each: (each.name in OF_THE_WORK, each.role != run.digest.role),
    )
    charts = "".join(
        curve(_with_clock(run, each), chosen if each.role == run.digest.role else None)
        for each in ordered[:MOST_CURVES]
    )
    notes = [f"{text(name)} was always {number(value)}." for name, value in constant.items()]
    notes += [text(f"{each.role} {each.name} was never finite.") for each in curves if not each.series]
    if (left := len(ordered) - MOST_CURVES) > 0:
        notes.append(f"{left} more metrics are in the record.")
    note = f'<p class="faint">{" ".join(notes[-MOST_CURVES:])}</p>' if notes else ""
    return f'<div class="curves">{charts}</div>{note}' if charts or notes else ""


def _with_clock(run: Run, data: Curve) -> Curve:
    """Return a curve of simulated times in a fitting unit, or any other curve as it is."""
    if not run.is_virtual or data.name != TOTAL_SECONDS:
        return data
    unit = unit_for(max((value for points in data.series.values() for _, value in points), default=0))
    return data.in_units_of(unit.seconds, f"total simulated {unit.plural}")


def _timeline(run: Run) -> str:
    spans = run.spans()
    if not spans:
        return ""
    notes = []
    if (pieces := sum(share.times for share in run.shares())) > MOST_BARS:
        notes.append(f"the last {MOST_BARS} of {pieces} pieces of work")
    if (rows := len({span.source for span in spans})) > MOST_ROWS:
        notes.append(f"the {MOST_ROWS} busiest of {rows} roles")
    note = f" Shown: {', '.join(notes)}." if notes else ""
    times = "simulated" if run.is_virtual else "from the clock of each machine"
    return (
        f'{timeline(spans)}<p class="faint">Each bar is work whose duration a role has logged. '
        f"Times are {times}. Click on a role to read its actor's log.{note}</p>"
    )


def _shares(run: Run) -> str:
    shares = run.shares()[:MOST_SHARES]

    def unit_of(seconds: Iterable[float]) -> TimeUnit:
        return unit_for(max(seconds, default=0)) if run.is_virtual else SECOND

    once, total = unit_of(each.mean_s for each in shares), unit_of(each.total_s for each in shares)
    rows = [
        [
            log_button(share.source.actor_name, str(share.source)),
            str(share.times),
            f"{share.mean_s / once.seconds:.3f}",
            f"{share.longest_s / once.seconds:.3f}",
            f"{share.total_s / total.seconds:.2f}",
            f"{100 * share.total_s / run.seconds:.0f} %" if run.seconds else "",
            str(share.asked) if share.asked else "",
            f'<span class="bad">{share.missing}</span>' if share.missing else ("0" if share.asked else ""),
        ]
        for share in shares
    ]
    times = f"mean {once.symbol},longest {once.symbol},total {total.symbol}"
    heads = f"role,times,{times},of the run,asked,missing".split(",")
    clock = " Times are simulated." if run.is_virtual else ""
    note = (
        '<p class="faint">The slowest roles come first. Asked: number of rounds in which the '
        f"role was selected. Missing: number of these in which it logged nothing.{clock}</p>"
    )
    return table(heads, rows) + note if rows else ""


def _roles(run: Run) -> str:
    topology = Topology.live({name: run.actors[name] for name in in_order(run.actors)})
    labels = {group.key: group.label for group in topology.groups}

    def line(edge: Edge, here: str) -> str:
        arrow, (key, role) = ("←", edge.source) if edge.kind == "event" else ("→", edge.target)
        place = role if key == here else f"{labels[key]}/{role}"
        return f"<li>{arrow} <b>{escape(', '.join(edge.labels))}</b> of {escape(place)}</li>"

    cards = []
    for group in _callers_first(topology):
        lists = []
        for role, cls in {"": "", **group.roles}.items():  # some edges begin at the actor, not at a role
            edges = [edge for edge in topology.edges if _owner(edge) == (group.key, role)]
            head = f"<li><b>{escape(role)}</b> {escape(cls)}</li>" if role else ""
            lists.append(f"<ul>{head}{''.join(line(edge, group.key) for edge in edges)}</ul>")
        cards.append(f"<div><h3>{escape(group.label)}</h3>{''.join(lists)}</div>")
    return f'<div class="roles">{"".join(cards)}</div>' if cards else ""


def _callers_first(topology: Topology) -> list[Group]:
    depth = dict.fromkeys((group.key for group in topology.groups), 0)
    for _ in depth:  # a longer path would be a circle
        for edge in topology.edges:
            (source, _), (target, _) = edge.source, edge.target
            if edge.kind == "call" and source != target:
                depth[target] = min(len(depth), max(depth[target], depth[source] + 1))
    return sorted(topology.groups, key=lambda group: depth[group.key])


def _owner(edge: Edge) -> tuple[str, str]:
    """Return the role that an edge is listed under: the caller, or the listener."""
    return edge.target if edge.kind == "event" else edge.source


def _links(run: Run) -> str:
    links = run.links()
    if not links:
        return ""
    most = links[0].nbytes
    rows = [
        [
            escape(link.source),
            escape(link.target),
            size(link.nbytes),
            f'<div class="share" style="width:{100 * link.nbytes / most:.1f}%"></div>',
        ]
        for link in links[:MOST_LINKS]
    ]
    left = len(links) - MOST_LINKS
    more = f" {left} smaller ones are not shown." if left > 0 else ""
    note = (
        '<p class="faint">Payloads of calls and replies, without headers and events. A payload '
        f"for several receivers counts for each of them, though it is uploaded once.{more}</p>"
    )
    return table(["from", "to", "bytes", ""], rows, numbers={2}) + note


def _actors(run: Run) -> str:
    rows = []
    by_work = sorted(run.actors, key=lambda name: _importance(run.actors[name]), reverse=True)
    for name in in_order(by_work[:MOST_ACTORS]):
        report = run.actors[name]
        roles = [role for role in report["roles"] if role != "actor"]
        failures = sum(role.get("failures", 0) for role in report["roles"].values())
        failure = report.get("last_failure")
        last = f"{failure['where']}: {failure['type']}: {failure['text']}" if failure else ""
        rows.append(
            [
                log_button(name),
                escape(", ".join(roles)),
                escape(f"{report['host']}, {report['pid']}"),
                ago(report["up_s"]),
                size(report["sent"]["nbytes"]),
                f'<span class="bad">{failures}</span>' if failures else "0",
                text(last[:200]),
            ]
        )
    up = "up (simulated)" if run.is_virtual else "up"
    heads = f"actor,roles,host and process,{up},sent,failures,last failure".split(",")
    note = ""
    if len(run.actors) > MOST_ACTORS:
        shown = f"{MOST_ACTORS} of {len(run.actors)} actors"
        note = f'<p class="faint">Shown: {shown}, those with failures and those that sent most.</p>'
    return table(heads, rows, numbers={4, 5}, texts={6}) + note if rows else ""


def _importance(report: Mapping[str, Any]) -> tuple[bool, int]:
    return bool(report.get("last_failure")), report["sent"]["nbytes"]


def _circumstances(run: Run) -> str:
    facts: dict[str, object] = {}
    if (told := run.description) is not None:
        commit = told.code.get("commit")
        facts = {
            "command": told.command,
            "seed": told.seed,
            "commit": f"{commit}, with changes" if told.code.get("changed") else commit,
            "versions": ", ".join(f"{name} {version}" for name, version in told.versions.items()),
        }
    facts["RoleML of the actors"] = ", ".join(sorted({str(each["version"]) for each in run.actors.values()}))
    items = [
        f"<dt>{name}</dt><dd>{text(fact)}</dd>" for name, fact in facts.items() if fact not in (None, "")
    ]
    body = f"<dl>{''.join(items)}</dl>" if items else ""
    if run.configuration is not None:
        body += f"<details><summary>config.yaml</summary><pre>{escape(run.configuration)}</pre></details>"
    return body


def _logs(run: Run, actors: Iterable[str]) -> Iterator[str]:
    """Yield a panel for each of these actors, with the end of its log. The actor's buttons open it."""
    lines: dict[str, list[LogLine]] = {name: [] for name in actors}
    for line in run.logs:
        if line.actor in lines:
            lines[line.actor].append(line)
    longest = min(LONGEST_LOG, MOST_LINES // max(1, len(lines)) + 1)
    for name, log in lines.items():
        shown = "".join(_log_line(line, virtual=run.is_virtual) for line in log[-longest:])
        note = "" if shown else "Nothing was recorded from this log."
        if len(log) > longest:
            note = f"The last {longest} lines. {LOGS} has more."
        if shown and run.is_virtual:
            note = f"Times are simulated. {note}"
        yield (
            f'<div class="part" popover id="log-{escape(name)}"><header><h2>{escape(name)}</h2>'
            f'<button class="close" popovertarget="log-{escape(name)}" aria-label="close">×</button></header>'
            f'<p class="faint">{note}</p><ol class="log">{shown}</ol></div>\n'
        )


def _log_line(line: LogLine, *, virtual: bool) -> str:
    at = log_time(line.time, virtual=virtual)
    message = escape(printable(line.text, indent="    "))
    level = f"{line.level} " if line.level != "INFO" else ""
    return f'<li class="{escape(line.level)}"><time>{at}</time>{escape(level)}{message}</li>'
