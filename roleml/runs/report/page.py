"""A run as one self-contained HTML page. It is the same page during the run and after it."""

from __future__ import annotations

import math
import re
from collections.abc import Iterable, Iterator
from dataclasses import replace
from html import escape, unescape
from pathlib import Path

from roleml.library.recorder.entries import NOT_SCORES, TOTALS
from roleml.library.recorder.logs import LOGS, LogLine
from roleml.runs.folder import PAGE
from roleml.runs.listing import cache_scores
from roleml.runs.log_times import log_time
from roleml.runs.pages.charts import curve, folded, number, table, text
from roleml.runs.pages.frame import POLICY, html_document, live_part
from roleml.runs.reading.reader import Curve, Reader, Run, in_order
from roleml.runs.reading.scores import HIDDEN, is_hidden
from roleml.runs.report.actors import actors_html, with_both_names
from roleml.runs.report.architecture import architecture_html
from roleml.runs.report.charts import MOST_BARS, MOST_ROWS, log_button, timeline
from roleml.runs.report.forecasts import forecasts_html
from roleml.runs.report.result import result_of, returned_by_role
from roleml.runs.report.summary import Status, by_class, summary
from roleml.runs.report.time_spent import slowest_first, time_spent_html, timeline_html
from roleml.runs.statistics.page import body as statistics_html
from roleml.runs.topology import Edge, Group, Topology
from roleml.shared.printable import printable
from roleml.shared.replacing import replace_text
from roleml.shared.units import SECOND, TimeUnit, size, unit_for

__all__ = ["PAGE", "POLICY", "html", "write", "write_page"]

MOST_CURVES = 12
MOST_LINKS = 10
MOST_SHARES = 50
#: The maximum number of lines of all logs together, and of one of them.
MOST_LINES = 6000
LONGEST_LOG = 500


def write(folder: Path, file: Path | None = None) -> Path:
    """Write the HTML report of the run in `folder`, into that folder or to `file`. Return its path.

    For a run of federated statistics, their HTML, JSON and CSV files are written beside it. Without `file`,
    this also caches the scores of a run that has ended, for lists and comparisons.

    Raises:
        OSError, ValueError: see `Reader.read`.
    """
    return write_page(Reader(folder, keeps_steps=file is None).read(), file)


def write_page(run: Run, file: Path | None = None) -> Path:
    """Write the report of a run that has been read already: see `write` and `cache_scores`."""
    page = file or run.folder / PAGE
    if run.statistics:
        replace(run.statistics, folder=page.parent).write()
    replace_text(page, html(run))
    if file is None:
        cache_scores(run)
    return page


def html(run: Run, *, live: str | None = None, top: str = "", status: Status | None = None) -> str:
    """Render the report of a run as a self-contained HTML page.

    Args:
        live: an id for the browser tab, if the page should keep polling for changes of the run.
        top: HTML for the top of the page. It is not escaped.
        status: the run's state according to a hub, which knows more than the folder.
    """
    status = status or Status.of(run, live=live is not None)
    if not run.drawn:
        run.drawn.update(
            architecture=_section("Architecture", architecture_html(run.links(), run.notes.name_of)),
            roles=_section("Calls and events between roles", _roles_html(run)),
            traffic=_section("Traffic between actors", _traffic_html(run)),
        )
    result = result_of(run)
    parts = {
        "top": top,
        "summary": summary(run, result, status),
        "returned": _returned_html(run),
        "statistics": _section("Statistics", statistics_html(run.statistics.study) if run.statistics else ""),
        "baselines": _section("Local-only and federated training", _baselines_html(run)),
        "curves": _section("Curves", _curves_html(run, result.step)),
        "forecasts": _section("Forecasts", forecasts_html(run.folder)),
        "classes": _section("Classes", by_class(result, run.notes)),
        "timeline": _section("Timeline", timeline_html(run) or _logged_work_html(run)),
        "time": _section("Where the time went", time_spent_html(run)),
        "participation": _section("Participation", _participation_html(run)),
        **run.drawn,
        "actors": _section("Actors", actors_html(run, has_ended=status.has_ended)),
        "configuration": _section("Configuration and versions", _configuration_html(run)),
    }
    sections = [live_part(name, body) for name, body in parts.items()]
    logs = _log_panels(run, map(unescape, re.findall('popovertarget="log-([^"]*)', "".join(sections))))
    return html_document(run.folder.absolute().name, "".join([*sections, *logs]), live=live)


def _section(title: str, body: str) -> str:
    """Return the HTML `body` below a heading, or "" if it is empty."""
    if not body:
        return ""
    return f"<h2>{escape(title)}</h2>\n{body}\n"


def _returned_html(run: Run) -> str:
    """Render the values that `run()` of a role has returned as the result, or "" for any other run."""
    caption, values = returned_by_role(run) or ("", {})
    items = "".join(f"<dt>{text(name)}</dt><dd>{text(value)}</dd>" for name, value in values.items())
    return _section(caption[:1].upper() + caption[1:], items and f"<dl>{items}</dl>")


def _baselines_html(run: Run) -> str:
    """Render the table that compares the run with local-only and pooled training, or "" without those."""
    baselines = run.result.baselines
    if baselines is None:
        return ""
    note = (
        "Local: a model trained only on that client's data. Federated: the result of this run. "
        "Pooled: a model trained on the data of all clients. The mean is over all samples."
    )
    rows = [list(map(text, row)) for row in baselines.rows]
    return f'<p>{text(baselines.verdict)}.</p>{table(baselines.heads, rows)}<p class="faint">{note}</p>'


def _curves_html(run: Run, chosen: int | None) -> str:
    """Render the charts of a run's metrics, with a mark at `chosen`, the step of the selected model.

    Metrics that are constant or never finite only get a note.
    """
    curves = [
        replace(metric, hides=is_hidden(metric.name, math.nan, run.notes.caveats))
        for metric in run.curves()
        if metric.name not in TOTALS
    ]
    constant = {
        f"{metric.role} {metric.name}": metric.constant for metric in curves if metric.constant is not None
    }
    ordered = sorted(
        (metric for metric in curves if metric.constant is None and metric.series),
        key=lambda metric: (metric.name in NOT_SCORES, metric.role != run.digest.role),
    )
    charts = "".join(
        curve(_with_client_names(run, metric), chosen if metric.role == run.digest.role else None)
        for metric in ordered[:MOST_CURVES]
    )
    notes = [f"{text(name)} was always {number(value)}." for name, value in constant.items()]
    for metric in (metric for metric in curves if not metric.series):
        state = HIDDEN if metric.hides else "never finite"
        notes.append(text(f"{metric.role} {metric.name} was {state}."))
    omitted = len(ordered) - MOST_CURVES
    if omitted > 0:
        notes.append(f"{omitted} more metrics are in the record.")
    note = ""
    if notes:
        note = f'<p class="faint">{" ".join(notes[-MOST_CURVES:])}</p>'
    if charts or notes:
        return f'<div class="curves">{charts}</div>{note}'
    return ""


def _with_client_names(run: Run, metric: Curve) -> Curve:
    """Return a curve whose lines have the user's names for the clients, instead of those of their actors."""
    return replace(metric, series={run.notes.name_of(actor): line for actor, line in metric.series.items()})


def _logged_work_html(run: Run) -> str:
    """Render the durations that roles have logged, as the timeline of a run without an account, or ""."""
    spans = run.spans()
    if not spans:
        return ""
    notes = []
    pieces = sum(share.times for share in run.shares())
    if pieces > MOST_BARS:
        notes.append(f"the last {MOST_BARS} of {pieces} work items")
    rows = len({span.source for span in spans})
    if rows > MOST_ROWS:
        notes.append(f"the {MOST_ROWS} busiest of {rows} roles")
    note = ""
    if notes:
        note = f" Shown: {', '.join(notes)}."
    if run.is_virtual:
        times = "simulated"
    else:
        times = "from each machine's clock"
    return (
        f'{timeline(spans)}<p class="faint">Each bar is work whose duration a role has logged. '
        f"Times are {times}. Click on a role to read its actor's log.{note}</p>"
    )


def _participation_html(run: Run) -> str:
    """Render the table of each role's working time, selected rounds and missed rounds, or "" if empty."""
    if run.result.fleet is not None:  # the sites of an open run log no work
        return ""
    ranks = {actor: rank for rank, actor in enumerate(slowest_first(run))}
    coordinators = {period.source for period in run.account.rounds}  # they log rounds, and not their work
    shares = [share for share in run.shares() if str(share.source) not in coordinators]
    shares.sort(key=lambda share: ranks.get(share.source.actor_name, len(ranks)))
    del shares[MOST_SHARES:]

    def unit_of(seconds: Iterable[float]) -> TimeUnit:
        """Choose the unit for a column of durations. It is seconds unless the times are simulated."""
        if run.is_virtual:
            return unit_for(max(seconds, default=0))
        return SECOND

    mean_unit = unit_of(share.mean_s for share in shares)
    total_unit = unit_of(share.total_s for share in shares)
    rows = []
    for share in shares:
        busy = ""
        if run.seconds:
            busy = f"{100 * share.total_s / run.seconds:.0f} %"
        missing = ""
        if share.asked:
            missing = "0"
        if share.missing:
            missing = f'<span class="bad">{share.missing}</span>'
        row = [
            log_button(share.source.actor_name, run.name_of_role(share.source)),
            str(share.times),
            f"{share.mean_s / mean_unit.seconds:.3f}",
            f"{share.longest_s / mean_unit.seconds:.3f}",
            f"{share.total_s / total_unit.seconds:.2f}",
            busy,
            str(share.asked or ""),
            missing,
        ]
        rows.append(row)
    times = f"mean ({mean_unit.symbol}),longest ({mean_unit.symbol}),total ({total_unit.symbol})"
    heads = f"role,work items,{times},share of run time,rounds selected,rounds missed".split(",")
    clock = ""
    if run.is_virtual:
        clock = " Times are simulated."
    note = (
        '<p class="faint">The slowest roles come first. Times are as logged by the roles. '
        "They exclude transfers, and include late or cancelled work. "
        f"A round counts as missed if the role was selected, but logged no work.{clock}</p>"
    )
    if not rows:
        return ""
    return table(heads, rows) + note


#: the words before and after the labels of each kind of edge
_EDGE_WORDS = {
    "call": ("calls", "on"),
    "event": ("receives", "from"),
    "relationship": ("relationship", "refers to"),
}


def _roles_html(run: Run) -> str:
    """Render a card for each group of similar actors, with the calls and subscriptions of its roles."""
    topology = Topology.live({name: run.own_reports[name] for name in in_order(run.own_reports)})
    named = {group.key: Group(list(map(run.notes.name_of, group.names))) for group in topology.groups}

    def line(edge: Edge, group_key: str) -> str:
        """Render a call or a subscription as a list item on the card of the actor group `group_key`."""
        key, role = edge.source if edge.kind == "event" else edge.target
        before, after = _EDGE_WORDS[edge.kind]
        if key == group_key:
            place = role
        else:
            place = named[key].describe_role(role)
        return f"<li>{before} <b>{escape(', '.join(edge.labels))}</b> {after} {escape(place)}</li>"

    cards = []
    for group in _callers_first(topology):
        lists = []
        for role, cls in {"": "", **group.roles}.items():  # some edges begin at the actor, not at a role
            edges = [edge for edge in topology.edges if _owner(edge) == (group.key, role)]
            head = ""
            if role:
                head = f"<li><b>{escape(role)}</b> {escape(cls)}</li>"
            lists.append(f"<ul>{head}{''.join(line(edge, group.key) for edge in edges)}</ul>")
        cards.append(f"<div><h3>{text(named[group.key].label)}</h3>{''.join(lists)}</div>")
    if not cards:
        return ""
    return f'<div class="roles">{"".join(cards)}</div>'


def _callers_first(topology: Topology) -> list[Group]:
    """Return the groups of actors, sorted so that callers come before those that they call."""
    depth = dict.fromkeys((group.key for group in topology.groups), 0)
    for _ in depth:  # a longer path would be a circle
        for edge in topology.edges:
            (source, _) = edge.source
            (target, _) = edge.target
            if edge.kind == "call" and source != target:
                depth[target] = min(len(depth), max(depth[target], depth[source] + 1))
    return sorted(topology.groups, key=lambda group: depth[group.key])


def _owner(edge: Edge) -> tuple[str, str]:
    """Return the role that an edge is listed under: the caller, or the listener."""
    if edge.kind == "event":
        return edge.target
    return edge.source


def _traffic_html(run: Run) -> str:
    """Render the table of the pairs of actors with the most traffic, or "" if there was none."""
    links = run.links()
    if not links:
        return ""
    largest = links[0].nbytes
    rows = [
        [
            text(run.notes.name_of(link.source)),
            text(run.notes.name_of(link.target)),
            size(link.nbytes),
            f'<div class="share" style="width:{100 * link.nbytes / largest:.1f}%"></div>',
        ]
        for link in links[:MOST_LINKS]
    ]
    omitted = len(links) - MOST_LINKS
    more = ""
    if omitted > 0:
        more = f" Not shown: {omitted} more, with as many bytes or fewer."
    counted = "Payloads of calls and replies, without headers and events."
    if run.has_learning_bytes:
        counted = "Training payloads, without headers and evaluation."
    note = (
        f'<p class="faint">{counted} A payload '
        f"for several receivers counts for each of them, though it is uploaded once.{more}</p>"
    )
    return table(["from", "to", "bytes", ""], rows, numbers={2}) + note


def _configuration_html(run: Run) -> str:
    """Render the command, seed, commit, package versions and configuration file of a run."""
    facts: dict[str, object] = {}
    metadata = run.description
    if metadata is not None:
        commit = metadata.code.get("commit")
        facts = {
            "command": metadata.command,
            "seed": metadata.seed,
            "commit": f"{commit}, with changes" if metadata.code.get("changed") else commit,
            "versions": ", ".join(f"{name} {version}" for name, version in metadata.versions.items()),
        }
    facts["actors' RoleML"] = ", ".join(sorted({str(report["version"]) for report in run.actors.values()}))
    items = [
        f"<dt>{name}</dt><dd>{text(fact)}</dd>" for name, fact in facts.items() if fact not in (None, "")
    ]
    body = ""
    if items:
        body = f"<dl>{''.join(items)}</dl>"
    if run.configuration is not None:
        body += folded("config-file", "config.yaml", f"<pre>{escape(run.configuration)}</pre>")
    return body


def _log_panels(run: Run, actors: Iterable[str]) -> Iterator[str]:
    """Yield an HTML pop-up for each of these actors, with the last lines of its log."""
    lines: dict[str, list[LogLine]] = {name: [] for name in actors}
    for line in run.logs:
        if line.actor in lines:
            lines[line.actor].append(line)
    longest = min(LONGEST_LOG, MOST_LINES // max(1, len(lines)) + 1)
    for name, log in lines.items():
        shown = "".join(_log_line(line, virtual=run.is_virtual) for line in log[-longest:])
        note = ""
        if not shown:
            note = "Nothing was recorded from this log."
        if len(log) > longest:
            note = f"The last {longest} lines. {LOGS} has more."
        if shown and run.is_virtual:
            note = f"Times are simulated. {note}"
        yield (
            f'<div class="part" popover id="log-{escape(name)}"><header>'
            f"<h2>{text(with_both_names(run, name))}</h2>"
            f'<button class="close" popovertarget="log-{escape(name)}" aria-label="close">×</button></header>'
            f'<p class="faint">{note}</p><ol class="log">{shown}</ol></div>\n'
        )


def _log_line(line: LogLine, *, virtual: bool) -> str:
    """Render a line of a log as an HTML list item. With `virtual`, its time is a simulated one."""
    timestamp = log_time(line.time, virtual=virtual)
    message = escape(printable(line.text, indent="    "))
    level = ""
    if line.level != "INFO":
        level = f"{line.level} "
    return f'<li class="{escape(line.level)}"><time>{timestamp}</time>{escape(level)}{message}</li>'
