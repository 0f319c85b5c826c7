"""The quorum of a round of gossip, in which each peer waits for some of its neighbours."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.participation import Participation, answers_needed
from roleml.library.rounds.quorum import AnswerCount


class NeighbourQuorum(AnswerCount):
    """The rule that ends the peers' training: each peer has `enough` neighbours that have trained.

    At the deadline, each peer that has trained in time needs `at_least` such neighbours, by default none.

    Args:
        neighbours: the neighbours of each peer, by the names of their actors.
        asked: the actors that train in this round.
    """

    def __init__(
        self, neighbours: Mapping[str, Sequence[str]], asked: Collection[str], participation: Participation
    ) -> None:
        super().__init__(len(asked), at_least=1)
        self._neighbours = neighbours
        self._participation = participation
        self._training = set(asked)
        self._trained: set[str] = set()
        self._trained_neighbours: Counter[str] = Counter()
        #: the peers that lack `enough` neighbours, and those that had trained at the first deadline
        self._waiting = set(asked)
        self._in_time: set[str] = set()

    def add(self, answer: Answer) -> None:
        peer = answer.client.actor_name
        self._training.discard(peer)
        if answer.error is None:
            self._trained.add(peer)
            self._trained_neighbours.update(self._neighbours.get(peer, ()))
        else:
            self._waiting.discard(peer)
        enough = self._participation.enough
        if enough is not None:
            affected = self._waiting.intersection([peer, *self._neighbours.get(peer, ())])
            self._waiting -= {each for each in affected if not self._awaits_neighbours(each, enough)}

    def is_reached(self) -> bool:
        return bool(self._trained) and not self._waiting

    def suffices_at_deadline(self) -> bool:
        self._in_time = self._in_time or set(self._trained)
        at_least = self._participation.at_least or 0
        return bool(self._in_time) and not any(
            self._awaits_neighbours(peer, at_least) for peer in self._in_time
        )

    def _awaits_neighbours(self, peer: str, needed: int | float) -> bool:
        """Return True if a peer has fewer trained neighbours than `needed`, and another one still trains."""
        neighbours = self._neighbours.get(peer, ())
        if self._trained_neighbours[peer] >= answers_needed(needed, len(neighbours)):
            return False
        return not self._training.isdisjoint(neighbours)
