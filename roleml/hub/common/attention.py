"""The sites that need attention, with the reasons in words."""

from __future__ import annotations

from collections.abc import Sequence

from roleml.hub.common.messages import OUTSIDE_HOURS, DeviceView
from roleml.hub.common.status_text import (
    MOST_SITES,
    abbreviate_names,
    align_columns,
    describe_data_problem,
    failure_cause,
)
from roleml.shared.units import counted

#: the most different problems of one kind that a large fleet's summary names
MOST_PROBLEMS = 5
#: the kinds of problems in the order of a summary, each with the words for its rarer problems
_KINDS = {
    "failure": "other failures or refusals",
    "model": "other reasons for a missing model",
    "data": "other problems with their data",
    "pause": "paused for other reasons",
    "setup": "other problems with their setup",
    "approval": "other runs are waiting for their owners' approval",
    "absence": "absent for other reasons",
}
_DAY_S = 86400


def _problems_of(device: DeviceView) -> list[tuple[str, str]]:
    """Return the kind and the text of each problem. Sites with the same problem get the same text."""
    found = []
    failure = device.last_failure
    if failure is not None and not failure.is_resolved:
        verb = "refused" if failure.is_refusal else "failed in"
        found.append(("failure", f"{verb} run {failure.run}: {failure_cause(failure)}"))
    found += [
        ("model", f"is missing '{model.owner}/{model.name}' from run {model.offered}: {model.problem}")
        for model in device.models
        if model.problem
    ]
    found += [("data", describe_data_problem(each)) for each in device.data_problems]
    if device.state == "paused" and not device.detail.startswith(OUTSIDE_HOURS):
        found.append(("pause", f"paused: {device.detail}"))
    if device.warning:
        found.append(("setup", device.warning))
    if device.unaccepted_keys:
        found.append(("setup", f"has not accepted the key of {abbreviate_names(device.unaccepted_keys)}"))
    if device.has_other_key_rule:
        found.append(
            ("setup", "is excluded from runs because its 'verify_keys' differs from the other sites")
        )
    found += [
        ("approval", f"run {run} is waiting for its owner's approval") for run in device.unapproved_runs
    ]
    if device.state == "invited":
        found.append(("absence", "has not joined"))
    if device.state == "offline":
        is_long = (device.offline_s or 0) > _DAY_S
        found.append(("absence", "offline for more than a day" if is_long else "offline"))
    return found


def needs_attention(device: DeviceView) -> bool:
    return bool(_problems_of(device))


def group_by_problem(devices: Sequence[DeviceView]) -> dict[str, list[str]]:
    """Return the names of the sites with each problem. The rarer problems of a kind form one group."""
    by_kind: dict[str, dict[str, list[str]]] = {kind: {} for kind in _KINDS}
    for device in devices:
        for kind, text in _problems_of(device):
            by_kind[kind].setdefault(text, []).append(device.name)
    groups: dict[str, list[str]] = {}
    for kind, names_by_text in by_kind.items():
        frequent_first = sorted(names_by_text.items(), key=lambda item: -len(item[1]))
        groups.update(frequent_first[:MOST_PROBLEMS])
        others = [name for _, names in frequent_first[MOST_PROBLEMS:] for name in names]
        if others:
            groups[_KINDS[kind]] = list(dict.fromkeys(others))
    return groups


def attention_lines(devices: Sequence[DeviceView]) -> list[str]:
    """Return the problems of each site that has any. With many such sites, list each problem once."""
    troubled = [each for each in devices if needs_attention(each)]
    if not troubled:
        return [f"no site needs attention; the hub has {counted(len(devices), 'site')}"]
    verb = "need" if troubled[1:] else "needs"
    head = f"{len(troubled)} of {counted(len(devices), 'site')} {verb} attention"
    rows = []
    if len(troubled) <= MOST_SITES:
        for device in troubled:
            for index, (kind, text) in enumerate(_problems_of(device)):
                is_offline = kind == "absence" and device.state == "offline"
                rows.append(
                    ["" if index else device.name, f"offline {device.detail}" if is_offline else text]
                )
        return [head, *align_columns([["SITE", "PROBLEM"], *rows])]
    for text, names in group_by_problem(troubled).items():
        rows += [[str(len(names)), text], ["", f"  {abbreviate_names(names)}"]]
    return [
        head,
        *align_columns([["SITES", "PROBLEM"], *rows]),
        "add --json to list all of these sites",
    ]
