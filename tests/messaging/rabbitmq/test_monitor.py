"""The pings, timers and last wills of a process, one by one."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, call

import pytest

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.rabbitmq import presence
from roleml.messaging.rabbitmq.presence import GRACE_S, PING_AGAIN_S, RETURN_S, LastWills, wants_reply
from roleml.messaging.rabbitmq.publisher import Outgoing
from roleml.messaging.rabbitmq.topology import process_key
from roleml.messaging.transport import Presence
from tests.messaging.rabbitmq.place import Place

READY, DOWN = ("bob", Presence.READY), ("bob", Presence.DOWN)


class Timed(Place):
    """An actor whose timers can be cancelled, and whose clock stands still."""

    now = 0.0

    def after(self, delay_s: float, action: Any) -> Any:
        self.planned.append(action)
        return action

    def forget(self, timer: Any) -> None:
        self.planned.remove(timer)

    def ask(self, *ids: str, actor: str = "bob") -> None:
        requests = [Envelope(Kind.SERVICE, each, ("alice", "r"), (actor, "r"), "s") for each in ids]
        self.monitor.expect_replies(Outgoing("", "", {}, envelope=each, published=True) for each in requests)

    def return_ping(self) -> None:
        self.pings[-1].returned = True
        self.pings[-1].settle()


@pytest.fixture
def alice(monkeypatch: pytest.MonkeyPatch) -> Timed:
    place = Timed("alice")
    monkeypatch.setattr(presence, "time", SimpleNamespace(monotonic=lambda: place.now))
    return place


def test_only_services_and_controls_with_an_id_can_be_lost() -> None:
    kinds = [(Kind.SERVICE, "1"), (Kind.CONTROL, "1"), (Kind.CONTROL, ""), (Kind.TASK, "1")]
    assert [wants_reply(Envelope(*each, ("", ""), ("", ""))) for each in kinds] == [True, True, False, False]


def test_an_actor_is_reported_only_to_those_that_still_watch_it(alice: Timed) -> None:
    for watcher in ("alice", "other"):
        alice.monitor.watch(watcher, "bob")
    alice.monitor.forget("other")
    alice.monitor.watch("alice", "alice")
    for actor in ("alice", "bob"):
        alice.monitor.heard(actor, "ready", "1")
    alice.monitor.unwatch("alice", "bob")
    alice.monitor.heard("bob", "down", "1")
    alice.monitor.connected_again()
    assert (alice.news, [each.key for each in alice.pings]) == ([READY], [process_key("alice")])


@pytest.mark.parametrize(("leaving", "news"), [("alice", []), ("other", [DOWN])])
def test_the_requests_and_watches_of_an_actor_leave_with_it(alice: Timed, leaving: str, news: Any) -> None:
    alice.monitor.watch("alice", "bob")
    alice.ask("1")
    alice.monitor.forget(leaving)
    assert alice.monitor.settle("alice", "1") == bool(news)
    alice.monitor.heard("bob", "down", "1")
    assert alice.news == news


def test_a_new_actor_is_pinged_once_and_only_inquiries_ask_about_its_requests(alice: Timed) -> None:
    alice.ask("1", "2")
    alice.monitor.look_for("bob")
    assert (len(alice.pings), alice.questions, alice.planned) == (1, [], [])


def test_after_a_last_will_an_actor_is_asked_once_and_pinged_until_it_is_down(alice: Timed) -> None:
    alice.ask("1", "2")
    alice.monitor.heard("bob", "lost", "1")
    alice.wait()
    assert len(alice.planned) == len(PING_AGAIN_S)
    alice.planned.pop()()
    assert (len(alice.pings), [each.body for each in alice.questions]) == (3, [b"1 r\n2 r\n"])
    alice.return_ping()
    alice.wait()
    assert (len(alice.pings), alice.news) == (3, [DOWN])


@pytest.mark.parametrize("evidence", ["new", "", "request"], ids=["a control", "one of 1.0.0", "a request"])
@pytest.mark.parametrize("has_successor", [True, False])
def test_a_late_stop_does_not_count_for_a_successor(alice: Timed, evidence: str, has_successor: bool) -> None:
    alice.monitor.watch("alice", "bob")
    alice.monitor.heard("bob", "ready", "old")
    if evidence == "request":
        alice.ask("1")
    else:
        alice.receive(Envelope(Kind.CONTROL, "1", ("bob", "r"), ("alice", "r"), "c", incarnation=evidence))
    alice.monitor.heard("bob", "down", "old")
    assert (alice.news, alice.ends) == ([READY], [("old", True)])
    if has_successor:
        alice.monitor.heard("bob", "ready", "new")
    else:
        alice.return_pings()
    assert alice.news[1:] == [("bob", Presence.REPLACED) if has_successor else DOWN]
    assert alice.monitor.is_pending("alice", "1") == (has_successor and evidence == "request")
    assert alice.ends == [("old", True)]


def test_a_stop_counts_although_a_foreign_binding_takes_all_pings(alice: Timed) -> None:
    alice.ask("1")
    alice.monitor.heard("bob", "down", "1")
    for ping in alice.pings:
        ping.settle()
    assert alice.news == [DOWN]


def test_a_ping_from_before_a_control_is_repeated(alice: Timed) -> None:
    alice.monitor.watch("alice", "bob")
    alice.monitor.look_for("bob")
    alice.monitor.record_speaker("bob", "new")
    alice.return_ping()
    assert (alice.news, len(alice.pings)) == ([], 2)


@pytest.mark.parametrize(
    ("announcements", "ends"),
    [
        ("down:1", [("1", True)]),
        ("unsent:1", [("1", False)]),
        ("lost:1", [("", False)]),
        ("lost:1 back:1", []),
        ("lost:1 down:1", [("1", True)]),
        ("lost:1 ready:2", [("1", False)]),
        ("lost:1 down:2", [("1", False), ("2", True)]),
    ],
)
def test_only_an_announced_stop_after_all_events_is_complete(
    alice: Timed, announcements: str, ends: Any
) -> None:
    alice.monitor.watch("alice", "bob")
    for state, boot in (each.split(":") for each in announcements.split()):
        alice.monitor.heard("bob", state.replace("unsent", "down"), boot, has_unsent=state == "unsent")
    if alice.monitor.has_will_of("bob"):
        alice.wait()
        alice.return_pings()
    assert alice.ends == ends


def test_a_question_has_a_limited_number_of_requests_to_one_actor(
    alice: Timed, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(presence, "MOST_QUESTIONS", 2)
    alice.ask("1", "2", "3")
    alice.ask("4", actor="carol")
    alice.monitor.heard("bob", "back", "1")
    assert [each.body for each in alice.questions] == [b"1 r\n2 r\n", b"3 r\n"]
    alice.monitor.count_as_down("bob", "its ping was returned")
    assert (alice.monitor.settle("alice", "1"), alice.monitor.settle("alice", "4")) == (False, True)


def test_a_ping_from_before_an_announcement_is_repeated_once(alice: Timed) -> None:
    alice.monitor.watch("alice", "bob")
    alice.monitor.look_for("bob")
    alice.monitor.heard("bob", "ready", "1")
    alice.return_ping()
    assert (alice.news, len(alice.pings)) == ([READY], 2)
    alice.return_ping()
    assert alice.news == [READY, DOWN]


def test_nobody_is_down_while_the_process_is_disconnected_or_has_just_returned(alice: Timed) -> None:
    alice.monitor.watch("alice", "bob")
    alice.monitor.look_for("bob")
    alice.monitor.disconnected()
    alice.now = 1000.0
    alice.return_ping()
    alice.monitor.connected_again()
    alice.now += RETURN_S - GRACE_S
    alice.return_ping()
    alice.wait()
    assert (alice.news, len(alice.pings)) == ([], 4)
    alice.now = 1000 + RETURN_S
    alice.return_ping()
    assert alice.news == [DOWN]


@pytest.mark.parametrize(("state", "checked"), [("back", 0), ("down", 0), ("ready", 1), ("unknown", 1)])
def test_a_last_will_is_checked_unless_its_process_has_said_more(
    alice: Timed, state: str, checked: int
) -> None:
    alice.monitor.heard("bob", "lost", "1")
    alice.monitor.heard("bob", state, "1")
    assert (len(alice.planned), alice.pings) == (checked, [])
    alice.wait()
    assert len(alice.pings) == checked


def test_a_returned_ping_does_not_shorten_the_time_to_reconnect(alice: Timed) -> None:
    alice.monitor.watch("alice", "bob")
    alice.monitor.look_for("bob")
    alice.monitor.heard("bob", "lost", "1")
    alice.return_ping()
    assert alice.news == []
    alice.wait()
    alice.return_ping()
    assert alice.news == [DOWN]


def test_the_successor_of_an_actor_that_is_down_replaces_nobody(alice: Timed) -> None:
    alice.monitor.watch("alice", "bob")
    alice.monitor.heard("bob", "lost", "1")
    alice.wait()
    alice.return_ping()
    alice.monitor.heard("bob", "ready", "2")
    assert alice.news == [DOWN, READY]


@pytest.mark.parametrize("returned", [True, False])
def test_an_actor_is_connected_if_its_ping_is_not_returned(alice: Timed, returned: bool) -> None:
    answers: list[bool] = []
    alice.monitor.ask_for("bob")(callback=answers.append)
    (ping,) = alice.pings
    ping.returned = returned and ping.on_unroutable is not None
    ping.settle()
    assert answers == [not returned]


def test_an_actor_has_one_will_which_is_renewed_until_it_leaves() -> None:
    connection, admin, channel = Mock(label="study"), Mock(), Mock()
    wills = LastWills(connection, "user", {"a": "boot"})
    wills.write("a")
    for step in (wills.declare(admin, "queue"), wills.consume(admin, channel)):
        step(callback=None)
    take = channel.basic_consume.call_args.args[1]

    def hold(tag: int) -> None:
        take(channel, SimpleNamespace(delivery_tag=tag), channel.basic_publish.call_args.args[3], b"")

    wills.write("gone")
    wills.write("a")
    hold(1)
    connection.later.call_args.args[1]()
    assert (channel.basic_publish.call_count, connection.later.call_count, channel.basic_ack.called) == (
        2,
        2,
        False,
    )
    hold(2)
    assert channel.basic_ack.call_args_list == [call(1)]
    wills.revoke("a")
    wills.revoke("a")
    assert channel.basic_ack.call_args_list == [call(1), call(2)]
    for _ in range(2):
        wills.delete()
    assert (channel.basic_cancel.call_args_list, channel.queue_delete.call_args_list) == (
        [call("wills for study")],
        [call("queue")],
    )
