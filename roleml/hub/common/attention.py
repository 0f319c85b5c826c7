"""The sites that need attention, with the reasons in words."""

from __future__ import annotations

from collections.abc import Sequence

from roleml.hub.common.health import Code, Problem, site_problems
from roleml.hub.common.messages import DeviceView
from roleml.hub.common.status_text import MOST_SITES, abbreviate_names, align_columns
from roleml.shared.units import counted

#: the most different problems of one kind that a large fleet's summary names
MOST_PROBLEMS = 5
#: The kinds of problems in the order of a summary: the words for the rarer problems of each, and its codes.
_KINDS = {
    "other failures or refusals": (Code.UNRESOLVED_FAILURE,),
    "other reasons for a missing model": (Code.MODEL_MISSING,),
    "other problems with their data": (Code.DATA_PROBLEM,),
    "paused for other reasons": (Code.SITE_PAUSED,),
    "other problems with their setup": (Code.OLD_VERSION, Code.KEY_NOT_ACCEPTED, Code.KEY_RULE_DIFFERS),
    "other runs are waiting for their owners' approval": (Code.APPROVAL_PENDING,),
    "absent for other reasons": (Code.SITE_NOT_JOINED, Code.SITE_OFFLINE),
}
_KIND_OF = {code: kind for kind, codes in _KINDS.items() for code in codes}


def _problems_of(device: DeviceView) -> list[Problem]:
    return [problem for problem in site_problems(device) if problem.code.needs_attention]


def needs_attention(device: DeviceView) -> bool:
    return bool(_problems_of(device))


def group_by_problem(devices: Sequence[DeviceView]) -> dict[str, list[str]]:
    """Return the names of the sites with each problem. The rarer problems of a kind form one group."""
    by_kind: dict[str, dict[str, list[str]]] = {kind: {} for kind in _KINDS}
    for device in devices:
        for problem in _problems_of(device):
            by_kind[_KIND_OF[problem.code]].setdefault(problem.text, []).append(device.name)
    groups: dict[str, list[str]] = {}
    for kind, names_by_text in by_kind.items():
        frequent_first = sorted(names_by_text.items(), key=lambda item: -len(item[1]))
        groups.update(frequent_first[:MOST_PROBLEMS])
        others = [name for _, names in frequent_first[MOST_PROBLEMS:] for name in names]
        if others:
            groups[kind] = list(dict.fromkeys(others))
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
            for index, problem in enumerate(_problems_of(device)):
                text = f"offline {device.detail}" if problem.code is Code.SITE_OFFLINE else problem.text
                rows.append(["" if index else device.name, text])
        return [head, *align_columns([["SITE", "PROBLEM"], *rows])]
    for text, names in group_by_problem(troubled).items():
        rows += [[str(len(names)), text], ["", f"  {abbreviate_names(names)}"]]
    return [
        head,
        *align_columns([["SITES", "PROBLEM"], *rows]),
        "add --json to list all of these sites",
    ]
