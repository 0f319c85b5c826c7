"""Sequences of operations on a connection whose answers and timers the test decides."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest
from pika.exceptions import ChannelClosedByBroker, NoFreeChannels, StreamLostError

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.operations import DOWNLOAD_BYTES, MOST_SEQUENCES, RETRY_S, Channels, Operations
from roleml.messaging.rabbitmq.steps import Steps, one
from roleml.shared.deadline import StopDeadline

REFUSAL = ChannelClosedByBroker(403, "ACCESS_REFUSED")


def other(argument: str, queue: str) -> ChannelClosedByBroker:
    text = f"PRECONDITION_FAILED - inequivalent arg '{argument}' for queue '{queue}' in vhost '/': received"
    return ChannelClosedByBroker(406, text)


class Channel:
    def __init__(self, connection: Line) -> None:
        self.connection, self.is_open = connection, True
        self.on_close: list[Callable[..., Any]] = []
        self.add_on_close_callback = self.on_close.append

    def add_on_cancel_callback(self, callback: Callable[..., Any]) -> None:
        self.cancelled = callback

    def ask(self, name: str, *, callback: Callable[[Any], Any], **_: Any) -> None:
        self.connection.asked.append((name, self, callback))

    queue_declare = ask

    def close(self, reason: BaseException | None = None) -> None:
        self.is_open = False
        self.connection.posted += [partial(each, self, reason) for each in self.on_close]


class Line:
    """A connection, and the owner of a queue on it."""

    is_open, on_cluster, blocked, received_bytes = True, False, None, 0

    def __init__(self) -> None:
        self.opened: list[Channel] = []
        self.posted: list[Callable[[], Any]] = []
        self.timers: list[tuple[float, Callable[[], Any]]] = []
        self.asked: list[tuple[str, Channel, Callable[[Any], Any]]] = []
        self.news: list[Any] = []
        self.channels = Channels(self)
        self.operations = Operations(self.channels, "actor a")
        self.operations.owner = self

    def post(self, action: Callable[..., Any], *arguments: Any) -> None:
        self.posted.append(partial(action, *arguments))

    def later(self, delay_s: float, action: Callable[[], Any]) -> Any:
        self.timers.append((delay_s, action))
        return self.timers[-1]

    def cancel(self, timer: Any) -> None:
        self.timers = [each for each in self.timers if each is not timer]

    def open_channel(self, opened: Callable[[Any], Any]) -> Channel:
        if not self.is_open:
            raise NoFreeChannels
        self.opened.append(Channel(self))
        self.post(opened, self.opened[-1])
        return self.opened[-1]

    def make_queues(self, admin: Any) -> Steps:
        self.consuming = yield self.operations.open_channel
        yield partial(admin.ask, "queues")

    def queues_ready(self) -> None:
        self.news.append("ready again" if self.operations.again else "ready")

    def queues_lost(self) -> None:
        self.news.append("lost")

    @property
    def pending(self) -> list[str]:
        """Run all that is due, and return the questions without an answer."""
        while self.posted:
            self.posted.pop(0)()
        return [name for name, channel, _ in self.asked if channel.is_open]

    def answer(self, name: str, reply: Any = None) -> list[str]:
        assert name in self.pending
        self.asked = [each for each in self.asked if each[1].is_open]
        _, channel, callback = self.asked.pop(self.pending.index(name))
        (channel.close if isinstance(reply, BaseException) else callback)(reply)
        return self.pending

    def expire(self) -> list[str]:
        self.timers.pop(0)[1]()
        return self.pending

    def begin(self, name: str, **options: bool) -> list[str]:
        self.operations.begin(one("ask", name), lambda error: self.news.append(error or name), **options)
        return self.pending


@pytest.fixture
def line() -> Line:
    line = Line()
    line.operations.connected()
    line.answer("queues")
    assert line.news.pop() == "ready"
    return line


def test_only_some_sequences_run_at_a_time_and_they_share_their_channels() -> None:
    line, names = Line(), list(map(str, range(MOST_SEQUENCES + 1)))
    for name in names:
        line.channels.run(one("ask", name), line.news.append)
    assert line.pending == names[:-1]
    assert line.answer("0") == names[1:]
    assert (line.news, len(line.opened), len(line.timers)) == ([None], MOST_SEQUENCES, MOST_SEQUENCES)


def test_a_sequence_fails_without_a_channel_and_takes_none_that_was_closed() -> None:
    line = Line()
    line.channels.run(one("ask", "a"), line.news.append)
    line.answer("a")
    line.opened[0].close()
    line.is_open = False
    line.channels.run(one("ask", "b"), line.news.append)
    assert (line.pending, list(map(type, line.news))) == ([], [type(None), NoFreeChannels])


def test_a_step_times_out_unless_a_download_goes_on() -> None:
    line = Line()
    line.received_bytes = 7
    line.channels.run(one("ask", "a"), line.news.append)
    assert line.pending == ["a"]
    line.received_bytes += DOWNLOAD_BYTES + 1
    assert line.expire() == ["a"]
    line.received_bytes += DOWNLOAD_BYTES
    assert line.expire() == []
    line.asked[0][2]("late")
    assert (list(map(type, line.news)), line.timers) == ([TimeoutError], [])


def test_sequences_wait_for_the_queues_and_run_one_after_the_other() -> None:
    line = Line()
    line.operations.connected()
    line.begin("skipped", repeat=False)
    line.begin("a")
    assert line.begin("b") == ["queues"]
    assert (line.answer("queues"), line.begin("c", repeat=False)) == (["a"], ["a"])
    assert (line.answer("a", REFUSAL), line.answer("b"), line.answer("c")) == (["b"], ["c"], [])
    assert line.news == ["skipped", "ready", REFUSAL, "b", "c"]


@pytest.mark.parametrize("consumer", [False, True])
def test_a_refusal_of_the_first_queues_is_raised_and_closes_their_channel(consumer: bool) -> None:
    line = Line()
    line.operations.connected()
    assert line.pending == ["queues"]
    if consumer:
        line.consuming.close(REFUSAL)
    line.answer("queues", None if consumer else REFUSAL)
    with pytest.raises(MsgConnectionError) as raised:
        line.operations.wait_for_queues()
    assert (raised.value.__cause__, line.consuming.is_open, line.news) == (REFUSAL, False, ["lost"])


@pytest.mark.parametrize("deleted", [False, True])
def test_lost_queues_are_declared_again_until_the_broker_agrees(line: Line, deleted: bool) -> None:
    if deleted:
        line.consuming.cancelled(SimpleNamespace(method=""))
    else:
        line.consuming.close(REFUSAL)
    assert (line.pending, line.operations.ready, line.consuming.is_open) == ([], False, False)
    assert line.expire() == ["queues"]
    line.answer("queues", REFUSAL)
    assert [delay_s for delay_s, _ in line.timers] == [RETRY_S]
    line.expire()
    line.answer("queues")
    assert (line.news, line.operations.ready) == (["lost", "lost", "ready again"], True)


def test_only_the_latest_attempt_declares_the_queues(line: Line) -> None:
    line.operations.start_over("why")
    line.operations.connected()
    line.operations.connected()
    assert line.expire() == ["queues"]
    assert sum(channel.is_open and hasattr(channel, "cancelled") for channel in line.opened) == 1
    line.answer("queues")
    assert line.news == ["lost", "ready again"]


def test_an_owner_that_leaves_declares_nothing(line: Line) -> None:
    line.operations.leaving = True
    line.operations.start_over("why")
    line.operations.connected()
    assert (line.pending, line.news, line.timers) == ([], [], [])


@pytest.mark.parametrize(
    ("error", "repeat", "again"), [(TimeoutError(), True, 1), (TimeoutError(), False, 0), (REFUSAL, True, 0)]
)
def test_a_sequence_is_repeated_if_it_was_lost_with_the_queues(
    line: Line, error: Exception, repeat: bool, again: int
) -> None:
    line.begin("a", repeat=repeat)
    line.operations.disconnected()
    line.answer("a", error)
    line.operations.connected()
    assert (line.answer("queues"), error in line.news) == (["a"] * again, not again)


def test_a_stop_waits_for_earlier_sequences_and_drops_later_ones(line: Line) -> None:
    line.begin("a")
    line.begin("b")
    line.operations.stop(lambda: line.news.append("end"))
    line.operations.run(one("ask", "never"), StopDeadline())
    line.begin("later")
    assert (line.answer("a"), line.answer("b"), line.news) == (["b"], [], ["later", "a", "b", "end"])


def test_a_stop_without_queues_ends_the_sequences_that_wait(line: Line) -> None:
    line.begin("a")
    line.begin("b")
    line.operations.disconnected()
    line.operations.run_if_ready(one("ask", "never"), StopDeadline())
    line.operations.stop(lambda: line.news.append("end"))
    error = TimeoutError()
    assert (line.answer("a", error), line.news) == ([], ["lost", "b", "end", error])


@pytest.mark.parametrize(
    ("argument", "on_cluster", "used"),
    [("x-expires", True, 1), ("x-queue-type", False, 1), ("x-queue-type", True, 0)],
)
def test_a_queue_of_an_earlier_version_is_used_unless_a_cluster_needs_another_type(
    line: Line, argument: str, on_cluster: bool, used: int
) -> None:
    line.on_cluster, error = on_cluster, other(argument, "q.a.r")
    line.begin("a")
    assert (line.answer("a", error), line.operations.old_queues) == (["a"] * used, set(["q.a.r"] * used))
    if used:
        line.answer("a", error)
    line.operations.disconnected()
    assert (line.news, line.operations.old_queues) == ([error, "lost"], set())


def test_old_queues_are_remembered_while_all_are_declared_again() -> None:
    line = Line()
    line.operations.connected()
    for queue in ("q.a.r", "q.a.s"):
        assert line.answer("queues", other("x-expires", queue)) == ["queues"]
    assert (line.operations.old_queues, line.news) == ({"q.a.r", "q.a.s"}, ["lost", "lost"])


def test_an_inbox_of_another_type_is_not_replaced_while_it_has_messages() -> None:
    line, error = Line(), other("x-queue-type", "q.a.@inbox")
    line.operations.connected()
    line.answer("queues", error)
    assert line.answer("q.a.@inbox", SimpleNamespace(method=SimpleNamespace(message_count=1))) == []
    with pytest.raises(MsgConnectionError) as raised:
        line.operations.wait_for_queues()
    assert raised.value.__cause__ is error


@pytest.mark.parametrize("is_late", [False, True])
def test_after_a_reset_the_first_queues_wait_until_the_broker_has_freed_the_name(
    is_late: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_late:
        monkeypatch.setattr("roleml.messaging.rabbitmq.operations.FIRST_OUTAGE_S", 0)
    line = Line()
    line.operations.connected()
    assert line.pending == ["queues"]
    line.is_open = False
    line.answer("queues", StreamLostError())
    line.operations.disconnected()
    line.is_open = True
    line.operations.connected()
    line.answer("queues", ChannelClosedByBroker(403, "queue 'q.a.@inbox' in vhost '/' in exclusive use"))
    if is_late:
        with pytest.raises(MsgConnectionError, match="'a' is already connected"):
            line.operations.wait_for_queues()
    else:
        line.expire()
        line.answer("queues")
        assert line.news[-1] == "ready"
