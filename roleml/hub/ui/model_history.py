"""The HTML of each model name's history: its runs, their scores, and the model in use."""

from __future__ import annotations

from collections import Counter
from html import escape

from roleml.hub.common.delivery import UNDELIVERABLE
from roleml.hub.common.messages import OPEN, Overview, RunView
from roleml.hub.common.status_text import local_time
from roleml.runs.pages.charts import folded, table
from roleml.shared.units import counted

#: the number of a name's latest runs that are not folded away
RECENT_RUNS = 7


def models_section(overview: Overview) -> str:
    """Return the HTML of a table for each model name, or nothing if no ended run has one."""
    by_model: dict[tuple[str, str], list[RunView]] = {}
    for run in reversed(overview.runs):
        if run.deliver_as and run.state not in OPEN:
            by_model.setdefault((run.owner, run.deliver_as), []).append(run)
    if not by_model:
        return ""
    users = Counter(model.run for device in overview.devices for model in device.models)
    parts = ["<h2>Models</h2>"]
    for (owner, name), runs in sorted(by_model.items()):
        older = [run for run in runs[RECENT_RUNS:] if run.number not in overview.models_in_use]
        older_numbers = {run.number for run in older}
        shown = [run for run in runs if run.number not in older_numbers]
        parts += [f"<h3>{escape(owner)}/{escape(name)}</h3>", _runs_table(shown, overview, users)]
        if older:
            title = counted(len(older), "earlier run")
            parts.append(folded(f"earlier-{owner}/{name}", title, _runs_table(older, overview, users)))
    return "".join(parts)


def _runs_table(runs: list[RunView], overview: Overview, users: Counter[int | None]) -> str:
    """Return the HTML of a row for each run. `users` has the number of sites that use each run's model."""
    metrics = list(dict.fromkeys(name for run in runs for name in run.metrics))
    rows = [
        [
            f'<a href="runs/{run.number}/">{run.number}</a>',
            "" if run.submitted is None else local_time(run.submitted),
            _describe_fate(run, is_in_use=run.number in overview.models_in_use),
            f"{users[run.number]:,}" if users[run.number] else "",
            *(f"{run.metrics[name]:.4g}" if name in run.metrics else "" for name in metrics),
        ]
        for run in runs
    ]
    heads = [
        "run",
        "submitted",
        "model",
        "sites",
        *(escape(name.removeprefix("clients.")) for name in metrics),
    ]
    return table(heads, rows, numbers=set(range(3, len(heads))), texts={2})


def _describe_fate(run: RunView, *, is_in_use: bool) -> str:
    """Return the HTML of a few words on the outcome for a run's model."""
    if is_in_use:
        return '<span class="mark in-use">in use</span>'
    if run.state != "finished":
        return escape(f"none: {run.state}")
    if run.held_back:
        return escape(f"held back: {run.held_back}")
    return escape(run.delivery) if run.delivery.startswith(UNDELIVERABLE) else "no longer offered"
