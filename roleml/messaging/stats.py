"""Counters of the messages that an actor has sent, and of its calls."""

from __future__ import annotations

import threading
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from roleml.messaging.envelope import Address, Envelope, Kind
from roleml.messaging.observers import OBSERVER_ROLE

#: Limit for the number of different calls. Further ones are counted together, with an empty channel.
MOST_CALLS = 1000
#: Limit for the number of receivers. Bytes for further ones are counted together, under an empty name.
MOST_ACTORS = 10_000

_WITHOUT_LINK = (Kind.EVENT, Kind.CONTROL)


class Sent(NamedTuple):
    """The number of messages that an actor handed to its broker, and their bytes, without headers.

    A message for several receivers counts once: that is how it leaves the actor.
    """

    messages: int = 0
    nbytes: int = 0


class Called(NamedTuple):
    """A calling endpoint of an actor, with the target and channel of its call."""

    source: str
    target: Address
    channel: str


class MessageStats:
    """The counters of one actor. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._messages = 0
        self._nbytes = 0
        self._calls: dict[tuple[str, Address, str], int] = {}
        self._links: Counter[str] = Counter()

    def add_message(self, envelopes: Sequence[Envelope], nbytes: int) -> None:
        """Count a message that is about to leave, with an envelope for each target."""
        with self._lock:
            self._messages += 1
            self._nbytes += nbytes
            for envelope in envelopes:
                if envelope.kind not in _WITHOUT_LINK and envelope.target[1] != OBSERVER_ROLE:
                    receiver = envelope.target[0]
                    if receiver in self._links:
                        self._links[receiver] += nbytes
                    elif envelope.kind is not Kind.CANCEL:  # which may follow `forget`
                        self._links[receiver if len(self._links) < MOST_ACTORS else ""] += nbytes
                    elif len(self._links) >= MOST_ACTORS:
                        self._links[""] += nbytes

    def add_call(self, source: Address, target: Address, channel: str) -> None:
        """Count a call of a service or task, of this actor or another."""
        called = source[1], target, channel
        with self._lock:
            if called not in self._calls and len(self._calls) >= MOST_CALLS:
                called = source[1], ("", ""), ""
            self._calls[called] = self._calls.get(called, 0) + 1

    def forget(self, actor: str) -> None:
        """Drop the counters of the calls and bytes for an actor. The totals of `sent` stay."""
        with self._lock:
            self._links.pop(actor, None)
            self._calls = {called: count for called, count in self._calls.items() if called[1][0] != actor}

    @property
    def calls(self) -> Counter[Called]:
        """The number of times that each call was made."""
        with self._lock:
            return Counter({Called(*called): count for called, count in self._calls.items()})

    @property
    def links(self) -> Counter[str]:
        """The bytes of services, tasks and their replies for each actor, except for observers.

        A message for several actors counts for each.
        """
        with self._lock:
            return self._links.copy()

    @property
    def sent(self) -> Sent:
        with self._lock:
            return Sent(self._messages, self._nbytes)
