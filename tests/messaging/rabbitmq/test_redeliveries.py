"""Decisions about duplicates and redeliveries, and the outcomes of requests."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

from hypothesis import example, given
from hypothesis import strategies as st

from roleml.messaging.envelope import Envelope, Kind
from roleml.messaging.rabbitmq.publisher import Outgoing
from roleml.messaging.rabbitmq.redeliveries import MAX_CRASHES, Acks, Decision, Held, Ledger, Outcome
from roleml.messaging.rabbitmq.validation import Incoming

TASK = ("a", "t")
REPLY = Outgoing("", "", {})


class Released:
    """Records acknowledged delivery tags."""

    def __init__(self) -> None:
        self.tags: list[int] = []

    def release(self, tags: list[int]) -> None:
        self.tags += tags

    def task(self, *tags: int) -> Held:
        envelope = Envelope(Kind.TASK, "t", ("a", "x"), ("b", "y"), "work")
        return Held(Incoming(envelope, {}, b""), cast(Acks, self), list(tags))


def test_a_message_is_new_once_for_each_sender() -> None:
    ledger = Ledger()
    assert [ledger.add_if_new(each) for each in (("a", "1"), ("a", "1"), ("b", "1"))] == [True, False, True]


def test_a_task_runs_once_and_is_acknowledged_when_its_result_is_stored() -> None:
    ledger, broker = Ledger(), Released()
    assert ledger.decide(TASK, redelivered=False, crashes=0) is Decision.RUN
    ledger.hold(TASK, broker.task(1, 2))
    assert broker.tags == []
    ledger.finish(TASK)
    ledger.finish(TASK)
    assert broker.tags == [1, 2]
    assert ledger.decide(TASK, redelivered=True, crashes=0) is Decision.DROP


def test_a_task_redelivered_while_it_runs_is_not_run_again() -> None:
    ledger, before, after = Ledger(), Released(), Released()
    ledger.hold(TASK, before.task(1))
    assert ledger.decide(TASK, redelivered=True, crashes=0) is Decision.HOLD
    ledger.hold(TASK, after.task(7))
    ledger.finish(TASK)
    assert (before.tags, after.tags) == ([], [7])


def test_the_first_delivery_of_a_task_that_was_sent_twice_is_acknowledged() -> None:
    ledger, broker = Ledger(), Released()
    ledger.hold(TASK, broker.task(1))
    ledger.hold(TASK, broker.task(2))
    assert broker.tags == [1]
    ledger.finish(TASK)
    assert broker.tags == [1, 2]


def test_an_actor_that_stops_returns_tasks_without_a_result() -> None:
    ledger, broker, again = Ledger(), Released(), Released()
    for number, task in enumerate("abc"):
        ledger.hold((task, "1"), broker.task(number))
    held = ledger.held(("b", "1"))
    assert held is not None
    held.replied = True
    ledger.hold(("b", "1"), again.task(7))  # a redelivery before the result was stored
    assert [each.tags for each in ledger.give_up()] == [[0], [2]]
    assert ledger.give_up() == []
    ledger.finish(("b", "1"))
    assert (broker.tags, again.tags) == ([], [7])


def test_one_crash_does_not_count_for_a_task_that_made_progress() -> None:
    ledger = Ledger()
    ledger.survive([TASK])
    assert ledger.decide(TASK, redelivered=True, crashes=2) is Decision.REQUEUE
    assert ledger.decide(TASK, redelivered=False, crashes=2) is Decision.RUN
    ledger.hold(TASK, Released().task(1))
    assert ledger.decide(TASK, redelivered=True, crashes=2) is Decision.HOLD
    assert Ledger().decide(TASK, redelivered=True, crashes=2) is Decision.COUNT


class Broker:
    """The queue of one task, and processes that crash while they run it."""

    def __init__(self) -> None:
        self.queue: list[tuple[int, bool]] = [(0, False)]  # (crashes, redelivered)
        self.runs = 0

    def one_process(self, *, forgets: bool) -> Decision | None:
        """Deliver until the task ends the process. ``forgets`` loses the acknowledgement of each old copy."""
        ledger, unacked = Ledger(), list[int]()
        while self.queue:
            crashes, redelivered = self.queue.pop(0)
            decision = ledger.decide(TASK, redelivered=redelivered, crashes=crashes)
            if decision is Decision.COUNT:
                self.queue.append((crashes + 1, False))
                if forgets:
                    unacked.append(crashes)
            elif decision is Decision.RUN:
                self.runs += 1
                unacked.append(crashes)
                self.queue = [(n, True) for n in unacked] + self.queue
                return decision
            elif decision is Decision.DEAD_LETTER:
                return decision
        return None


@given(st.lists(st.booleans(), min_size=10, max_size=10))
def test_a_deadly_task_runs_three_times_even_if_crashes_happen_at_the_worst_moment(
    forgets: list[bool],
) -> None:
    broker = Broker()
    outcomes = [broker.one_process(forgets=each) for each in forgets]
    assert broker.runs == MAX_CRASHES
    assert outcomes[: MAX_CRASHES + 1] == [Decision.RUN] * MAX_CRASHES + [Decision.DEAD_LETTER]


def test_the_outcome_and_the_reply_of_a_request_are_kept() -> None:
    ledger, request = Ledger(), ("a", "1")
    assert ledger.outcome(request) is Outcome.UNKNOWN
    ledger.begin(request)
    assert ledger.is_running(request)
    assert ledger.outcome(request) is Outcome.RUNNING
    ledger.reply(request, REPLY)
    assert ledger.outcome(request) is REPLY


def test_only_the_latest_requests_and_replies_are_kept() -> None:
    ledger = Ledger(remembered=3, kept=1)
    requests: list[Any] = [("a", number) for number in "1234"]
    for request in requests:
        ledger.begin(request)
    ledger.reply(requests[0], REPLY)
    ledger.reply(requests[1], REPLY)
    ledger.reply(requests[2], REPLY)
    outcomes = [ledger.outcome(request) for request in requests]
    assert outcomes == [Outcome.UNKNOWN, Outcome.REPLIED, REPLY, Outcome.RUNNING]


class Channel:
    """Keeps the acknowledged tags as a broker does, for which `multiple` also covers all earlier ones."""

    is_open = True

    def __init__(self) -> None:
        self.acknowledged: set[int] = set()

    def basic_ack(self, tag: int, multiple: bool = False) -> None:
        self.acknowledged.update(range(1, tag + 1) if multiple else [tag])


@given(st.lists(st.booleans(), max_size=12))
@example([True, False, True])
def test_no_acknowledgement_covers_a_task_that_still_runs(are_tasks: list[bool]) -> None:
    channel = Channel()
    acks = Acks(cast(Any, SimpleNamespace(later=lambda *_: None)), cast(Any, channel))
    for tag, is_task in enumerate(are_tasks, 1):
        (acks.hold if is_task else acks.done)(tag)
    acks.flush()
    assert channel.acknowledged == {tag for tag, is_task in enumerate(are_tasks, 1) if not is_task}
