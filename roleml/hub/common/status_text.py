"""Runs and devices in words, for the console and for the page."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Mapping, Sequence

from roleml.hub.common.messages import HUB, OPEN, DeviceView, Overview, RunView
from roleml.library.recorder.progress import clock
from roleml.shared.printable import printable
from roleml.shared.units import counted

MOST_NAMES = 8
#: The start of an error that a handler has passed on, such as `north/trainer.train raised ValueError: `.
_PASSED_ON = re.compile(r"(?P<actor>[\w.@-]+)/[\w.-]+ raised (?=\w)")
#: types that say nothing about the cause, unlike `KeyError` or `MemoryError`
_PLAIN_TYPE = re.compile(r"^((Caller|Handler|Runtime|Value)Error: )+")


def progress_cells(run: RunView) -> list[str]:
    """Return the position, the main metric, the devices and the duration. Each may be empty."""
    name = next((name for name in run.metrics if "accuracy" in name), next(iter(run.metrics), ""))
    return [
        run.position,
        name and f"{name} {run.metrics[name]:.4g}",
        f"{run.present} of {counted(len(run.hosts), 'device')}" if run.hosts else "",
        clock(run.seconds) if run.hosts else "",
    ]


def state_and_refusals(run: RunView) -> list[str]:
    """Return the state with its reason, and a line for each refusal."""
    joint, reason, causes = " " if run.reason.startswith("by ") else ": ", run.reason, dict[str, str]()
    for machine, error in run.refusals.items():
        effect, actor, cause = split_failure(error)
        reason = effect if effect and machine == HUB and run.state == "failed" else reason
        device = run.hosts.get(actor, machine)
        causes[machine if device in run.refusals else device] = cause
    return [
        joint.join(filter(None, [run.state, reason])),
        *(f"{who}: {why}" for who, why in _grouped(causes)),
    ]


def split_failure(error: str) -> tuple[str, str, str]:
    """Split an error that has passed through several actors, for a reader. Only its text travels with it.

    Return its effect at the first handler, the actor at which it began, and its cause with the advice. The
    first two may be empty.
    """
    *outer, cause = (_PLAIN_TYPE.sub("", each) for each in _PASSED_ON.split(error))
    effect = next(filter(None, outer[::2]), "")
    return re.sub(r"[,;][^,;]*: $", "", effect).rstrip(": "), outer[-1] if outer else "", cause


def plain_error(text: str) -> str:
    """Return a text without the handlers and the types of the errors in it."""
    return "".join(_PLAIN_TYPE.sub("", each) for each in _PASSED_ON.split(text)[::2])


def explain_state(run: RunView, *, warnings: bool = True) -> list[str]:
    """Return all that explains the state of a run."""
    verb = "waiting for" if run.state in OPEN else "not yet ended on"
    return [
        *state_and_refusals(run)[not run.reason :],
        *(f"warning: {each}" for each in run.warnings if warnings),
        *(f"{verb} {who} ({why})" for who, why in _grouped(run.waiting)),
    ]


def run_table(runs: Sequence[RunView]) -> list[str]:
    """Return a row for each run, with its remarks below it."""
    if not runs:
        return ["no runs; 'roleml submit FILE' queues one"]
    rows = [[str(run.number), run.owner, run.name, run.state, *progress_cells(run)] for run in runs]
    head, *rest = align_columns(["ID WHO NAME STATE PROGRESS METRIC DEVICES TIME".split(), *rows])
    lines = [head]
    for run, row in zip(runs, rest, strict=True):
        lines += [row, *(printable(f"    {text}") for text in explain_state(run))]
    return lines


def device_table(devices: Sequence[DeviceView]) -> list[str]:
    if not devices:
        return ["no devices; 'roleml join' adds this machine"]
    rows = [[each.name, ",".join(each.labels), each.version, each.state, each.detail] for each in devices]
    return align_columns([["DEVICE", "LABELS", "VERSION", "STATE", ""], *rows])


def status_lines(overview: Overview) -> list[str]:
    """Return the devices, and the runs that have not ended."""
    runs = [run for run in overview.runs if run.state in OPEN]
    return [*device_table(overview.devices), *(["", *run_table(runs)] if runs else [])]


def abbreviate_names(names: Sequence[str]) -> str:
    more = f" and {len(names) - MOST_NAMES} more" if names[MOST_NAMES:] else ""
    return ", ".join(names[:MOST_NAMES]) + more


def _grouped(texts: Mapping[str, str]) -> list[tuple[str, str]]:
    """Join the names that have the same text."""
    names = defaultdict[str, list[str]](list)
    for name, text in texts.items():
        names[text].append(name)
    return [(abbreviate_names(each), text) for text, each in names.items()]


def align_columns(rows: list[list[str]]) -> list[str]:
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [printable("  ".join(map(str.ljust, row, widths)).rstrip()) for row in rows]
