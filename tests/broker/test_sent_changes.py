"""With `downloads`, a client gets the changes since its model, and its role always sees the whole model."""

from __future__ import annotations

import queue
import sys
from collections import OrderedDict
from dataclasses import replace

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.actor.actor import mailbox_of
from roleml.core.actor.kept_payloads import REFERENCE
from roleml.core.actor.meter import counting
from roleml.core.role.exceptions import HandlerError
from roleml.library.models.entries import Entries
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.server_downloads import ChangeRecorder
from roleml.library.rounds.transfers.change_history import model_digest
from roleml.library.rounds.transfers.model_version import ModelVersion
from roleml.library.secure.messages import request_digest
from roleml.library.trainers.local_training import LocalTrainer
from roleml.library.updates.downloads import Downloads, read_downloads
from roleml.library.updates.pipeline import STEPS, read_steps
from roleml.shared.accounting.scopes import measuring
from tests.actors import DEADLINE_S, at, wait_until

NUMBERS = 200_000
#: Sizes are counted in changes, which have one byte for each number.
WHOLE = 4
A, B = at("a/trainer"), at("b/trainer")


class OwnRounding(STEPS["int8"]):
    """A step that the library does not know."""


class Trainer(rml.Role):
    """A client that answers with the hash that a secure sum signs, and then spoils the arrays."""

    def __init__(self, updates=()):
        super().__init__()
        self.local = LocalTrainer(self, updates=updates)

    @rml.Task()
    def train2(self, caller, args, payloads):
        signed = request_digest(dict(payloads)).hex()
        payloads["update"]["layer"][0][:] = -1
        return signed

    @rml.Task()
    def evaluate(self, caller, args, payloads):
        return self.train2(caller, args, payloads)


class Server:
    def __init__(self, actors):
        self.role = rml.Role()
        self.actor = actors.start("server", {"server": self.role}, relationships={"client": [str(A), str(B)]})
        self.pool = ClientPool(self.role)
        self.kept = self.pool._kept_models
        self.kept.sends_changes = True
        self.draws = np.random.default_rng(0)
        self.model = self.random_model()

    def random_model(self):
        return OrderedDict(layer=(self.draws.random(NUMBERS, "f"),))

    def advance(self, spoil=lambda change: change, step="int8"):
        def record(before, change, after):
            ChangeRecorder(self.role, self.kept.history).add(before, spoil(change), after)

        downloads = Downloads(self.role, read_downloads([step], read_steps([step])), record)
        params, _ = downloads.next_model(self.model, self.random_model(), {}, Entries(), 0)
        self.model = OrderedDict(layer=tuple(params["layer"]))

    def message(self):
        return rml.Message({}, {"before": 1, "update": self.model, "state": 2})

    def ask(self, *clients, task="train2"):
        """Check that the clients see the whole message. Return the uploaded and the counted size."""
        message = self.message()
        before = self.actor.sent.nbytes
        with counting(self.role) as cost:
            signed = [each.result() for each in self.pool.ask(task, dict.fromkeys(clients, message))]
        assert signed == [request_digest(message.payloads).hex()] * len(clients)
        return round((self.actor.sent.nbytes - before) / NUMBERS), round(cost.nbytes / NUMBERS)

    def test(self, *clients):
        with measuring():
            return self.ask(*clients, task="evaluate")


@pytest.fixture
def server(broker_url, actors):
    actors.broker = broker_url
    return Server(actors)


@pytest.fixture(autouse=True)
def client(actors, server):
    """The client A, which has the first model."""
    actor = actors.start("a", {"trainer": Trainer()})
    assert server.ask(A) == (WHOLE, WHOLE)
    return actor


def test_only_the_upload_of_a_whole_model_would_outlast_its_cancellation(server, actors, monkeypatch):
    protected = []
    monkeypatch.setattr(mailbox_of(server.actor).transport, "complete_upload", protected.append)
    server.advance()
    server.ask(A)
    assert protected == []
    actors.start("b", {"trainer": Trainer()})
    server.advance()
    server.ask(A, B)
    assert len(protected) == 1


def test_a_new_client_gets_the_model_and_then_shares_the_upload_of_each_change(server, actors):
    actors.start("b", {"trainer": Trainer()})
    server.advance()
    assert server.ask(A, B) == (1 + WHOLE, 1 + WHOLE)
    server.advance()
    assert server.ask(A, B) == (1, 2)


def test_a_client_gets_the_changes_that_it_has_missed_unless_the_model_is_smaller(server):
    for missed, size in [(0, 0), (3, 3), (6, WHOLE), (1, 1)]:
        for _ in range(missed):
            server.advance()
        assert server.ask(A) == (size, size)
    assert len(server.kept.history._links) == 3


def test_a_training_counts_the_same_with_and_without_tests(server):
    for missed, size in [(2, 2), (6, WHOLE)]:
        for _ in range(missed):
            server.advance()
            assert server.test(A) == (1, 0)
        assert server.ask(A) == (0, size)
    trained, server.model = server.model, server.random_model()
    assert server.test(A) == (WHOLE, 0)
    server.model = trained
    server.advance()
    assert server.ask(A) == (WHOLE, 1)


def test_a_restarted_client_gets_the_model_once(server, client, actors):
    client.stop()
    actors.start("a", {"trainer": Trainer()})
    for size in (1 + WHOLE, 1):
        server.advance()
        assert server.ask(A) == (size, size)


@pytest.mark.parametrize("has_arrived", [False, True])
def test_a_cancelled_call_costs_no_whole_model(server, client, monkeypatch, has_arrived):
    server.advance()
    with monkeypatch.context() as patch, server.pool.calls("train2") as calls:
        patch.setattr("roleml.core.actor.calls.Invocation.has_arrived", False)
        if not has_arrived:
            patch.setattr("roleml.core.actor.kept_payloads.KeptVersions.restore", lambda *_: None)
        calls.ask({A: server.message()})
        calls._calls[A].task.exception()
    assert server.kept.behind == {A}
    server.advance()
    assert server.ask(A) == (2, 2)


def test_a_client_keeps_a_whole_model_that_comes_after_its_cancellation(server, actors, monkeypatch):
    late = actors.start("b", {"trainer": Trainer()})
    receiver = mailbox_of(late).server
    held_back = queue.SimpleQueue()
    with monkeypatch.context() as patch:
        patch.setattr(receiver._executor, "submit", lambda *job, **_: held_back.put(job))
        with server.pool.calls("train2") as calls:
            calls.ask({B: server.message()})
            job = held_back.get(timeout=DEADLINE_S)
        wait_until(lambda: not receiver._tasks._tasks)
    receiver._executor.submit(*job)
    server.advance()
    assert server.ask(B) == (1, 1)


@pytest.mark.parametrize(
    ("spoil", "reason"),
    [
        (lambda change: replace(change, values=change.values[::-1]), "have not led to the model"),
        (lambda change: replace(change, values=change.values[1:]), "cannot be applied"),
        (lambda change: replace(change, steps=[{**change.steps[0], "name": "this.Step"}]), "not permitted"),
        (lambda change: change.values, "cannot be applied"),
    ],
)
def test_a_wrong_change_never_reaches_the_role(server, spoil, reason, caplog):
    server.advance(spoil)
    assert server.ask(A) == (1 + WHOLE, 1 + WHOLE)
    assert reason in caplog.text
    assert "this" not in sys.modules


def test_the_server_names_a_client_that_refuses_changes_twice_in_a_row(server, caplog):
    for is_spoiled in (True, False, True, True):
        assert "refuses their changes" not in caplog.text
        server.advance(step=f"{__name__}.OwnRounding" if is_spoiled else "int8")
        server.test(A)
        server.ask(A)
    assert "a/trainer gets whole models in spite of 'downloads', since it refuses" in caplog.text


def test_a_step_of_ones_own_decodes_only_where_it_is_permitted(server, actors):
    actors.start("b", {"trainer": Trainer([f"{__name__}.OwnRounding"])})
    server.ask(B)
    server.advance(step=f"{__name__}.OwnRounding")
    assert (server.ask(A)[0], server.ask(B)[0]) == (1 + WHOLE, 1)


@pytest.mark.one_try("privacy")
def test_only_its_sender_can_build_on_a_kept_model(server, actors):
    other = rml.Role()
    actors.start("other", {"server": other})
    version = ModelVersion(False, model_digest(server.model), [], [], {})
    with pytest.raises(HandlerError, match="no longer kept"):
        other.call_task(A, "train2", {}, {REFERENCE: version}).result()
    assert server.ask(A) == (0, 0)
