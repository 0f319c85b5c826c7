"""The displayed form of the reasons that hubs and sites store and exchange.

Queues, audit logs and JSON output have a reason in its original words, which every release knows.
"""

from __future__ import annotations

import re

#: The beginnings of stored reasons, each with its replacement. What follows may be a user's own words.
_REWORDINGS = {
    # why a run waits
    r"the sites are (being asked|checking it)": "waiting for the sites to accept it",
    r"it waits for the approval of ": "waiting for approval from ",
    r"other runs come first": "waiting for earlier runs",
    r"it pauses, since it needs (\S+ sites?), and has ": r"paused because it needs \1 and has ",
    # why it ended
    r"it needs \S+ sites?, and 0 can take part": "no site can take part",
    r"(it needs \S+ sites?), and (\d+ can take part)": r"\1, but only \2",
    r"its server has failed": "its server failed",
    r"the hub does not run its server": "the hub refused to run its server",
    r"it has reached its limit of ": "it reached its time limit of ",
    # why a site refused it
    r"its rule 'approve': its owner has said no": "its owner declined the run",
    r"its owner has stopped the run": "its owner stopped the run",
    r"its rule 'requires' needs the step secure-sum": "the site rule 'requires' demands secure aggregation",
    # The counts of a withdrawn model are no longer updated.
    r"the model (\S+) is stored on .*; the hub no longer offers it$": (
        r"this run's version of the model '\1' was replaced or withdrawn, so sites no longer receive it"
    ),
    r"the model (\S+) is (?=stored on |held back: |being sent )": r"the model '\1' is ",
}
#: a reason that may end with the reason why the run was waiting
_NOT_STARTED = re.compile(r"it has not started within (?P<time>[^,]+)(, since (?P<cause>.+))?", re.DOTALL)


def has_missed_start(reason: str) -> bool:
    """Return True if `start_within_s` has stopped the run with this reason."""
    return _NOT_STARTED.fullmatch(reason) is not None


def display_reason(text: str) -> str:
    """Return a stored or received reason as a reader sees it. Only its beginning changes."""
    if late := _NOT_STARTED.fullmatch(text):
        cause = f" ({display_reason(late['cause'])})" if late["cause"] else ""
        return f"it did not start within {late['time']}{cause}"
    for pattern, replacement in _REWORDINGS.items():
        if beginning := re.match(pattern, text):
            return beginning.expand(replacement) + text[beginning.end() :]
    return text
