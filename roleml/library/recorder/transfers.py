"""The slow transfers in the reports of actors, as lines for people."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import Any

from roleml.core.actor.reports import transfers_in
from roleml.messaging.progress import TransferProgress, transfer_to_show

MOST_LINES = 5


def describe_transfers(reports: Mapping[str, Mapping[str, Any]], *, only_own: bool = False) -> dict[str, str]:
    """Return a text such as "sending, 5 of 12 MB, 0.25 Mbit/s, 4 min left" for each actor on a slow line.

    A sender's report may wait behind its upload. So a payload from an actor without a report counts as that
    actor's upload, unless `only_own` limits the result to the actors of the `reports`.
    """
    leaving = {name: transfers_in(report, "leaving") for name, report in reports.items()}
    arriving = defaultdict[str, list[TransferProgress]](list)
    for name, report in reports.items():
        for transfer in transfers_in(report, "arriving"):
            if transfer.source not in reports and not only_own:
                leaving.setdefault(transfer.source, []).append(transfer)
            elif not leaving.get(transfer.source):  # else the receiver only waits for the sender's line
                arriving[name].append(transfer)
    texts = defaultdict[str, list[str]](list)
    for verb, by_actor in (("sending", leaving), ("receiving", arriving)):
        for name, transfers in by_actor.items():
            shown = transfer_to_show(transfers)
            if shown is not None:
                texts[name].append(f"{verb}, {shown.describe()}")
    return {name: "; ".join(texts[name]) for name in sorted(texts)}


def transfer_lines(texts: Mapping[str, str]) -> list[str]:
    """Return a line with the name and the text of each of the first transfers, and count the others."""
    lines = [f"{name}: {text}" for name, text in texts.items()]
    if len(lines) > MOST_LINES:
        lines[MOST_LINES - 1 :] = [f"{len(lines) - MOST_LINES + 1} more are sending or receiving"]
    return lines
