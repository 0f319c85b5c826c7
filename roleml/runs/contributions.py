"""The number of updates that each client has contributed to a run's model, as its record tells."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from typing import Any

from roleml.library.recorder.entries import PARTICIPANTS, TOTAL_BYTES
from roleml.shared.units import some_of

#: Clients dominate if at most this share of them has contributed more than half of all updates.
_FEW = 0.25
#: With fewer updates for each client, chance alone makes the numbers unequal.
_UPDATES_TO_JUDGE = 3


def count_contributions(rows: Iterable[Mapping[str, Any]]) -> dict[str, int]:
    """Return the number of merged updates by the client's actor, given the rows of a record.

    A round without the value `contributions` has merged one update of each of its participants.
    """
    # a restarted coordinator may report a round twice
    rounds = {row["step"]: row for row in rows if TOTAL_BYTES in row}
    counts: Counter[str] = Counter()
    for row in rounds.values():
        contributions = row.get("contributions")
        if not isinstance(contributions, Mapping):
            contributions = dict.fromkeys(row.get(PARTICIPANTS, ()), 1)
        for client, count in contributions.items():
            counts[client.partition("/")[0]] += count
    return dict(counts)


def describe_imbalance(contributions: Mapping[str, int], clients: Collection[str]) -> str:
    """Return a text on the `clients` that have no update in the model, and on a few that dominate, or ""."""
    counts = Counter({client: contributions[client] for client in clients if client in contributions})
    total = counts.total()
    if not total:
        return ""
    texts = []
    absent = [client for client in clients if client not in counts]
    if absent:
        texts.append(
            f"only {len(counts):,} of {len(clients):,} clients, with no update from {some_of(absent)}"
        )
    leaders = []
    share = 0.0
    for client, count in counts.most_common():
        leaders.append(client)
        share += count / total
        if share > 0.5:
            break
    if len(leaders) <= _FEW * len(counts) and total >= _UPDATES_TO_JUDGE * len(counts):
        texts.append(f"{share:.0%} of the {total:,} updates are from {some_of(leaders)}")
    return "; ".join(texts)
