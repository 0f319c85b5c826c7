"""A client downloads a model once, for its test and its training, and none for rounds that it has missed."""

from __future__ import annotations

import threading
from typing import Any
from unittest.mock import Mock

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor.kept_payloads import KEEP, REFERENCE, KeptPayload, PayloadReference
from roleml.core.actor.meter import counting
from roleml.core.role.exceptions import ChannelNotFoundError, HandlerError
from roleml.core.status import StatusError
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.late_answers import LateAnswers
from roleml.library.rounds.transfers.sent_models import _with_reference
from roleml.library.secure.messages import request_digest
from roleml.messaging.codec import Codec, classes
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.server import Server as RequestServer
from roleml.shared.accounting.scopes import measuring
from roleml.shared.deadline import Deadline
from tests.actors import Actors, at, wait_until

MODEL_BYTES = 2_000_000
CLIENT = at("client/trainer")


class Trainer(rml.Role):
    """A client that answers with the sum of the weights, and then spoils the arrays that it has got."""

    trainings = 0
    error: type[Exception] | None = None

    @rml.Task(expand=True)
    def evaluate(self, _: Any, update: Any) -> float:
        total = float(update["w"].sum())
        update["w"][:] = -1
        return total

    @rml.Task(expand=True)
    def train2(self, _: Any, update: Any, state: float) -> float:
        self.trainings += 1
        if self.error:
            raise self.error("the training has failed")
        return float(update["w"].sum()) / state


class Server:
    def __init__(self, actors: Actors) -> None:
        self.role = rml.Role()
        self.actor = actors.start("server", {"server": self.role}, relationships={"client": [str(CLIENT)]})
        self.pool = ClientPool(self.role)
        self.model = {"w": np.arange(MODEL_BYTES // 8, dtype=float)}

    def ask(self, task: str, **payloads: Any) -> Any:
        message = rml.Message({}, {"update": self.model, **payloads})
        (answer,) = self.pool.ask(task, {CLIENT: message})
        assert answer.message is message
        return answer.result()

    def validate(self) -> None:
        with measuring():
            assert self.ask("evaluate") == self.model["w"].sum()

    def train(self) -> None:
        with counting(self.role) as cost:
            assert self.ask("train2", state=2) == self.model["w"].sum() / 2
        assert cost.nbytes == MODEL_BYTES

    @property
    def uploads(self) -> int:
        return round(self.actor.sent.nbytes / MODEL_BYTES)


@pytest.fixture
def server(broker_url: str, actors: Actors, monkeypatch: pytest.MonkeyPatch) -> Server:
    monkeypatch.setattr("roleml.library.rounds.transfers.sent_models._FIRST_REPLY_S", 30.0)
    actors.broker = broker_url
    return Server(actors)


@pytest.fixture
def client(actors: Actors, server: Server) -> Any:
    return actors.start("client", {"trainer": Trainer()})


def test_each_model_is_sent_once_and_counts_for_its_round(server: Server, client: Any) -> None:
    for _ in range(3):
        server.validate()
        server.train()
        server.model["w"] += 1
    assert (server.uploads, client.roles["trainer"].trainings) == (3, 3)


@pytest.mark.one_try("the order of messages")
def test_a_test_does_not_overtake_the_request_to_keep_its_model(
    server: Server, actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    deliver = RequestServer.deliver

    def deliver_request_late(self: Any, envelope: Any, body: Any) -> None:
        if envelope.channel == KEEP:
            threading.Timer(0.3, deliver, (self, envelope, body)).start()
        else:
            deliver(self, envelope, body)

    monkeypatch.setattr(RequestServer, "deliver", deliver_request_late)
    actors.start("client", {"trainer": Trainer()})
    server.validate()
    server.train()
    assert server.uploads == 1


def test_a_model_that_has_changed_since_its_test_is_sent(server: Server, client: Any) -> None:
    server.validate()
    server.model["w"][-1] += 1
    server.train()
    assert server.uploads == 2


def test_a_restarted_client_gets_the_model_again(server: Server, client: Any, actors: Actors) -> None:
    server.validate()
    client.stop()
    restarted = actors.start("client", {"trainer": Trainer()})
    server.train()
    assert (server.uploads, restarted.roles["trainer"].trainings) == (2, 1)
    server.validate()
    server.train()
    assert server.uploads == 3


def test_a_client_that_does_not_know_the_request_is_asked_once_and_gets_each_model(
    server: Server, actors: Actors, monkeypatch: pytest.MonkeyPatch
) -> None:
    refuse = Mock(side_effect=ChannelNotFoundError("actor client does not know how to 'keep-payload'"))
    monkeypatch.setattr("roleml.core.actor.incoming_calls.IncomingCalls.keep_payload", refuse)
    actors.start("client", {"trainer": Trainer()})
    for _ in range(2):
        server.validate()
        server.train()
    assert (server.uploads, refuse.call_count) == (4, 1)


@pytest.mark.parametrize("error", [ZeroDivisionError, StatusError, DecodeError])
def test_a_failed_training_is_not_repeated(server: Server, client: Any, error: type[Exception]) -> None:
    client.roles["trainer"].error = error
    server.validate()
    with pytest.raises(HandlerError, match=error.__name__):
        server.train()
    assert (server.uploads, client.roles["trainer"].trainings) == (1, 1)


def test_a_client_that_can_no_longer_decode_a_reference_gets_the_model(
    server: Server, client: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.validate()
    find = classes._registered
    sender = threading.current_thread()

    def find_as_earlier_release(name: str) -> Any:
        is_unknown = "PayloadReference" in name and threading.current_thread() is not sender
        return None if is_unknown else find(name)

    monkeypatch.setattr(classes, "_registered", find_as_earlier_release)
    server.train()
    assert (server.uploads, client.roles["trainer"].trainings) == (2, 1)


@pytest.mark.one_try("privacy")
def test_only_its_sender_can_refer_to_a_kept_model(server: Server, client: Any, actors: Actors) -> None:
    server.validate()
    other = rml.Role()
    actors.start("other", {"server": other})
    reference = PayloadReference.of("update", Codec().encode(server.model))
    with pytest.raises(HandlerError, match="no longer kept"):
        other.call_task(CLIENT, "train2", {}, {REFERENCE: reference, "state": 1}).result()
    server.train()
    assert server.uploads == 1


def test_a_training_does_not_wait_for_the_test_of_its_model(server: Server, client: Any) -> None:
    with server.pool.calls("evaluate") as tests:
        with measuring():
            tests.ask({CLIENT: rml.Message({}, {"update": server.model})})
        server.train()
        assert [each.result() for each in tests.until(Deadline())] == [server.model["w"].sum()]
    assert server.uploads == 1


@pytest.mark.parametrize("payload", ["update", "weights"])
def test_models_of_missed_rounds_do_not_pile_up(
    server: Server, client: Any, actors: Actors, payload: str
) -> None:
    client.stop()
    for task in ("train2", "evaluate") * 3:
        server.model["w"] += 1
        message = rml.Message({}, {payload: server.model})
        assert list(server.pool.ask(task, {CLIENT: message}, timeout_s=0.05)) == []
    assert server.uploads == 1
    restarted = actors.start("client", {"trainer": Trainer()})
    server.validate()
    server.train()
    assert (server.uploads, restarted.roles["trainer"].trainings) == (2, 1)


def test_a_client_that_has_caught_up_gets_no_model_after_the_deadline(
    server: Server, client: Any, actors: Actors
) -> None:
    messages = {CLIENT: rml.Message({}, {"update": server.model})}
    client.stop()
    assert list(server.pool.ask("evaluate", messages, timeout_s=0.05)) == []
    actors.start("client", {"trainer": Trainer()})
    with server.pool.calls("evaluate") as tests:
        tests.ask(messages)
        wait_until(lambda: not server.actor.report()["waiting_for"])
        assert list(tests.until(Deadline(0))) == []
        assert server.uploads == 1
        wait_until(lambda: [each.result() for each in tests.until(Deadline(0))] == [server.model["w"].sum()])
    assert server.uploads == 2


def test_clients_of_a_secure_sum_sign_the_same_payloads_with_and_without_a_kept_model() -> None:
    model = {"w": np.arange(3.0)}
    whole = rml.Message({}, {"before": 1, "update": model, "after": 2})
    kept = KeptPayload(at("server/server"), "evaluate", "update")
    kept.observe("evaluate", whole)
    restored = kept.restore(_with_reference(whole, PayloadReference.of("update", Codec().encode(model))))
    assert restored is not None
    assert request_digest(dict(restored.payloads)) == request_digest(dict(whole.payloads))


def test_a_late_client_that_never_got_its_model_is_free_for_the_next_round(
    server: Server, client: Any, actors: Actors
) -> None:
    messages = {CLIENT: rml.Message({}, {"update": server.model, "state": 2})}
    client.stop()
    assert list(server.pool.ask("train2", messages, timeout_s=0.05)) == []
    actors.start("client", {"trainer": Trainer()})
    with server.pool.calls("train2") as trainings:
        trainings.ask(messages)
        wait_until(lambda: not trainings._arrived.empty())
        late = LateAnswers(trainings, 0.5, Mock())
        late.add_to(Mock())  # the next round selects its clients
        busy = list(late.open.pending)
        late.add_to(Mock())  # it ends
    assert (busy, server.uploads) == ([], 1)
