"""The quorums of runs whose clients can be absent. Their defaults differ between architectures."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from roleml.library.rounds.clients.participation import Participation, at_least_in_force
from roleml.runs.compare.recorded_run import RecordedRun
from roleml.runs.compat import round_shape_by_name
from roleml.runs.options import OPTIONS, ROUND_SHAPE
from roleml.runs.place import AT_HUB
from roleml.runs.run import Run
from roleml.shared.collections.nested import value_at
from roleml.shared.units import some_of

#: the clients that a quorum counts, for each `RoundShape` that has one
_COUNTED = {
    "star": "the cohort",
    "own": "the cohort",
    "groups": "each group's cohort",
    "neighbours": "each peer's neighbours",
}
#: the keys with which a simulated device goes offline or crashes
_ABSENCE_KEYS = ("online", "mean_off_s", "trace", "running", "mean_crashed_s")


def can_be_absent(participation: Participation, devices: Mapping[str, Any]) -> bool:
    """Return True if a round may lack clients, because of its deadline or of these simulated devices."""
    if participation.deadline_s is not None:
        return True
    return any(value_at(device, key) is not None for device in devices.values() for key in _ABSENCE_KEYS)


def describe_quorum(participation: Participation, shape: str, *, with_enough: bool = True) -> str:
    """Return a text such as "at least 50% of the cohort", or "" for a `RoundShape` without a quorum."""
    if shape not in _COUNTED:
        return ""
    text = f"{_thresholds(participation, shape, with_enough=with_enough)} of {_COUNTED[shape]}"
    if participation.at_least is None:
        return f"{text} (the default of 'at_least')"
    return text


def quorum_warnings(runs: Sequence[RecordedRun]) -> Iterator[str]:
    """Yield a warning if runs with absent clients have different quorums, unless these are being compared."""
    rules: list[tuple[Participation, str]] = []
    names: dict[str, list[str]] = {}
    for recorded in runs:
        rule = recorded.run and _quorum_rule(recorded.run)
        if rule:
            rules.append(rule)
            names.setdefault(describe_quorum(*rule), []).append(recorded.folder.name)
    if len({_thresholds(*rule) for rule in rules}) < 2:
        return
    defaults = {at_least_in_force(*rule) if rule[0].at_least is None else None for rule in rules}
    if len(defaults) == 1 and len({shape for _, shape in rules}) == 1:
        return  # only options differ, which the table shows
    listed = "; ".join(f"{quorum} in {some_of(folders)}" for quorum, folders in names.items())
    yield (
        f"clients can be absent, and the quorums differ: {listed}. A round with a lower quorum waits less; "
        "for a fair comparison, give all runs the same 'at_least' and 'enough'"
    )


def _thresholds(participation: Participation, shape: str, *, with_enough: bool = True) -> str:
    """Return `enough`, if it is set, and the `at_least` in force, as in "the first 8, but at least 50%"."""
    enough = participation.enough if with_enough else None
    values = {"the first": enough, "at least": at_least_in_force(participation, shape)}
    return ", but ".join(
        f"{name} {100 * value:g}%" if isinstance(value, float) else f"{name} {value}"
        for name, value in values.items()
        if value is not None
    )


def _quorum_rule(run: Run) -> tuple[Participation, str] | None:
    """Return a run's participation and `RoundShape`, or None if its quorum is unknown or does not matter."""
    options = run.details.get(OPTIONS) or {}
    if "architecture" not in options or "roles" in options:
        return None
    participation = Participation.from_options(options)
    devices = value_at(run.settings, "experiment", "devices") or {}
    if AT_HUB not in run.details and not can_be_absent(participation, devices):
        return None
    shape = run.details.get(ROUND_SHAPE) or round_shape_by_name(options["architecture"])
    return (participation, shape) if shape in _COUNTED else None
