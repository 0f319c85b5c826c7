"""Restarts of an actor with other code, while RabbitMQ has the queues of the old one."""

from __future__ import annotations

import logging

import pytest

import roleml.essentials as rml
from roleml.core.actor.incoming_calls import IncomingCalls
from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import inquiries, topology
from roleml.shared import deadline
from tests.actors import DEADLINE_S, Gate, at, in_thread, wait_until
from tests.broker.client import channel_to
from tests.core.actor.test_other_code import Client, OtherCodeContract, logged, timeout_of

SCORER = at("edge/scorer")


@pytest.fixture
def actors(broker_url, actors):  # in this order, the actors stop before their vhost is deleted
    actors.broker = broker_url
    return actors


@pytest.fixture(autouse=True)
def _early_inquiries(monkeypatch):
    monkeypatch.setattr(inquiries, "REVIEW_S", 0.1)
    monkeypatch.setattr(inquiries, "FIRST_PAUSE_S", 0.2)


class TestOnRabbitMQ(OtherCodeContract):
    pass


class WithTask(rml.Role):
    @rml.Task()
    def score(self, caller, args, payloads):
        return 7


class WithService(rml.Role):
    @rml.Service()
    def score(self, caller, args, payloads):
        return 8


class WithOtherTask(rml.Role):
    @rml.Task()
    def rank(self, caller, args, payloads): ...


@pytest.fixture
def server(actors):
    return actors.start("centre", {"server": rml.Role()}).roles["server"]


def error_of(call):
    with pytest.raises(rml.RoleMLError) as caught:
        call()
    return type(caught.value), str(caught.value)


def queues(broker_node, broker_vhost):
    return {each["name"] for each in broker_node.list_queues(broker_vhost)}


def leave_queue_of_services(broker_url):
    """Leave the queue that a killed process of `WithService` would."""
    queue = topology.request_queue(*SCORER, Kind.SERVICE)
    with channel_to(broker_url) as channel:
        channel.queue_declare(
            queue, durable=True, arguments=topology.request_arguments("scorer", Kind.SERVICE)
        )
        channel.queue_bind(queue, topology.CALL, topology.request_key(*SCORER, Kind.SERVICE, "score"))
    return queue


@pytest.mark.parametrize("stored_bytes", [None, 10, 600_000], ids=["nothing stored", "stored", "in chunks"])
@pytest.mark.parametrize("new_code", [WithService, rml.Role, WithOtherTask])
def test_the_calls_of_a_removed_task_fail_as_on_a_new_broker(actors, server, new_code, stored_bytes):
    def call():
        return server.call_task(SCORER, "score").result(DEADLINE_S)

    edge = actors.start("edge", {"scorer": new_code()})
    on_new_broker = error_of(call)
    assert on_new_broker[0] is rml.ChannelNotFoundError
    edge.stop()
    actors.start("edge", {"scorer": WithTask()}).stop()
    payloads = [] if stored_bytes is None else [{"data": bytes(stored_bytes)}] * 2
    stored = [server.call_task(SCORER, "score", payloads=each) for each in payloads]
    edge = actors.start("edge", {"scorer": new_code()})
    assert error_of(call) == on_new_broker
    for task in stored:
        assert error_of(lambda task=task: task.result(DEADLINE_S)) == on_new_broker
    edge.stop()
    actors.start("edge", {"scorer": WithTask()})
    assert call() == 7


def test_an_empty_queue_of_earlier_code_is_deleted(actors, server, broker_node, broker_vhost, broker_url):
    actors.start("edge", {"scorer": WithTask()}).stop()
    outdated = {leave_queue_of_services(broker_url), "q.edge.scorer.tasks"}
    assert outdated <= queues(broker_node, broker_vhost)
    edge = actors.start("edge", {"scorer": rml.Role()})
    edge.add_role("later", WithTask())  # this waits for the actor's earlier operations
    assert outdated.isdisjoint(queues(broker_node, broker_vhost))
    for call in (server.call, server.call_task):
        with pytest.raises(rml.ChannelNotFoundError):
            call(SCORER, "score")


def test_a_role_without_tasks_refuses_them_after_a_reconnection_and_can_be_replaced(
    actors, server, broker_node, broker_vhost
):
    actors.start("edge", {"scorer": WithTask()}).stop()
    stored = server.call_task(SCORER, "score")
    edge = actors.start("edge", {"scorer": rml.Role()})
    assert isinstance(stored.exception(DEADLINE_S), rml.ChannelNotFoundError)
    broker_node.close_connections(broker_vhost)

    def is_refused():
        error_type, _ = error_of(lambda: server.call_task(SCORER, "score").result(DEADLINE_S))
        return error_type is rml.ChannelNotFoundError

    wait_until(is_refused)
    edge.stop_role("scorer")
    edge.add_role("scorer", WithTask())
    edge.start_role("scorer")
    assert server.call_task(SCORER, "score").result(DEADLINE_S) == 7


def test_the_tasks_of_a_renamed_role_wait_for_it_and_their_caller_warns_once(actors, server, caplog):
    actors.start("edge", {"scorer": WithTask()}).stop()
    tasks = [server.call_task(SCORER, "score")]
    edge = actors.start("edge", {"ranker": WithTask()})
    tasks.append(server.call_task(SCORER, "score"))
    text = "edge/scorer.score of centre/server waits at the broker, since actor edge hosts no role 'scorer'"
    wait_until(lambda: logged(caplog, text))
    edge.add_role("scorer", WithTask())
    edge.start_role("scorer")
    assert [task.result(DEADLINE_S) for task in tasks] == [7, 7]
    assert len(logged(caplog, "hosts no role")) == 1


def test_a_service_call_to_a_role_that_was_renamed_after_a_crash_fails(
    actors, server, broker_node, broker_vhost, broker_url
):
    actors.start("edge", {"ranker": WithService()})
    on_new_broker = error_of(lambda: server.call(SCORER, "score"))
    queue = leave_queue_of_services(broker_url)
    assert error_of(lambda: server.call(SCORER, "score")) == on_new_broker
    assert queue not in queues(broker_node, broker_vhost)


def test_a_returned_task_fails_if_its_actor_leaves_before_it_has_explained_that(actors, server, monkeypatch):
    gate = Gate()
    monkeypatch.setattr(IncomingCalls, "explain", lambda *_: gate.pass_through())
    edge = actors.start("edge", {"scorer": WithService()})
    assert server.call(SCORER, "score") == 8
    calling = in_thread(server.call_task, SCORER, "score")
    gate.entered()
    edge.stop(0)
    error = calling.exception(DEADLINE_S)
    gate.open()
    assert "actor edge left before edge/scorer.score answered" in str(error)


def test_the_timeout_of_a_task_says_what_is_known_of_it(actors, server):
    def says(task, text):
        return text in error_of(lambda: task.result(0))[1]

    client, target = Client(), at("edge/client")
    edge = actors.start("edge", {"client": client})
    started = server.call_task(target, "train", {"number": 1})
    wait_until(lambda: says(started, "it is still running"))
    edge.stop(0)
    client.gate.open()
    wait_until(lambda: says(started, "its actor is offline, so it continues or runs again when edge is back"))
    stored = server.call_task(target, "train", {"number": 2})
    assert says(stored, "its actor is offline, so it is stored, and starts when edge is back")
    edge = actors.start("edge")
    wait_until(lambda: says(stored, "it is stored, and waits, since actor edge hosts no role 'client'"))
    edge.add_role("client", Client())
    edge.roles["client"].gate.open()
    edge.start_role("client")
    assert [task.result(DEADLINE_S) for task in (started, stored)] == [1, 2]


def test_the_log_of_a_long_wait_says_that_the_actor_of_a_started_task_is_offline(
    actors, server, caplog, monkeypatch
):
    caplog.set_level(logging.INFO, "roleml.messaging")
    client = Client()
    edge = actors.start("edge", {"client": client})
    task = server.call_task(at("edge/client"), "train", {"number": 1})
    wait_until(lambda: "still running" in timeout_of(task))
    edge.stop(0)
    client.gate.open()
    wait_until(lambda: "offline" in timeout_of(task))
    monkeypatch.setattr(deadline, "FIRST_REPORT_AFTER_S", 0.01)
    waiting = in_thread(task.exception)
    wait_until(lambda: "waiting for edge/client.train, its actor is offline" in caplog.text)
    task.cancel()
    waiting.result(DEADLINE_S)
