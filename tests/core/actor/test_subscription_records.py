"""Which messages a subscription takes, and when an actor replaces or forgets one."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from roleml.core.actor.conditions import parse_conditions
from roleml.core.actor.event_gaps import POSSIBLE_GAP, Gap
from roleml.core.actor.subscriptions import ChannelID, Inlet, Inlets, Position, Subscription
from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message

DONE, BEGUN = (ChannelID(RoleInstanceID("far", "x"), name) for name in ("done", "begun"))


def subscription(
    tag: str = "", origin: ChannelID = DONE, mode: Any = "forever", **conditions: Any
) -> Subscription:
    return Subscription("me", origin, tag, print, tuple(parse_conditions(conditions)), mode)


def taken(wanted: Subscription) -> list[int]:
    return [n for n in range(1, 6) if wanted.take(n, lambda n=n: Message({"n": n}))]


@pytest.mark.parametrize(
    ("accepted", "numbers"), [([], []), ([3], [4, 5]), ([3, 4], [4, 5]), ([3, 1], [2, 3, 4, 5])]
)
def test_a_subscription_takes_what_follows_its_earliest_acceptance(
    accepted: list[int], numbers: list[int]
) -> None:
    wanted = subscription()
    for sequence in accepted:
        wanted.accept(sequence)
    assert (taken(wanted), wanted.active) == (numbers, bool(accepted))


def test_a_single_subscription_ends_with_the_first_readable_message_that_fits() -> None:
    wanted = subscription(mode="once", n__gt=2)
    wanted.accept(0)
    assert (wanted.take(1, lambda: None), taken(wanted), wanted.active) == (None, [3], False)


def test_an_equal_subscription_replaces_only_one_that_has_ended() -> None:
    inlet, first, other = Inlet(DONE, 0), subscription(mode="once"), subscription(n=1)
    assert (inlet.add(first), inlet.add(subscription(mode="once")), inlet.all()) == (True, False, (first,))
    first.accept(0)
    taken(first)
    assert (inlet.add(subscription(mode="once")), inlet.add(other)) == (True, True)
    inlet.remove([first])
    assert (inlet.of("me"), inlet.of("another")) == ([other], [])
    inlet.remove([other])
    assert inlet.all() == ()


def test_only_declared_handlers_that_have_not_ended_wait_for_a_lost_source() -> None:
    inlet = Inlet(DONE, 0)
    for each in (subscription(), subscription("declared"), subscription("ended", mode="once")):
        inlet.add(each)
        each.accept(0)
        taken(each)
    inlet.lose()
    assert [(each.tag, each.active) for each in inlet.all()] == [("declared", False)]


def test_events_are_filtered_only_if_every_subscription_asks_for_a_value() -> None:
    inlet = Inlet(DONE, 0)
    inlet.add(subscription("a", n=1))
    inlet.add(subscription("b", n=2))
    assert len(inlet.filters() or ()) == 2
    inlet.add(subscription("c", n__gt=2))
    assert inlet.filters() is None


@pytest.mark.parametrize(
    ("arrivals", "emitted", "gaps"),
    [
        ([], 3, [Gap()]),
        ([4], 4, [None, Gap()]),
        ([], 5, [POSSIBLE_GAP]),
        ([6, 8], 7, [POSSIBLE_GAP, None, Gap()]),
    ],
)
def test_an_outage_under_a_filter_is_reported_at_the_first_skipped_number(
    arrivals: list[int], emitted: int, gaps: list[Gap | None]
) -> None:
    position = Position()
    position.is_filtered = True
    position.accept(1, 0, 0, Gap())
    assert position.arrive(3) is None
    position.begin_outage()
    assert [*map(position.arrive, arrivals), position.accept(1, emitted, 3, Gap())] == gaps
    assert position.arrive(20) is None


@pytest.mark.parametrize(("arrivals", "gap"), [([3, 11], POSSIBLE_GAP), ([11], Gap())])
def test_events_that_a_source_has_not_sent_are_reported_after_an_earlier_skip(
    arrivals: list[int], gap: Gap
) -> None:
    """The source has left out the events 5 to 10, and event 11 has overtaken its answer."""
    position = Position()
    position.is_filtered = True
    position.accept(1, 0, 0, Gap())
    position.begin_outage()
    assert [*map(position.arrive, arrivals)].count(POSSIBLE_GAP) == 1
    assert position.accept(1, 10, 3, Gap(), had_outage=True, unsent=6) == gap


def test_a_channel_has_one_inlet_and_a_later_one_has_a_higher_number() -> None:
    inlets = Inlets(threading.Lock())
    (done, _), (begun, _) = inlets.add(subscription()), inlets.add(subscription(origin=BEGUN))
    assert inlets.add(subscription()) == (done, False)
    inlets.remove(done)
    assert (inlets.find(DONE), inlets.all()) == (None, [begun])
    assert inlets.add(subscription())[0].number > begun.number > done.number
