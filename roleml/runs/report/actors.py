"""The report's table of actors: their places, their roles, and the figures in their status reports."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.runs.natural_order import in_order
from roleml.runs.pages.charts import table, text
from roleml.runs.place import FLEET_COUNTS
from roleml.runs.reading.reader import Run
from roleml.runs.report.charts import log_button
from roleml.shared.units import ago, size, some_of

MOST_ACTORS = 200


def actor_count(run: Run) -> int:
    """Return the number of a run's actors. A large simulation has not asked all of them for a report."""
    if run.sites and run.actors:
        return len(run.actor_names)
    return max(run.actor_count, len(run.actor_names))


def actors_html(run: Run, *, has_ended: bool) -> str:
    """Render the table of actors, or "" if it is empty. An ended run shows only the figures of its end."""
    reports = run.own_reports
    if not (reports or run.sites):
        return ""
    by_work = sorted(in_order(run.actor_names), key=lambda name: _importance(reports.get(name)), reverse=True)
    shown = in_order(by_work[:MOST_ACTORS])
    outdated = [name for name in shown if has_ended and not run.has_final_report(name)]
    rows = []
    for name in shown:
        row = [log_button(name, with_both_names(run, name))]
        if run.sites:
            row.append(text(run.sites.get(name, "hub")))
        rows.append(row + _report_cells(reports.get(name), is_outdated=name in outdated))
    uptime = "uptime (simulated)" if run.is_virtual else "uptime"
    heads = ["actor", "site"] if run.sites else ["actor"]
    heads += ["roles", "host and process id", uptime, "sent to the broker", "failures", "last failure"]
    remarks = []
    is_open_run = run.description is not None and FLEET_COUNTS in run.description.details
    if len(run.actor_names) > len(shown):
        remarks.append(
            f"Shown: {len(shown)} of {actor_count(run)} actors, those with failures and those that sent most."
        )
    elif actor_count(run) > len(shown) and not is_open_run:
        remarks.append(f"Shown: {len(shown)} of {actor_count(run)} actors. The others gave no report.")
    if is_open_run:
        remarks.append("These actors run at the hub. Each site of an open run is an actor without a report.")
    if not has_ended:
        remarks.append("The figures are from each actor's latest report.")
    if outdated:
        remarks.append(
            f"There is no report of {some_of(outdated)} from the end of the run, so the calls and bytes on "
            "this page are lower bounds."
        )
    if run.description and run.description.resumed:
        remarks.append("This table and the calls between roles count since the run was resumed.")
    last = len(heads) - 1
    note = f'<p class="faint">{text(" ".join(remarks))}</p>' if remarks else ""
    return table(heads, rows, numbers={last - 2, last - 1}, texts={last}) + note


def _report_cells(report: Mapping[str, Any] | None, *, is_outdated: bool) -> list[str]:
    """Return the HTML of an actor's roles, host, uptime, sent bytes, failures and last failure."""
    if report is None:
        return [""] * 6
    roles = ", ".join(role for role in report["roles"] if role != "actor")
    failures = sum(role.get("failures", 0) for role in report["roles"].values())
    figures = [
        ago(report["up_s"]),
        size(report["sent"]["nbytes"]),
        f'<span class="bad">{failures}</span>' if failures else "0",
    ]
    failure = report.get("last_failure")
    last = f"{failure['where']}: {failure['type']}: {failure['text']}" if failure else ""
    if is_outdated:
        figures = ["", "", ""]
    return [text(roles), text(f"{report['host']}, {report['pid']}"), *figures, text(last[:200])]


def with_both_names(run: Run, actor: str) -> str:
    """Label an actor as "north (client1)" if the user has another name for it, since logs use the latter."""
    name = run.notes.name_of(actor)
    if name == actor:
        return actor
    return f"{name} ({actor})"


def _importance(report: Mapping[str, Any] | None) -> tuple[bool, int]:
    """Return a sort key for an actor's status report: whether it had a failure, then its sent bytes."""
    if report is None:
        return False, 0
    return bool(report.get("last_failure")), report["sent"]["nbytes"]
