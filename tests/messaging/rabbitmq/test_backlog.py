"""Tasks that are waiting in a queue when its actor starts."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Envelope, Failure, Kind
from tests.messaging.rabbitmq.place import Place


def receive(place: Place, kind: Kind, task_id: str, key: str = "") -> None:
    place.receive(Envelope(kind, task_id, ("a", "x"), ("b", "role"), "work", key=key))


def tasks(place: Place) -> list[str]:
    """Return the ids of the delivered tasks."""
    return [envelope.id for envelope, _ in place.delivered if envelope.kind is Kind.TASK]


def test_a_task_cancelled_by_a_later_message_is_not_delivered() -> None:
    place = Place("b")
    place.inbound.tasks.expect("c", 4, is_open=True)
    for kind, task_id in ((Kind.TASK, "1"), (Kind.TASK, "2"), (Kind.CANCEL, "1")):
        receive(place, kind, task_id)
    assert tasks(place) == []
    assert place.acked == [1, 3]
    receive(place, Kind.TASK, "3")
    assert tasks(place) == ["2", "3"]
    receive(place, Kind.TASK, "4")
    assert tasks(place) == ["2", "3", "4"]


def test_earlier_tasks_with_the_key_of_a_cancelled_one_are_not_delivered() -> None:
    place = Place("b")
    place.inbound.tasks.expect("c", 4, is_open=True)
    for kind, task_id in ((Kind.TASK, "old"), (Kind.TASK, "new"), (Kind.CANCEL, "new"), (Kind.TASK, "again")):
        receive(place, kind, task_id, key="round 7")
    assert tasks(place) == ["again"]
    (reply,) = place.sent
    assert reply.headers["id"] == "old"
    failure = Failure.of_parts(Codec().decode(Body.from_frame(reply.body)))
    assert failure.text == "b/role.work was cancelled through another call with the same key"


def test_tasks_do_not_wait_forever_for_deleted_messages() -> None:
    place = Place("b")
    place.inbound.tasks.expect("c", 3, is_open=True)
    receive(place, Kind.TASK, "1")
    place.wait()
    assert tasks(place) == [], "a task has just arrived, so more may follow"
    place.wait()
    assert tasks(place) == ["1"]


def test_tasks_redelivered_after_a_connection_loss_are_delivered_once() -> None:
    place = Place("b")
    place.inbound.tasks.expect("c", 2, is_open=True)
    receive(place, Kind.TASK, "1")
    place.inbound.tasks.expect("c", 2, is_open=True)  # the broker redelivers both
    receive(place, Kind.TASK, "1")
    receive(place, Kind.TASK, "2")
    assert tasks(place) == ["1", "2"]


def test_tasks_in_an_inbox_wait_until_it_is_open_and_are_requeued_after_it_has_closed() -> None:
    place = Place("b")
    place.inbound.tasks.expect("c", 0, is_open=False)
    receive(place, Kind.TASK, "1")
    assert tasks(place) == []
    place.inbound.tasks.open("c")
    assert tasks(place) == ["1"]
    place.inbound.tasks.close("c", keep_tasks=True)
    receive(place, Kind.TASK, "2")
    assert tasks(place) == ["1"]
    assert place.acked == []
    place.inbound.tasks.give_back()
    assert [message.headers["id"] for message in place.sent] == ["1", "2"]
    for message in place.sent:
        message.settle()  # the broker has stored the copies
    assert place.acked == [1, 2]


def test_a_task_in_transit_while_the_channel_was_closed_does_not_count_as_a_crash() -> None:
    """Tasks that had never begun used to be dead-lettered after three closed channels."""
    place = Place("b")
    place.acks.first = False
    task = Envelope(Kind.TASK, "1", ("a", "x"), ("b", "role"), "work")
    place.receive(task, redelivered=True)
    assert (place.ids, place.sent) == (["1"], [])
    place.acks.first = True
    place.receive(task._replace(id="2"), redelivered=True)
    assert [message.headers["crashes"] for message in place.sent] == [1]


#: the id of a task in a queue, and the arguments of its delivery
Stored = tuple[str, dict[str, Any]]


def consume(queue: list[Stored], number: int, made_progress: str = "") -> Place:
    """Start a process that receives up to `number` messages, and append its copies to the queue."""
    place = Place("b")
    place.ledger.survive([("a", made_progress)])
    place.inbound.tasks.expect("c", len(queue), is_open=True)
    for _ in range(number):
        if queue:
            task_id, more = queue.pop(0)
            place.receive(Envelope(Kind.TASK, task_id, ("a", "x"), ("b", "role"), "work"), **more)
            store_copies(place, queue)
    return place


def store_copies(place: Place, queue: list[Stored]) -> None:
    queue += [(copy.headers["id"], dict(copy.headers)) for copy in place.sent]
    place.sent.clear()


@given(st.lists(st.tuples(st.integers(0, 3), st.integers(0, 8)), max_size=6), st.integers(0, 4))
@example([(3, 1)], 0)
def test_tasks_start_in_the_order_sent_however_many_of_them_each_process_gave_back(
    lives: list[tuple[int, int]], at_a_death: int
) -> None:
    """Before each process, some tasks are sent. It receives some, and stops. The last one is killed."""
    queue: list[Stored] = []
    sent: list[str] = []
    for new, received in lives:
        ids = [str(len(sent) + each) for each in range(new)]
        sent += ids
        queue += [(task_id, {}) for task_id in ids]
        place = consume(queue, received)
        place.inbound.tasks.give_back()
        store_copies(place, queue)
    queue[:at_a_death] = [(task_id, more | {"redelivered": True}) for task_id, more in queue[:at_a_death]]
    assert tasks(consume(queue, 2 * len(queue))) == sent


def after_a_crash() -> tuple[Place, list[Stored]]:
    """Return a process that has got two tasks of its predecessor and three new ones, and its two copies."""
    place = Place("b")
    place.inbound.tasks.expect("c", 2, is_open=True)
    for task_id in "12":
        place.receive(Envelope(Kind.TASK, task_id, ("a", "x"), ("b", "role"), "work"), redelivered=True)
    for task_id in "345":
        receive(place, Kind.TASK, task_id)
    return place, [(copy.headers["id"], copy.headers) for copy in place.sent]


@pytest.mark.parametrize("delay", ["none", "unconfirmed", "disconnected"])
def test_new_tasks_do_not_overtake_those_of_a_crashed_process(delay: str) -> None:
    place, copies = after_a_crash()
    if delay == "disconnected":
        for copy in place.sent:
            copy.settle()
        place.is_open = False
    for _ in range(3 * (delay != "none")):
        place.wait()
    assert tasks(place) == []
    for task_id, headers in copies:
        place.receive(Envelope(Kind.TASK, task_id, ("a", "x"), ("b", "role"), "work"), **headers)
    assert tasks(place) == list("12345")


def test_tasks_do_not_wait_for_purged_copies_while_new_ones_keep_arriving() -> None:
    place, _ = after_a_crash()
    for copy in place.sent:
        copy.settle()
    place.inbound.tasks._backlogs["c"]._check_drained = lambda answer: answer(True)
    place.wait()
    assert tasks(place) == list("345")


def test_a_task_that_makes_progress_keeps_its_place_through_several_deaths(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("roleml.messaging.rabbitmq.trials.ALONE_S", 0.0)
    queue: list[Stored] = [(task_id, {}) for task_id in "123"]
    for _ in range(2):
        redelivered = [(task_id, more | {"redelivered": True}) for task_id, more in queue]
        place = consume(redelivered, 6, made_progress="2")
        for _ in range(3):  # a trial begins, is shared, and ends
            place.wait()
        assert tasks(place) == ["1", "2", "3"]
        queue = [(held.message.envelope.id, dict(held.message.headers)) for held in place.ledger.give_up()]
    assert {task_id: more.get("crashes", 0) for task_id, more in queue} == {"1": 2, "2": 0, "3": 2}


def test_a_task_is_cancelled_through_its_key_while_its_copy_is_on_the_way() -> None:
    place = Place("b")
    place.inbound.tasks.expect("c", 3, is_open=True)
    old = Envelope(Kind.TASK, "old", ("a", "x"), ("b", "role"), "work", key="round 7")
    place.receive(old, redelivered=True)
    receive(place, Kind.TASK, "new", key="round 7")
    receive(place, Kind.CANCEL, "new", key="round 7")
    tag = place.receive(old, **place.sent[0].headers)
    assert tasks(place) == []
    assert [(each.headers["kind"], each.headers["id"]) for each in place.sent[1:]] == [("result", "old")]
    assert tag in place.acked
