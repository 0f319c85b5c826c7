"""The number of updates that each client has contributed to a run's model, as its record tells."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any

from roleml.library.recorder.entries import PARTICIPANTS, TOTAL_BYTES
from roleml.shared.units import some_of

#: Clients dominate if at most this share of them has contributed more than half of all updates.
_FEW = 0.25
#: With fewer updates for each client, chance alone makes the numbers unequal.
_UPDATES_TO_JUDGE = 3


class ContributionCounter:
    """A counter of the merged updates in the entries of a record."""

    def __init__(self) -> None:
        #: the actors and their counts, by step. A restarted coordinator may report a round twice.
        self._rounds: dict[object, tuple[tuple[str, ...], tuple[int, ...]]] = {}
        self._counts: Counter[str] = Counter()

    def add(self, step: object, values: Mapping[str, Any]) -> None:
        """Count a round. Without the value `contributions`, it has one update of each of its participants."""
        if TOTAL_BYTES not in values:
            return
        counts = updates_in(values)
        for actor, count in zip(*self._rounds.get(step, ((), ())), strict=True):
            self._counts[actor] -= count
        actors = tuple(sys.intern(client.partition("/")[0]) for client in counts)
        self._rounds[step] = actors, tuple(counts.values())
        for actor, count in zip(*self._rounds[step], strict=True):
            self._counts[actor] += count

    def by_actor(self) -> dict[str, int]:
        """Return the number of updates of each client that has any."""
        return dict(+self._counts)


def updates_in(values: Mapping[str, Any]) -> dict[str, int]:
    """Return the number of merged updates by client in the values of an entry; `{}` unless it is a round."""
    if TOTAL_BYTES not in values:
        return {}
    counts = values.get("contributions")
    if not isinstance(counts, Mapping):
        participants = values.get(PARTICIPANTS)
        counts = dict.fromkeys(map(str, participants), 1) if isinstance(participants, list | tuple) else {}
    return {client: count for client, count in counts.items() if isinstance(count, int)}


def count_contributions(rows: Iterable[Mapping[str, Any]]) -> dict[str, int]:
    """Return the number of merged updates by the client's actor, given the rows of `Outcome.metrics`."""
    counter = ContributionCounter()
    for row in rows:
        counter.add(row["step"], row)
    return counter.by_actor()


def clients_without_update(contributions: Mapping[str, int]) -> list[str]:
    """Return the clients that have no update in the model. A run that merges no updates has none."""
    if not any(contributions.values()):
        return []
    return [client for client, count in contributions.items() if not count]


def describe_imbalance(contributions: Mapping[str, int]) -> str:
    """Return a text on the clients that have no update in the model, and on a few that dominate, or ""."""
    counts = +Counter(contributions)
    total = counts.total()
    if not total:
        return ""
    texts = []
    absent = clients_without_update(contributions)
    if absent:
        texts.append(
            f"only {len(counts):,} of {len(contributions):,} clients, with no update from {some_of(absent)}"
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
