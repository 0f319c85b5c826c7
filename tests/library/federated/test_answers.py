"""Answers and presence of clients, in an order of events that each test sets by hand."""

from __future__ import annotations

import logging
from concurrent.futures import Future
from types import SimpleNamespace
from typing import Any

import pytest

from roleml.core.logs import logged_warnings
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Message
from roleml.library.rounds.clients import answers as answers_module
from roleml.library.rounds.clients import presence as clients_module
from roleml.library.rounds.clients.answers import Answers, messages_for
from roleml.library.rounds.clients.presence import Clients
from roleml.messaging.exceptions import MsgConnectionError
from roleml.shared.deadline import Deadline
from tests.actors import at

A, B, C = (at(f"{name}/trainer") for name in "abc")
MESSAGE = Message({}, {})


class Server:
    """A role whose calls are answered by the test, with a clock that only the test moves."""

    logger = logging.getLogger("roleml.test")

    def __init__(self) -> None:
        self.now = 100.0
        self.tasks: dict[Any, list[Future[Any]]] = {A: [], B: [], C: []}
        self.ctx = SimpleNamespace(members=lambda _: frozenset(self.tasks), group_trainers={})
        self.name, self.base = "server", SimpleNamespace(unconfirmed=lambda *_: set())

    def call_task_group(self, clients: Any, _: str, *, on_result: Any, **options: Any) -> Any:
        for client in clients:
            self.tasks[client].append(task := Future[Any]())
            task.add_done_callback(lambda done, client=client: on_result(client, done))
        return {client: self.tasks[client][-1] for client in clients}

    def asking(self, *clients: Any, waits: bool = False) -> Answers:
        answers = Answers(self, "train", waits=waits)
        answers.ask(dict.fromkeys(clients, MESSAGE))
        return answers

    def disconnect(self, client: Any) -> None:
        error = HandlerError("no connection")
        error.__cause__ = MsgConnectionError("offline")
        self.tasks[client][-1].set_exception(error)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    server = Server()
    logged_warnings.clear()
    for module in (answers_module, clients_module):
        monkeypatch.setattr(
            module, "time", SimpleNamespace(monotonic=lambda: server.now, sleep=lambda _: None)
        )
    return server


def arrived(answers: Answers) -> list[tuple[Any, ...]]:
    return [(each.client, each.value, each.lost, each.seconds) for each in answers.until(Deadline(0))]


class Pauses(Deadline):
    """A deadline that passes after some pauses of no length."""

    def __init__(self, pauses: int) -> None:
        super().__init__(0)
        self.left = pauses

    @property
    def exhausted(self) -> bool:
        self.left -= 1
        return self.left < 0


def test_only_clients_with_equal_args_share_a_message() -> None:
    found = messages_for({A: {"lr": 1}, B: {"lr": 2}, C: {"lr": 1}}, {"update": 5})
    assert found[A] is found[C]
    assert (found[A].args, found[B].args, found[B].payloads) == ({"lr": 1}, {"lr": 2}, {"update": 5})


def test_an_answer_has_its_duration_and_the_others_the_time_that_they_have_had(server: Server) -> None:
    answers = server.asking(A, B)
    server.now += 3
    server.tasks[A][0].set_result(7)
    server.now += 2
    assert arrived(answers) == [(A, 7, False, 3)]
    assert answers.missing == {B: 5}


def test_a_failed_task_is_not_a_lost_client(server: Server) -> None:
    answers = server.asking(A, waits=True)
    server.tasks[A][0].set_exception(HandlerError("no memory"))
    (answer,) = answers.until(Deadline(0))
    assert not answer.lost
    with pytest.raises(HandlerError, match="no memory"):
        answer.result()


def test_the_end_cancels_open_calls_also_of_lost_clients(server: Server) -> None:
    with server.asking(A, B) as answers:
        answers.record(A, "lost")
        assert arrived(answers) == [(A, None, True, 0)]
        assert (answers.absent, server.tasks[A][0].cancelled()) == ({A}, False)
    assert [server.tasks[each][0].cancelled() for each in (A, B)] == [True, True]
    assert (answers.missing, answers.absent) == ({}, set())


def test_the_task_of_a_client_that_has_left_is_cancelled_at_once(server: Server) -> None:
    answers = server.asking(A, B)
    server.now += 20
    answers.lose(A)
    assert arrived(answers) == [(A, None, True, 20)]
    assert (server.tasks[A][0].cancelled(), answers.absent, set(answers.missing)) == (True, set(), {B})


@pytest.mark.parametrize(("change", "waits"), [("joined", False), ("back", False), ("lost", True)])
def test_other_changes_do_not_end_a_call(server: Server, change: Any, waits: bool) -> None:
    answers = server.asking(A, waits=waits)
    answers.record(A, change)
    answers.record(B, "left")
    assert (arrived(answers), set(answers.missing)) == ([], {A})


def test_a_loss_before_the_call_does_not_concern_it(server: Server) -> None:
    answers = server.asking()
    answers.record(A, "lost")
    server.now += 1
    answers.ask({A: MESSAGE})
    assert arrived(answers) == []


def test_a_lost_client_may_still_answer(server: Server) -> None:
    answers = server.asking(A, B)
    answers.record(A, "lost")
    server.tasks[A][0].set_result(7)
    assert arrived(answers) == [(A, None, True, 0), (A, 7, False, 0)]
    assert answers.absent == set()


def test_a_loss_is_told_once(server: Server) -> None:
    answers = server.asking(A, B, C)
    answers.record(A, "lost")
    server.disconnect(A)
    server.disconnect(B)
    assert arrived(answers) == [(A, None, True, 0), (B, None, True, 0)]


def test_a_lost_client_that_is_asked_again_keeps_its_task(server: Server) -> None:
    answers = server.asking(A)
    answers.record(A, "lost")
    arrived(answers)
    server.now += 4
    answers.ask({A: MESSAGE})
    assert (len(server.tasks[A]), answers.missing, answers.absent) == (1, {A: 4}, set())


def test_the_end_of_an_earlier_call_is_not_the_answer_to_the_next(server: Server) -> None:
    answers = server.asking(A)
    answers.cancel()
    answers.ask({A: MESSAGE})
    server.tasks[A][1].set_result(2)
    assert arrived(answers) == [(A, 2, False, 0)]


@pytest.mark.parametrize(("trained_s", "away_s", "lost"), [(9, 0, True), (10, 59, False), (10, 60, True)])
def test_a_client_that_is_lost_late_in_its_task_has_a_minute_to_return(
    server: Server, trained_s: int, away_s: int, lost: bool
) -> None:
    answers, deadline = server.asking(A, B), Pauses(1)
    server.now += trained_s
    answers.record(A, "lost")
    server.now += away_s
    answer = next(answers.until(deadline))
    assert (answer.client, answer.lost, answer.seconds) == (A, True, trained_s + away_s)
    assert (deadline.left >= 0) == lost  # else only the deadline has ended the wait
    answers.ask({C: MESSAGE})
    assert arrived(answers) == []


@pytest.mark.parametrize("then", ["back", "answer", "cancel"])
def test_a_busy_client_that_has_returned_is_not_given_up_later(server: Server, then: str) -> None:
    answers = server.asking(A, B)
    server.now += 10
    answers.record(A, "lost")
    server.tasks[B][0].set_result(1)
    assert next(answers.until(Deadline(0))).client == B
    if then == "back":
        answers.record(A, "back")
    elif then == "answer":
        server.tasks[A][0].set_result(2)
    else:
        answers.cancel()
    answers.ask({C: MESSAGE})
    server.now += 100
    assert arrived(answers) == [(A, 2, False, 10)] * (then == "answer")


def test_a_server_that_waits_calls_an_unreachable_client_again_once(server: Server) -> None:
    answers = server.asking(A, waits=True)
    server.disconnect(A)
    assert list(answers.until(Pauses(3))) == []
    assert len(server.tasks[A]) == 2
    server.tasks[A][1].set_result(7)
    assert arrived(answers) == [(A, 7, False, 0)]


def test_a_cancelled_call_is_not_repeated(server: Server) -> None:
    answers = server.asking(A, waits=True)
    server.disconnect(A)
    assert arrived(answers) == []
    answers.cancel()
    answers.ask({B: MESSAGE})
    assert (list(answers.until(Pauses(2))), len(server.tasks[A])) == ([], 1)


@pytest.mark.parametrize(
    ("changes", "away", "arrivals"),
    [("lost", {A}, 0), ("left", {A}, 0), ("lost back", set(), 1), ("joined left joined", set(), 2)],
)
def test_a_client_is_away_until_it_arrives(server: Server, changes: Any, away: Any, arrivals: int) -> None:
    clients = Clients(server)
    for change in changes.split():
        clients.record(A, change)
    assert (clients.away(), clients.arrivals) == (away, arrivals)


@pytest.mark.parametrize(
    ("number", "change", "since_s", "waits"),
    [(None, "joined", 9, True), (None, "joined", 10, False), (None, "back", 0, False),
     (1, "joined", 0, False), (2, "joined", 99, True), (3, "back", 99, True)],
)  # fmt: skip
def test_a_run_waits_for_a_given_number_or_for_ten_seconds_after_the_last_start(
    server: Server, number: int | None, change: Any, since_s: int, waits: bool
) -> None:
    awaited = []

    class Returning(Clients):
        def wait(self, arrivals: int, *_: float) -> None:
            awaited.append(arrivals + 1 - self.arrivals)
            for client in (B, C):
                self.record(client, "back")

    clients = Returning(server)
    for client, news in ((A, change), (B, "lost"), (C, "lost"), (at("stranger/trainer"), "left")):
        clients.record(client, news)
    server.now += since_s
    clients.wait_for(number, server.logger)
    assert awaited == [(number or 3) - 1] * waits


def test_a_second_call_of_a_busy_client_warns_that_its_first_answer_is_dropped(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    answers = server.asking(A)
    answers.ask({B: MESSAGE})
    assert not caplog.messages
    answers.ask({A: MESSAGE})
    (warning,) = caplog.messages
    assert "its first answer is dropped" in warning
    assert "rml.WorkerPool" in warning


@pytest.mark.parametrize(
    ("args", "is_quiet"), [({"job": 1000}, True), ({"job": 2}, False), ({"job": 1000, "more": 1}, False)]
)
def test_another_message_for_a_client_that_was_lost_warns_that_it_is_not_sent(
    server: Server, caplog: pytest.LogCaptureFixture, args: dict[str, int], is_quiet: bool
) -> None:
    answers = Answers(server, "train")
    answers.ask({A: Message({"job": int("1000")})})
    answers.record(A, "lost")
    (answer,) = answers.until(Deadline(0))
    assert answer.error.lost
    answers.ask({A: Message(args)})
    assert len(server.tasks[A]) == 1
    assert ["was not sent" in text and "rml.WorkerPool" in text for text in caplog.messages] == (
        [] if is_quiet else [True]
    )


def test_calling_an_unreachable_client_again_gives_no_warning(
    server: Server, caplog: pytest.LogCaptureFixture
) -> None:
    answers = server.asking(A, waits=True)
    server.disconnect(A)
    answers.record(A, "back")
    assert arrived(answers) == []
    assert len(server.tasks[A]) == 2
    assert not caplog.messages
