"""The window of a queue of events, on a simulated link with a simulated clock."""

from __future__ import annotations

from collections import deque
from types import SimpleNamespace

import pytest

from roleml.messaging.rabbitmq import redeliveries
from roleml.messaging.rabbitmq.publisher import AHEAD_S
from roleml.messaging.rabbitmq.redeliveries import FIRST_WINDOW, LARGEST_WINDOW, Acks, Line, Window

SMALL, CHUNK = 400, 64 << 10
SLOW, FAST = 125_000, 1e9


class Link:
    """A broker that sends as far as the window allows, a link, and a receiver. Timers never fire."""

    is_open = True

    def __init__(self) -> None:
        self.now_s = 0.0
        #: the size of each consumer's window
        self.sizes = [FIRST_WINDOW]
        self._tag = 0
        self._acknowledged = 0
        self._acks = Acks(SimpleNamespace(later=lambda *_: None), self)
        self._window = Window(
            FIRST_WINDOW, "1", self._take, self._resize, self._acks, Line(), may_shrink=True
        )

    def basic_ack(self, tag, multiple):
        self._acknowledged = tag

    def _take(self, channel, method, properties, body):
        self._acks.done(method.delivery_tag)

    def _resize(self, size):
        self.sizes.append(size)
        self._window.restart(str(len(self.sizes)), size)

    def carry(self, backlog, bytes_per_s, round_trip_s=0.0):
        """Deliver messages of these sizes, and return the seconds that this takes."""
        start_s = self.now_s
        waiting = deque(backlog)
        while waiting:
            self.now_s += round_trip_s
            consumer = str(len(self.sizes))
            room = self.sizes[-1] - (self._tag - self._acknowledged)
            assert room > 0, "the broker waits for acknowledgements"
            for _ in range(min(room, len(waiting))):
                nbytes = waiting.popleft()
                self.now_s += nbytes / bytes_per_s
                self._tag += 1
                method = SimpleNamespace(consumer_tag=consumer, delivery_tag=self._tag)
                self._window.take(self, method, None, bytes(nbytes))
        return self.now_s - start_s


@pytest.fixture
def link(monkeypatch):
    link = Link()
    monkeypatch.setattr(redeliveries, "time", SimpleNamespace(monotonic=lambda: link.now_s))
    return link


@pytest.mark.parametrize("bytes_per_s", [32_000, SLOW, 5 * SLOW])
@pytest.mark.parametrize("nbytes", [20_000, CHUNK])
def test_a_slow_link_has_only_a_few_seconds_of_events_in_flight(link, nbytes, bytes_per_s):
    link.carry([nbytes] * 500, bytes_per_s)
    assert max(link.sizes) <= max(FIRST_WINDOW, 1 + AHEAD_S * bytes_per_s / nbytes)
    assert len(link.sizes) < 5


@pytest.mark.parametrize("sizes", [[SMALL], [CHUNK], [CHUNK, *[SMALL] * 49]], ids=["small", "large", "mixed"])
def test_events_on_a_fast_link_soon_have_the_largest_window_despite_its_latency(link, sizes):
    events, round_trip_s = 50_000, 0.1
    seconds = link.carry(sizes * (events // len(sizes)), 10 * FAST, round_trip_s)
    assert link.sizes[-1] == LARGEST_WINDOW
    assert link.sizes == sorted(set(link.sizes))
    assert seconds < 1.2 * round_trip_s * events / LARGEST_WINDOW


def test_a_trickle_of_small_events_leaves_the_window_small(link):
    for _ in range(300):
        link.now_s += 0.3
        link.carry([SMALL], SLOW)
    assert link.sizes == [FIRST_WINDOW]


@pytest.mark.parametrize("earlier", [SMALL, CHUNK], ids=["a burst of small events", "a faster link"])
def test_slow_chunks_shrink_a_window_that_has_grown(link, earlier):
    link.carry([earlier] * 1000, FAST)
    assert link.sizes[-1] == LARGEST_WINDOW
    link.carry([CHUNK] * 8, SLOW)
    assert link.sizes[-1] <= 4 * FIRST_WINDOW
    link.carry([CHUNK] * 100, FAST)
    assert link.sizes[-1] == LARGEST_WINDOW
