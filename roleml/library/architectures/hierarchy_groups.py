"""The members of each aggregator of a hierarchy, from its option `aggregators`."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from roleml.core.context import check_name
from roleml.library.architectures.setup import ClientNames
from roleml.library.rounds.clients.participation import Participation
from roleml.shared.errors import option_error
from roleml.shared.units import counted

Aggregators = int | Sequence[int] | Mapping[Any, Any] | None
"""The option `aggregators` of a `Hierarchy`."""


def aggregators_per_level(aggregators: Aggregators, clients: ClientNames) -> list[int]:
    """Return the number of aggregators of each level."""
    most = math.inf if clients.names is None else len(clients.names)
    if aggregators is None:
        counts = [2 if clients.names is None else round(math.sqrt(most))]
    elif isinstance(aggregators, Sequence):
        counts = list(aggregators)
    else:
        counts = [len(aggregators) if isinstance(aggregators, Mapping) else aggregators]
    for count in counts:
        if count > most:
            raise option_error("aggregators", f"has {count} for {most} members; write at most {most}")
        most = count
    return counts


def group_patterns(
    aggregators: Aggregators, clients: ClientNames, least: int, participation: Participation
) -> dict[str, str]:
    """Return each lowest aggregator's clients as a pattern. Raises ValueError for too small a group."""
    count = aggregators_per_level(aggregators, clients)[0]
    if isinstance(aggregators, Mapping):
        groups = {check_name("actor", f"aggregator-{name}"): each for name, each in aggregators.items()}
        patterns = {name: _pattern_of(clients, name, each) for name, each in groups.items()}
        lists = [each for each in groups.values() if not isinstance(each, Mapping)]
        listed = Counter(clients.actor_of(client) for each in lists for client in each)
        for actor, name in zip(clients.actors or listed, clients.names or listed, strict=True):
            if listed[actor] != 1:
                raise option_error(
                    "aggregators", f"lists {name} {listed[actor]} times; list each client once"
                )
        smallest = min(map(len, lists), default=least)
    else:
        patterns = {f"aggregator{i + 1}": clients.share(i, count) for i in range(count)}
        if clients.names is None:
            smallest = least
        else:
            smallest = len(clients.names) // count
    if smallest < least:
        raise ValueError(
            f"a group has {counted(smallest, 'client')}, and the run's merger or secure sums need "
            f"{least}; use fewer 'aggregators'"
        )
    if clients.names is not None:
        participation.require_possible(smallest, least, "a group")
    return patterns


def upper_groups(lowest: Sequence[str], counts: Sequence[int]) -> Iterator[tuple[int, str, Sequence[str]]]:
    """Yield each aggregator above the `lowest`: the number of levels below it, its name, and its members.

    `counts` has the number of aggregators of each further level.
    """
    below = lowest
    for height, count in enumerate(counts, 1):
        level = [f"level{height + 1}-aggregator{i + 1}" for i in range(count)]
        for i, name in enumerate(level):
            yield height, name, below[len(below) * i // count : len(below) * (i + 1) // count]
        below = level


def _pattern_of(clients: ClientNames, name: str, members: Any) -> str:
    """Convert the `members` of the aggregator `name`, a list or a label, to a pattern of actors."""
    if isinstance(members, Mapping) and members.keys() == {"label"}:
        return clients.labelled(str(members["label"]))
    if not isinstance(members, list | tuple) or not members:
        raise option_error(
            "aggregators", f"gives {name} {members!r}; write a list of clients, or {{label: east}}"
        )
    return clients.named(members)
