"""The neighbours with which each client shares its secrets and masks."""

from __future__ import annotations

import hashlib
from collections.abc import Collection
from functools import lru_cache
from itertools import accumulate, pairwise
from math import comb

from roleml.library.secure.messages import Plan

#: Up to this number, all clients are neighbours.
COMPLETE_UP_TO = 64
#: A sparse graph is made for one client in 3 that leaves, and one in 10 that helps the server.
LEAVING, CORRUPT = 3, 10
#: the probabilities that such a graph reveals more than the sum, and that the sum has to begin again
INSECURE, UNLUCKY = 2.0**-40, 2.0**-20


class Graph:
    """The clients on a ring. Each is a neighbour of the nearest ones on both sides (a Harary graph).

    The order follows from the keys of all clients, so that the server cannot dictate it.
    """

    def __init__(self, plan: Plan) -> None:
        self.session = plan.digest()
        self._ring = sorted(plan.keys, key=lambda name: hashlib.sha256(self.session + name.encode()).digest())
        self.points = {name: place + 1 for place, name in enumerate(self._ring)}
        """The point at which each client gets shares."""
        count = len(self._ring)
        self._reach, needed = sparse_sizes(count) if count > COMPLETE_UP_TO else (count, plan.threshold)
        self.needed = needed
        """The number of shares that reveal a secret."""

    def holders(self, client: str) -> list[str]:
        """Return those who hold shares of a client: its neighbours and itself."""
        place, count = self.points[client] - 1, len(self._ring)
        if 2 * self._reach >= count:
            return self._ring
        return [self._ring[(place + step) % count] for step in range(-self._reach, self._reach + 1)]

    def connects(self, clients: Collection[str]) -> bool:
        """Tell whether masks link all these clients. Otherwise, the sum of each group would be revealed."""
        points = sorted(self.points[client] for client in clients)
        gaps = (after - before for before, after in pairwise([*points, points[0] + len(self._ring)]))
        return sum(gap > self._reach for gap in gaps) < 2


@lru_cache(maxsize=64)
def sparse_sizes(clients: int) -> tuple[int, int]:
    """Return the least number of neighbours on each side, and the number of shares that reveal a secret.

    The conditions are those of Bell et al.: the honest clients that stay are connected, nobody has so many
    corrupt neighbours that they know its secrets, and everybody keeps enough neighbours.
    """
    others, leaving, corrupt = clients - 1, -(-clients // LEAVING), clients // CORRUPT
    for reach in range(1, clients // 2):
        cut = comb(leaving + corrupt, reach) / comb(clients, reach)
        if clients * cut >= INSECURE:
            continue
        betrayed = _tails(others, corrupt, 2 * reach)
        needed = next(n for n, chance in enumerate(betrayed) if clients * (chance + cut) < INSECURE)
        if clients * _tails(others, leaving, 2 * reach)[2 * reach - needed + 1] < UNLUCKY:
            return reach, needed
    return clients, clients // 2 + 1


def _tails(total: int, marked: int, drawn: int) -> list[float]:
    """Return the probability to draw at least 0, 1, ... `drawn + 1` marked ones."""
    ways = [comb(marked, hits) * comb(total - marked, drawn - hits) for hits in range(drawn, -1, -1)]
    tails = list(accumulate(ways, initial=0))
    return [tail / tails[-1] for tail in reversed(tails)]
