"""The news that the levels of a hierarchy exchange under `downloads`: which model each client holds.

A client gets models from its aggregator for training, and from the server for tests. Wrong news costs a
second call with the whole model, and never changes a result.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TypeGuard

from roleml.core.context import RoleInstanceID

#: for each client by its name, the hash of a model
Digests = dict[str, str]


class DigestExchange:
    """One role's end of the exchange. It tells only changed hashes, since others may know newer ones."""

    def __init__(self, digests: Digests) -> None:
        """`digests` is the role's own record, which this object reads and updates."""
        self._digests = digests
        self._known_below: Digests = {}
        self._known_above: Digests = {}
        #: each aggregator that the role has called, with the news for its current task
        self.for_aggregators: dict[RoleInstanceID, Digests] = {}

    def tell_aggregators(self, aggregators: Iterable[RoleInstanceID]) -> None:
        """Prepare the news for the next task of these aggregators."""
        news = self._news(self._known_below)
        self._known_below.update(news)
        self.for_aggregators.update(dict.fromkeys(aggregators, news))
        for aggregator in self.for_aggregators:
            news.pop(str(aggregator), None)

    def hear_aggregator(self, news: object) -> None:
        """Record the news in an aggregator's answer, unless it is absent or invalid."""
        if are_digests(news):
            self._digests.update(news)
            self._known_below.update(news)

    def hear_caller(self, news: Digests) -> None:
        """At an aggregator, record the news in its task."""
        self._digests.update(news)
        self._known_above = dict(self._digests)

    def news_for_caller(self) -> Digests:
        """At an aggregator, return the news for its answer."""
        return self._news(self._known_above)

    def _news(self, known: Mapping[str, str]) -> Digests:
        """Return the hashes that differ from the known ones. Another thread may be adding to them."""
        return {name: digest for name, digest in self._digests.copy().items() if known.get(name) != digest}


def are_digests(value: object) -> TypeGuard[Digests]:
    """Return True if a value from a message has the form of `Digests`."""
    return isinstance(value, dict) and all(type(text) is str for text in (*value, *value.values()))
