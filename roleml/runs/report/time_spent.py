"""The parts of a report that show where the time went: the timeline, the stragglers, the longest rounds."""

from __future__ import annotations

import statistics
from collections import Counter
from collections.abc import Collection, Sequence
from itertools import groupby

from roleml.runs.account.activity import activity_of, main_actors, sampled_window
from roleml.runs.account.stragglers import decider_of, slowest_line, stragglers_of
from roleml.runs.natural_order import in_order
from roleml.runs.pages.charts import SIZE, Axis, Bar, histogram, stretching_svg, table, text, tick_labels
from roleml.runs.reading.reader import Run
from roleml.runs.report.charts import MOST_ROWS, log_button
from roleml.shared.accounting.notes import COMPUTING, PHASES, QUEUED, WAITING
from roleml.shared.units import counted, precise_duration, size, unit_for

#: The number of cells in a row of the timeline. It bounds the page's size.
CELLS = 500
MOST_CALLEES = 10
MOST_CHANNELS = 4
MOST_ROUNDS = 5
_BINS = 30
#: A chain shows the steps that have at least this share of their round.
_SMALLEST_SHARE = 0.01
#: The account times a handler only as a whole, and `run()` not at all. The user's code may wait in both.
IN_HANDLER = "in a handler"
NOT_MEASURED = "not measured"
_UNCERTAIN = {
    IN_HANDLER: "A handler of your own role may compute or wait.",
    NOT_MEASURED: "Work and waits within <code>run()</code> are not measured.",
}


def timeline_html(run: Run) -> str:
    """Render a row for each of the main actors with its phases over time, or "" if no call took time."""
    account = run.account
    began, ended = sampled_window(account)
    if ended <= began:
        return ""
    activity = {}
    for actor, cells in activity_of(account, in_order(main_actors(account, MOST_ROWS)), CELLS).items():
        names = _cautious_names(run, actor)
        activity[actor] = [names.get(phase, phase) for phase in cells]
    phases = {phase for cells in activity.values() for phase in cells}
    rounds = [period for period in account.rounds if period.began < ended]
    borders = "".join(
        f"M{SIZE * (each.began - began) / (ended - began):.0f} 0v{SIZE}" for each in rounds[1:100]
    )
    rows = []
    for actor, cells in activity.items():
        shapes = [*_phase_shapes(cells), f'<path class="border" d="{borders}"/>']
        rows += [log_button(actor, run.notes.name_of(actor)), stretching_svg(shapes)]
    unit = unit_for(ended - began)
    ticks = tick_labels(Axis([0, (ended - began) / unit.seconds], 5), "left", f" {unit.symbol}")
    remarks = ["Times are simulated." if run.is_virtual else "Each call is timed by its caller's clock."]
    remarks += [remark for phase, remark in _UNCERTAIN.items() if phase in phases]
    if len(rounds) > 1:
        remarks.append("Vertical lines separate the rounds.")
    if run.result.fleet is not None:
        remarks.append(
            "A site is idle while its row is empty, and is offline while the hub cannot select it."
        )
    if len(rounds) < len(account.rounds):
        remarks.append(f"Shown: the first {len(rounds)} of {len(account.rounds)} rounds.")
    elif any(period.kind == "cut" and period.began == ended for period in account.samples):
        remarks.append("Only the first calls of the run were recorded.")
    if account.callees.keys() - activity.keys():
        remarks.append(f"These are {len(activity)} actors, with a sample of their calls.")
    return (
        f'<div class="timeline">{"".join(rows)}<span></span><div class="seconds">{ticks}</div></div>'
        + _legend(phases)
        + f'<p class="faint">{" ".join(remarks)} Click on an actor to read its log. To zoom in, write a '
        "trace with <code>roleml report --trace</code>, and open it in Perfetto.</p>"
    )


def _cautious_names(run: Run, actor: str) -> dict[str, str]:
    """Return other names for the phases that claim too much about an actor with the user's own roles."""
    roles = run.actors.get(actor, {}).get("roles", {}).values()
    own_roles = [role for role in roles if not role.get("class", "roleml.").startswith("roleml.")]
    names = {COMPUTING: IN_HANDLER} if own_roles else {}
    if any("run" in role for role in own_roles):
        names[WAITING] = NOT_MEASURED
    return names


def _css_class(phase: str) -> str:
    """Return the class that has a phase's colour in page.css."""
    return "phase-" + phase.replace(" ", "-")


def _phase_shapes(cells: Sequence[str]) -> list[str]:
    """Return an SVG path for each phase in a row, as a thick line. Waiting is the row's background."""
    paths: dict[str, str] = {}
    left = 0
    for phase, equal in groupby(cells):
        width = len(list(equal)) * SIZE // CELLS
        if phase != WAITING:
            paths[phase] = paths.get(phase, "") + f"M{left} 0h{width}"
        left += width
    return [
        f'<path class="phase {_css_class(phase)}" d="{path}"><title>{phase}</title></path>'
        for phase, path in paths.items()
    ]


def _legend(phases: Collection[str]) -> str:
    """Render the colour of each of these phases, once."""
    shown = [phase for phase in (*PHASES, *_UNCERTAIN) if phase in phases]
    items = [f'<li><i class="{_css_class(phase)}"></i>{phase}</li>' for phase in shown]
    return f'<ul class="legend phases">{"".join(items)}</ul>'


def slowest_first(run: Run) -> list[str]:
    """Return the called actors: first those that have decided rounds, then by their own time for a call."""
    callees = run.account.callees
    decided_s = {each.actor: each.seconds for each in stragglers_of(run.account.rounds)}
    return sorted(in_order(callees), key=lambda actor: (-decided_s.get(actor, 0.0), -callees[actor].own_s))


def time_spent_html(run: Run) -> str:
    """Render the slowest actors, the chains of the longest rounds, and the cost of measuring, or ""."""
    account = run.account
    parts = []
    slowest = slowest_line(account, run.notes.name_of, run.drawn_without_update)
    if slowest:
        parts.append(f"<p><b>Slowest:</b> {text(slowest)}.</p>")
    if any(times.longest_s for times in account.callees.values()):
        parts += [_distribution_html(run), _callees_html(run)]
    if any(map(decider_of, account.rounds)):
        parts.append(_longest_rounds_html(run))
    if account.measured_bytes or account.measuring_s:
        parts.append(
            f'<p class="faint">Evaluation and other measurements took '
            f"{precise_duration(account.measuring_s)} and {size(account.measured_bytes)}. "
            "This is not counted as training cost.</p>"
        )
    return "".join(parts)


def _distribution_html(run: Run) -> str:
    """Render a histogram of the actors' own times for a call, if the table cannot list all actors."""
    seconds = sorted(times.own_s for times in run.account.callees.values())
    if len(seconds) <= MOST_CALLEES or not seconds[-1]:
        return ""
    bin_s = seconds[-1] / _BINS
    counts = Counter(min(int(each / bin_s), _BINS - 1) for each in seconds)
    bars = []
    for index in range(_BINS):
        height = counts[index] / max(counts.values())
        if height:
            height = max(height, 0.04)  # a single straggler must show
        span = f"{precise_duration(index * bin_s)} to {precise_duration((index + 1) * bin_s)}"
        bars.append(Bar(height, f"{span}: {counted(counts[index], 'actor')}"))
    unit = unit_for(seconds[-1])
    ticks = tick_labels(Axis([0, seconds[-1] / unit.seconds], 5), "left", f" {unit.symbol}")
    deciles = statistics.quantiles(seconds, n=10, method="inclusive")
    return (
        f'<div class="distribution c0">{histogram(bars)}<div class="seconds">{ticks}</div></div>'
        f'<p class="faint">{len(seconds):,} actors by their own time for one call of each handler. '
        "The median is "
        f"{precise_duration(deciles[4])}, and 90% need at most {precise_duration(deciles[8])}.</p>"
    )


def _callees_html(run: Run) -> str:
    """Render the table of the slowest actors, with the mean time of each channel's calls by phase."""
    shown = {actor: run.account.callees[actor] for actor in slowest_first(run)[:MOST_CALLEES]}
    phases = [
        phase for phase in PHASES if any(times.by_phase.get(phase, 0) > 1e-6 for times in shown.values())
    ]
    decided = {each.actor: each.rounds for each in stragglers_of(run.account.rounds)}
    rows = []
    for actor, times in shown.items():
        busiest = sorted(times.channels.items(), key=lambda item: -item[1].longest_s)[:MOST_CHANNELS]
        for index, (channel, own) in enumerate(busiest):
            means = own.means()
            durations = [precise_duration(means[phase]) if phase in means else "" for phase in phases]
            calls = str(own.calls)
            if own.unanswered:
                calls += f" ({own.unanswered} unanswered)"
            label = f"{text(run.notes.name_of(actor))} <small>{text(channel)}</small>"
            rows.append([label, calls, *durations, precise_duration(own.longest_s)])
            if decided:
                rows[-1].append("" if index else str(decided.get(actor, 0)))
    has_own_roles = any(_cautious_names(run, actor) for actor in shown)
    titles = [IN_HANDLER if phase == COMPUTING and has_own_roles else phase for phase in phases]
    heads = ["actor and handler", "calls", *titles, "longest call"]
    if decided:
        heads.append("rounds as the slowest")
    remark = "Mean times of the answered calls, excluding evaluation. An actor's calls can overlap."
    if QUEUED in phases:
        remark += " A call is queued while other calls use the CPUs."
    return f'{table(heads, rows)}<p class="faint">{remark}</p>'


def _longest_rounds_html(run: Run) -> str:
    """Render the table of the longest rounds, each with the chain of calls that has decided its length."""
    rows = []
    for period in sorted(run.account.rounds, key=lambda period: -period.seconds)[:MOST_ROUNDS]:
        steps = [step for step in period.steps if step.seconds >= _SMALLEST_SHARE * period.seconds]
        links = []
        for (actor, channel), own in groupby(steps, key=lambda step: (step.actor, step.channel)):
            times = ", ".join(f"{precise_duration(step.seconds)} {step.phase}" for step in own)
            links.append(f"<b>{text(run.notes.name_of(actor) or 'others')}</b> {text(channel)} ({times})")
        decider = text(run.notes.name_of(decider_of(period)))
        rows.append([str(period.number), precise_duration(period.seconds), decider, " → ".join(links)])
    heads = ["round", "took", "slowest", "critical path"]
    return "<h3>The longest rounds</h3>" + table(heads, rows, numbers={1}, texts={3})
