"""The actions of RabbitMQ's management UI on a running application: see docs/reference/rabbitmq.md.

`make test` and `make test-long` together have one action of each kind. `make faults` has all, on a single
node and on a cluster.
"""

from __future__ import annotations

import contextlib
import re
import threading
import urllib.error

import pytest

import roleml.essentials as rml
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import inquiries, lost_requests, publisher
from roleml.messaging.rabbitmq.consumer import Consumer
from roleml.messaging.rabbitmq.inbound import Inbound
from tests.actors import DEADLINE_S, at, in_thread, wait_until
from tests.broker.cluster import cluster
from tests.broker.fixtures import vhost_on
from tests.broker.provisioned import provisioned
from tests.faults.management_pages import WORKER, Application, Operator, Worker
from tests.faults.proxy import Proxy
from tests.faults.world import LONG

pytestmark = pytest.mark.broker

TASKS = "q.edge.worker.tasks"
QUEUES = [TASKS, "q.edge.worker.services"]
QUEUES += [f"q.{actor}.@{kind}" for actor in ("centre", "edge") for kind in ("inbox", "process", "wills")]
NEWS = "x.edge.worker.news"
#: the bindings after whose removal the application needs the doctor's remedy
NEED_REMEDY = [
    f"{NEWS}  {NEWS}.where",
    "rml.call to.edge.@inbox",
    "rml.call to.edge.@process",
    "rml.call to.centre.@process",
    f"{NEWS}  q.centre.@process",
    f"{NEWS}.where  q.monitor.@process",
    "rml.presence edge.* q.centre.@process",
]
ACTIONS = {
    "delete_queue": QUEUES,
    "purge": QUEUES,
    "take_message": QUEUES,
    "delete_exchange": ["rml.call", "rml.presence", NEWS, f"{NEWS}.where", "x.edge.@waiting", "x.edge.@name"],
    "unbind": [
        "rml.call to.centre.@inbox",
        "rml.call to.edge.worker.task",
        "rml.call to.edge.worker.service",
        "rml.call to.edge.@wills",
        *NEED_REMEDY,
    ],
    "bind": ["rml.call", "rml.presence", NEWS],
    "close": [f"{actor} {purpose}" for actor in ("edge", "centre") for purpose in ("consume", "publish")],
}


def in_ci(number, cases):
    """Return the first cases in CI, and all in `make faults`."""
    return cases if LONG else cases[:number]


CASES = [] if LONG else [("unbind", NEED_REMEDY[0]), ("unbind", "rml.call to.edge.worker.task")]
CASES += [(action, target) for action, targets in ACTIONS.items() for target in in_ci(1, targets)]


@pytest.fixture(autouse=True)
def short_limits(monkeypatch):
    for name, seconds in {"REVIEW_S": 0.05, "FIRST_PAUSE_S": 0.1, "LONGEST_PAUSE_S": 0.4}.items():
        monkeypatch.setattr(inquiries, name, seconds)
    monkeypatch.setattr(lost_requests, "SECOND_LOOK_S", 0.3)
    monkeypatch.setattr("roleml.cli.doctor.command.ANSWER_S", 2.0)


@pytest.fixture(scope="module", params=in_ci(1, ["single", "cluster"]))
def node(request, broker_server):
    if request.param == "single":
        yield request.getfixturevalue("managed_node")
    else:
        with cluster(broker_server, ["rabbitmq_management"]) as first:
            yield first


@pytest.fixture
def operator(node):
    with vhost_on(node) as vhost:
        yield Operator(node, vhost)


@pytest.fixture
def app(operator):
    with Application(lambda name: f"{operator.url}?label={name}") as application:
        yield application


def follow_the_doctor(operator):
    wait_until(lambda: operator.ask_doctor("routing"))
    for name in sorted(set(re.findall("close the connection '(.*?)'", operator.ask_doctor("routing")))):
        operator.close(name)
    wait_until(lambda: not operator.ask_doctor("routing"))


@pytest.mark.parametrize(("action", "target"), CASES)
@pytest.mark.first_rows(3)
def test_pending_calls_end_after_an_action_and_later_ones_work(operator, app, action, target):
    task, service = app.call_task(2, waits=True), in_thread(app.call, 3, waits=True)
    for _ in range(2):
        app.worker.gate.entered()
    needs_remedy = target in (*NEED_REMEDY, f"{NEWS}.where", "x.edge.@name")
    try:
        getattr(operator, action)(target)
    except urllib.error.HTTPError as refusal:
        refusal.close()
        # The broker guards exclusive queues and consumers, and only a cluster has exchanges for names.
        is_guarded = "@process" in target or (action == "take_message" and "@inbox" in target)
        assert is_guarded or (target == "x.edge.@name" and not operator.node.others)
        needs_remedy = False
    app.worker.gate.open()
    for call, square in ((task, 4), (service, 9)):
        assert isinstance(call.exception(DEADLINE_S), rml.HandlerError) or call.result() == square
    if needs_remedy:
        follow_the_doctor(operator)
    wait_until(app.works)
    assert len(app.worker.numbers) == len(set(app.worker.numbers))


@pytest.mark.parametrize("nbytes", in_ci(1, [0, 3_000_000]))
@pytest.mark.parametrize(
    "action", in_ci(3, ["purge", "take_message", "expires", "delete_queue", "message-ttl", "max-length"])
)
@pytest.mark.first_rows(1)
def test_a_stored_task_that_is_gone_fails_when_its_actor_is_back(operator, app, action, nbytes):
    app.edge.stop()
    if action == "message-ttl":  # it applies only to later messages
        operator.set_policy(TASKS, {action: 1})
    task = app.call_task(3, ballast=bytes(nbytes))
    if action == "take_message":
        wait_until(lambda: not operator.take_message(TASKS))
    elif action in ACTIONS:
        getattr(operator, action)(TASKS)
    else:
        operator.set_policy(r"\.tasks$", {action: 1})
        if action == "max-length":
            app.call_task(5)
        elif action == "expires":
            wait_until(lambda: TASKS not in operator.queue_names())
        assert "'house-rules'" in operator.ask_doctor("limits")
        operator.request("DELETE", "policies", operator.vhost, "house-rules")
    app.start_edge()
    assert app.call_task(4).result(DEADLINE_S) == 16
    with pytest.raises(rml.HandlerError, match=f"{TASKS} was probably purged.*message-ttl.*seven days"):
        task.result(DEADLINE_S)
    assert 3 not in app.worker.numbers


@pytest.mark.parametrize("action", in_ci(1, ["delete_queue", "purge", "take_message"]))
def test_tasks_are_still_dead_lettered_after_an_action_on_their_queue(operator, app, action, monkeypatch):
    monkeypatch.setattr("roleml.messaging.rabbitmq.tasks.MAX_CRASHES", 0)
    assert "dead-lettered" in str(app.call_task(2).exception(DEADLINE_S))
    getattr(operator, action)("q.edge.@dead")
    assert "dead-lettered" in str(app.call_task(3).exception(DEADLINE_S))
    wait_until(lambda: operator.take_message("q.edge.@dead"))


def count_calls(monkeypatch, cls, name):
    """Return a list that grows with each call of a method."""
    calls, method = [], getattr(cls, name)
    monkeypatch.setattr(cls, name, lambda *arguments: calls.append(method(*arguments)))
    return calls


def test_a_task_that_is_stored_or_running_outlasts_inquiries_which_end_with_it(operator, app, monkeypatch):
    looks = count_calls(monkeypatch, Consumer, "check_drained")
    answers = count_calls(monkeypatch, inquiries.Inquiries, "record_answer")
    app.edge.stop()
    task = app.call_task(3, waits=True)
    edge = app.start("edge", broker=operator.url)
    wait_until(lambda: len(looks) > 3)
    app.worker = Worker()
    edge.add_role("worker", app.worker)
    edge.start_role("worker")
    app.worker.gate.entered()
    answers.clear()
    wait_until(lambda: len(answers) > 3)
    app.worker.gate.open()
    assert task.result(DEADLINE_S) == 9
    wait_until(lambda: not app.caller.base._mailbox.transport._outbound.inquiries.has_timer)


@pytest.mark.parametrize("action", in_ci(1, ["bind", "set_alternate"]))
def test_wrong_calls_fail_although_the_broker_returns_nothing(operator, app, action, monkeypatch, caplog):
    def is_swallowed():
        with contextlib.suppress(rml.HandlerError):
            return app.caller.call_task(at("nobody/worker"), "work").cancel()

    def count_confirmed_requests(actor):
        pending = app.caller.base._mailbox.transport._outbound.inquiries.pending.copy()
        return sum(each.confirmed for each in pending.values() if each.envelope.target[0] == actor)

    getattr(operator, action)("rml.call")
    wait_until(is_swallowed)  # a policy takes effect a little later
    slow = in_thread(app.call, 3, waits=True)
    wrong = [(WORKER, "wrok", rml.ChannelNotFoundError), (at("edge/tester"), "work", rml.CallerError)]
    for target, channel, error in wrong:
        task = app.caller.call_task(target, channel)
        with pytest.raises(error):
            app.caller.call(target, channel)
        assert isinstance(task.exception(DEADLINE_S), error)
    task = app.caller.call_task(at("egde/worker"), "work")
    service = in_thread(app.caller.call, at("egde/tester"), "serve")
    # A request that is still on its way at the end of the silence fails with another text.
    wait_until(lambda: count_confirmed_requests("egde") == 2)
    monkeypatch.setattr(inquiries, "SILENCE_S", 1.0)
    with pytest.raises(rml.HandlerError, match="no actor of that name answers"):
        service.result(DEADLINE_S)
    wait_until(lambda: "cannot reach actor egde" in caplog.text)
    # A call to the task's role first asks about that role, which gets no answer either.
    with pytest.raises(rml.HandlerError, match="no actor of that name answers"):
        app.caller.call(at("egde/worker"), "serve")
    assert task.cancel()
    app.worker.gate.open()
    assert slow.result(DEADLINE_S) == 9
    assert "all-traffic" in operator.ask_doctor("routing")


def test_events_continue_in_order_after_their_exchange_was_deleted(operator, app, caplog):
    heard = []
    app.caller.subscribe(WORKER, "news", lambda _, args, __: heard.append(args["number"]), one_at_a_time=True)
    operator.delete_exchange(NEWS)
    for number in range(50):
        app.worker.news.emit({"number": number})
    wait_until(app.works)
    wait_until(lambda: heard and heard[-1] >= 100)
    assert heard == sorted(set(heard))
    assert [each.message for each in caplog.records if each.levelname == "ERROR"] == []


def test_a_full_queue_fails_its_calls_with_that_reason(operator, app, monkeypatch):
    monkeypatch.setattr(publisher, "REFUSED_PAUSE_S", 0.01)
    app.edge.stop()
    operator.set_policy(TASKS, {"max-length": 1, "overflow": "reject-publish"})
    first = app.call_task(2)
    with pytest.raises(rml.HandlerError, match="a queue is full"):
        wait_until(lambda: not app.call_task(3))
    assert app.caller.base._mailbox.transport.stats().rejected == {"refused_by_broker": 1}
    app.start_edge()
    assert first.result(DEADLINE_S) == 4


@pytest.mark.parametrize("node", ["single"], indirect=True)
def test_a_payload_whose_chunks_no_queue_accepts_fails_and_blocks_no_later_call(operator, app, monkeypatch):
    """A cluster cannot have this fault, since its quorum queues accept a message beyond their limit."""
    monkeypatch.setattr(publisher, "REFUSED_PAUSE_S", 0.01)
    operator.set_policy(".*", {"max-length-bytes": 20_000, "overflow": "reject-publish"})
    with pytest.raises(rml.HandlerError, match="the broker refuses"):
        wait_until(lambda: not app.call_task(3, ballast=bytes(1_000_000)).result(DEADLINE_S))
    assert app.call(4) == 16


def test_a_forbidden_message_does_not_block_the_others(operator, app, monkeypatch, caplog):
    monkeypatch.setattr(publisher, "REFUSED_PAUSE_S", 0.01)
    operator.node.set_topic_permissions(
        operator.node.admin, operator.vhost, "rml.call", "^(?!.*secret)", ".*"
    )
    for _ in range(2):
        with pytest.raises(rml.HandlerError, match="the broker refuses the message"):
            app.caller.call(WORKER, "secret")
        assert app.call(2) == 4
    assert caplog.text.count("keeps refusing") == 1


def test_actors_that_may_not_declare_a_shared_exchange_name_the_remedy(operator, monkeypatch, caplog):
    monkeypatch.setattr(publisher, "REFUSED_PAUSE_S", 0.01)
    names = ["edge", "centre", "monitor"]
    with provisioned(operator.node, operator.vhost, names) as place, Application(place.url) as app:
        task = app.call_task(2, waits=True)
        operator.delete_exchange("rml.call")
        with pytest.raises(rml.HandlerError, match="an exchange or a permission is missing"):
            task.result(DEADLINE_S)
        assert "add it as a durable topic exchange, and close the connections" in caplog.text
        operator.request("PUT", "exchanges", operator.vhost, "rml.call", type="topic", durable=True)
        for name in names:
            operator.close(f"{name} consume")
        wait_until(app.works)


def test_the_doctor_names_a_limit_on_queues(operator):
    operator.request("PUT", "vhost-limits", operator.vhost, "max-queues", value=0)
    assert "raise max-queues" in operator.ask_doctor("limits")


def empty_the_broker(operator, app):
    operator.node.delete_vhost(operator.vhost)
    wait_until(lambda: not app.caller.base.is_connected())
    operator.node.add_vhost(operator.vhost)


def test_each_call_ends_and_runs_at_most_once_if_the_broker_returns_without_its_data(operator, app):
    is_over, served = threading.Event(), set()

    def keep_calling(index):
        while not is_over.wait(0.02):
            number = next(app.numbers)
            with contextlib.suppress(rml.HandlerError):
                assert (app.call(number) if index % 2 else app.call_task(number).result()) == number**2
                served.add(index)

    callers = [in_thread(keep_calling, index) for index in range(8)]
    try:
        for _ in range(25 if LONG else 3):
            empty_the_broker(operator, app)
            served.clear()
            wait_until(lambda: len(served) == len(callers))
    finally:
        is_over.set()
    for caller in callers:
        caller.result(DEADLINE_S)
    assert len(app.worker.numbers) == len(set(app.worker.numbers))
    wait_until(app.works)


def test_a_task_that_was_lost_with_the_broker_fails_like_one_of_a_lost_actor(operator, app):
    app.edge.stop()
    task = app.call_task(3)
    empty_the_broker(operator, app)
    app.start_edge()
    error = task.exception(DEADLINE_S)
    assert isinstance(error.__cause__, MsgConnectionError)
    assert "the broker has lost its data" in str(error)


def test_a_service_call_does_not_wait_for_an_earlier_task_that_is_gone(operator, app, monkeypatch):
    monkeypatch.setattr("roleml.messaging.rabbitmq.call_order.SILENCE_S", 10 * DEADLINE_S)  # a busy queue
    app.edge.stop()
    task = app.call_task(3)
    operator.purge(TASKS)
    app.start_edge()
    assert app.call(4) == 16
    assert "was lost" in str(task.exception(DEADLINE_S))


def test_tasks_on_a_slow_line_do_not_count_as_lost(operator, app, monkeypatch):
    monkeypatch.setattr(lost_requests, "SECOND_LOOK_S", 0.0)
    answers = count_calls(monkeypatch, inquiries.Inquiries, "record_answer")
    with Proxy(operator.node.port, small_buffers=True) as line:
        far_url = operator.url.replace(f":{operator.node.port}", f":{line.port}")
        with app.start("far", {"worker": Worker()}, broker=far_url):
            line.down.bytes_per_s = 1_000_000
            messages = [
                {"number": 3, "ballast": bytes(nbytes)} for nbytes in (1_500_000, 0, 200_000, 200_000, 0)
            ]
            tasks = [app.caller.call_task(at("far/worker"), "work", each) for each in messages]
            assert [task.result(DEADLINE_S) for task in tasks] == [9] * 5
            wait_until(lambda: answers)


@pytest.mark.long
def test_a_reply_on_a_slow_line_is_awaited_although_the_broker_returns_nothing(operator, app, monkeypatch):
    class Store(rml.Role):
        @rml.Service(expand=True)
        def fetch(self, caller):
            return bytes(5_000_000)

    monkeypatch.setattr(inquiries, "FIRST_PAUSE_S", 0.4)
    monkeypatch.setattr(inquiries, "SILENCE_S", 2.5)
    monkeypatch.setattr(inquiries, "LONG_SILENCE_S", 2.5)
    operator.bind("rml.call")
    with Proxy(operator.node.port, small_buffers=True) as line:
        far_url = operator.url.replace(f":{operator.node.port}", f":{line.port}")
        with app.start("far", {"store": Store()}, broker=far_url):
            line.up.bytes_per_s = 1_000_000
            assert len(app.caller.call(at("far/store"), "fetch")) == 5_000_000


def test_an_actor_that_has_answered_an_earlier_call_gets_the_long_time(operator, app, monkeypatch):
    monkeypatch.setattr(inquiries, "SILENCE_S", 0.0)
    monkeypatch.setattr(Inbound, "_answer_question", lambda *_: None)  # as behind another actor's payload
    pings = count_calls(monkeypatch, inquiries, "_record_catch_all")
    operator.bind("rml.call")
    service = in_thread(app.call, 3, waits=True)
    wait_until(lambda: len(pings) > 2 or service.done())
    app.worker.gate.open()
    assert service.result(DEADLINE_S) == 9
