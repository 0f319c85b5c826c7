"""The division of clients among group trainers, so that all of them have about the same work."""

from __future__ import annotations

import heapq
from collections.abc import Mapping, Sequence


def divide(clients: Sequence[str], number: int, samples: Mapping[str, int]) -> list[list[str]]:
    """Divide clients into `number` groups with about equal `samples`, or equal sizes if these are unknown.

    Each group keeps the order of `clients`.

    The largest remaining client always joins the group with the fewest samples. The largest group then has at
    most 4/3 of the best possible size (Graham, "Bounds on Multiprocessing Timing Anomalies", 1969).
    """
    if number == 1 or not samples:
        return [list(clients[i::number]) for i in range(number)]
    sizes = [samples.get(name, 0) + 1 for name in clients]  # an empty client also takes time
    loads = [(0, group) for group in range(number)]  # a heap of each group's samples and index
    places = [0] * len(clients)
    for client in sorted(range(len(clients)), key=sizes.__getitem__, reverse=True):
        load, group = loads[0]
        places[client] = group
        heapq.heapreplace(loads, (load + sizes[client], group))
    groups: list[list[str]] = [[] for _ in range(number)]
    for name, place in zip(clients, places, strict=True):
        groups[place].append(name)
    return groups
