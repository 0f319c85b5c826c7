"""The HTML of `roleml ui`, in the style of the report, and refreshed by its script."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from html import escape

from roleml.hub.common.messages import OPEN, DeviceView, Overview, RunView
from roleml.hub.common.status_text import explain_state, progress_cells, split_failure
from roleml.runs.report.page import SCRIPT, STYLE

#: The name that a live page appends to its address when it fetches itself.
LIVE = "now"

_STYLE = """<style>
.cards { display: grid; gap: .6rem; grid-template-columns: repeat(auto-fill, minmax(min(100%, 21rem), 1fr)); }
.cards.small { grid-template-columns: repeat(auto-fill, minmax(9.5rem, 1fr)); }
.card { background: var(--card); border: 1px solid var(--edge); border-radius: 10px; overflow-wrap: anywhere;
  padding: .7rem .9rem; }
.card p { margin: .2rem 0 0; } .card .progress { margin: .5rem 0; }
.cards p { -webkit-box-orient: vertical; -webkit-line-clamp: 8; display: -webkit-box; overflow: hidden; }
.row { align-items: center; display: flex; gap: .6rem; } .row > :first-child { margin-right: auto; }
.row a, .back { color: var(--ink); font-weight: 600; text-decoration-color: var(--soft); }
.mark { color: var(--soft); flex: none; font-size: .8rem; }
.mark.running, .mark.busy { color: var(--accent); } .mark.paused, .mark.waiting { color: var(--warn); }
.mark.failed, .mark.refused, .mark.offline { color: var(--bad); }
.row .button { background: var(--page); border: 1px solid var(--edge); border-radius: 8px; color: var(--ink);
  cursor: pointer; flex: none; font-size: .85rem; padding: .45rem .8rem; text-decoration: none; }
.row .button.stop { color: var(--bad); }
.row .button.approve { color: var(--accent); font-weight: 600; }
.use { display: grid; font-size: .85rem; gap: .15rem .8rem; grid-template-columns: auto 1fr;
  margin: .6rem 0; }
.use dt { color: var(--soft); } .use dd { margin: 0; overflow-wrap: anywhere; }
.banner pre { overflow-wrap: anywhere; white-space: pre-wrap; }
.banner { margin: .8rem 0 1.5rem; }
</style>"""


def document(title: str, body: str, *, live: bool) -> str:
    state = f' data-live="{LIVE}"' if live else ""
    return (
        f'<!doctype html>\n<html lang="en"><head><meta charset="utf-8"><title>{escape(title)}</title>'
        f'<meta name="viewport" content="width=device-width"><style>{STYLE}</style>{_STYLE}</head>'
        f'<body{state}><main><section class="part" id="top">{body}</section></main>'
        f"<script>{SCRIPT}</script></body></html>\n"
    )


def fleet(overview: Overview) -> str:
    """Return the open runs, the devices, and the ended runs, of which there may be a thousand."""
    states = Counter([*(each.state for each in overview.runs), *(each.state for each in overview.devices)])
    online = f"{len(overview.devices) - states['offline']} of {len(overview.devices)}"
    numbers = {
        "devices online": online,
        **{state: states[state] for state in ("running", "queued", "finished")},
    }
    cards = "".join(_run(run, f"runs/{run.number}/") for run in overview.runs if run.state in OPEN)
    ended = "".join(_run(run, f"runs/{run.number}/") for run in overview.runs[::-1] if run.state not in OPEN)
    devices = "".join(map(_device, overview.devices))
    return (
        f'<div class="title"><h1>RoleML</h1><span class="state">{escape(overview.user)}</span></div>'
        f"{counts(numbers)}"
        f'<h2>Open runs</h2><div class="cards">{cards or note("None: roleml submit FILE")}</div>'
        f'<h2>Devices</h2><div class="cards small">{devices or note("None yet: roleml join")}</div>'
    ) + (ended and f'<h2>Ended runs</h2><div class="cards">{ended}</div>')


def banner(run: RunView) -> str:
    """Return the part above the report of a run."""
    placed = ", ".join(f"{actor} on {device}" for actor, device in run.hosts.items() if actor != device)
    errors = "\n".join(f"{who}: {error}" for who, error in run.refusals.items() if split_failure(error)[1])
    card = _run(run, "./") + note(placed)
    card += errors and f"<details><summary>The error in full</summary><pre>{escape(errors)}</pre></details>"
    return f'{_STYLE}<a class="back" href="../../">All runs</a><div class="banner">{card}</div>'


def question(run: RunView) -> str:
    return (
        f"<h1>Stop run {run.number}?</h1><p>{escape(run.name)} of {escape(run.owner)} ends on all devices. "
        'You can still fetch its results.</p><form class="row" method="post">'
        '<a href="./">Let it go on</a><button class="button stop">Stop the run</button></form>'
    )


def _run(run: RunView, base: str) -> str:
    button = f'<a class="button" href="{base}run.zip">Download</a>' if run.hosts else ""
    bar = ""
    if run.state in OPEN:
        button = f'<a class="button stop" href="{base}stop">Stop</a>'
        done, _, total = run.position.partition(" ")[2].partition("/")
        if done.isdecimal() and total.isdecimal():
            bar = (
                f'<div class="progress"><i style="width:{100 * int(done) // max(1, int(total))}%"></i></div>'
            )
    is_bad = run.hanging or run.refusals or run.warnings
    notes = "".join(note(text, "bad" if is_bad else "") for text in explain_state(run))
    return (
        f'<div class="card" id="run-{run.number}"><div class="row"><a href="{base}">{run.number} '
        f"{escape(run.name)}</a>{mark(run.state)}{button}</div>{bar}"
        f"{note(_joined(run.owner, *progress_cells(run)))}{notes}</div>"
    )


def _device(device: DeviceView) -> str:
    return (
        f'<div class="card"><div class="row"><b>{escape(device.name)}</b>{mark(device.state)}</div>'
        f"{note(_joined(*device.labels, device.version))}{note(device.detail)}</div>"
    )


def counts(numbers: Mapping[str, object]) -> str:
    return f'<ul class="facts">{"".join(f"<li><b>{n}</b>{what}</li>" for what, n in numbers.items())}</ul>'


def mark(state: str) -> str:
    return f'<span class="mark {escape(state)}">{escape(state)}</span>'


def note(text: str, kind: str = "") -> str:
    return text and f'<p class="faint {kind}">{escape(text)}</p>'


def _joined(*texts: str) -> str:
    return " \N{MIDDLE DOT} ".join(filter(None, texts))
