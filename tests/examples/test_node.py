"""The actor and the trainer of `examples/node`, with Python actors on a real broker."""

from __future__ import annotations

import contextlib
import json
import os
import re
import signal
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import numpy as np
import pika
import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.core.actor.actor import mailbox_of
from roleml.core.actor.kept_payloads import PayloadReference
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError, HandlerError
from roleml.library.data import DigitsDataset
from roleml.shared.yaml_files import load_yaml
from tests.actors import DEADLINE_S, Actors, Gate, Probe, at, in_thread, wait_until
from tests.broker.client import channel_to
from tests.broker.fixtures import vhost_on
from tests.broker.provisioned import provisioned
from tests.examples.javascript import EXAMPLE, NodeProgram
from tests.programs import ROOT, run_program

pytestmark = pytest.mark.system

WORKER = at("js/worker")
#: 4 MB, which travel in chunks
LARGE = np.random.default_rng(0).normal(size=(1000, 1001)).astype(np.float32)


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as stack:
        yield stack


class Boss(Probe):
    @rml.Service()
    def double(self, caller, args, payloads):
        return 2 * payloads["array"]

    @rml.Service()
    def divide(self, caller, args, payloads):
        return 1 / 0


def start_boss(stack, url) -> Boss:
    actors, boss = Actors(), Boss()
    stack.callback(actors.stop)
    actors.start("py", {"boss": boss}, broker=url)
    return boss


def start_worker(stack, url) -> NodeProgram:
    worker = stack.enter_context(NodeProgram.start_worker("js", url))
    worker.line_with("ready")
    return worker


def held_tasks(node, vhost, role) -> int:
    """Return the number of tasks and chunks that a role has got, and has not acknowledged."""
    name = f"q.{role.replace('/', '.')}.tasks"
    return next(each["messages_unacknowledged"] for each in node.list_queues(vhost) if each["name"] == name)


@pytest.fixture(scope="module")
def pair(broker_node) -> Iterator[tuple[Boss, NodeProgram]]:
    """A Python role and the worker in JavaScript, each with a provisioned broker user."""
    with (
        vhost_on(broker_node) as vhost,
        provisioned(broker_node, vhost, ["py", "js", "eve"]) as place,
        contextlib.ExitStack() as stack,
    ):
        boss = start_boss(stack, place.url("py"))
        boss.place = place
        yield boss, start_worker(stack, place.url("js"))


@pytest.fixture
def boss(pair) -> Boss:
    return pair[0]


@pytest.fixture(params=["service", "task"])
def ask(request, boss):
    """A function that calls a handler of the worker, as a service or as a task."""

    def ask(channel, args=None, payloads=None):
        if request.param == "service":
            return boss.call(WORKER, channel, args or {}, payloads or {})
        return boss.call_task(WORKER, f"{channel}-task", args or {}, payloads or {}).result(DEADLINE_S)

    return ask


# the actor


def test_the_codec_reads_and_writes_the_recorded_messages_of_1_0_0():
    file = ROOT / "docs/reference/protocol-vectors.json"
    with NodeProgram(Path(__file__).with_name("javascript_vectors.mjs"), str(file)) as check:
        assert check.end() == 0, check.text
    outcome = json.loads(check.text)
    assert set(outcome["identical"]) >= {
        "plain values",
        "integer of 64 bits",
        "tuple",
        "message",
        "matrix",
        "empty array",
    }
    assert outcome["readable"] == ["long bytes", "numpy scalar"]
    messages = json.loads(file.read_text(encoding="utf-8"))["messages"]
    assert outcome["messages"] == sum(
        "meaning" in each and "question" not in each["headers"] for each in messages
    )


def test_values_return_with_their_types(ask):
    args = {
        "plain": [None, True, -3, 0.25, "größe", b"\0"],
        "wide": [2**40, -(2**62)],
        "tuple": (5,),
        "role": WORKER,
        "bytes": bytes(5000),
    }
    arrays = {dtype: np.arange(6, dtype=dtype).reshape(2, 3) for dtype in ("u1", "f4", "f8", "i4", "i8")}
    answer = ask("echo", args | {"scalar": np.float32(0.5)}, arrays)
    assert repr(answer["args"]) == repr(args | {"scalar": 0.5})
    assert repr(answer["payloads"]) == repr(arrays)
    assert answer["caller"] == "py/boss"


def test_large_arrays_travel_in_requests_and_results_of_both_sides(ask):
    doubled = ask("relay", {"target": "py/boss", "service": "double"}, {"array": LARGE})
    np.testing.assert_array_equal(doubled, 2 * LARGE, strict=True)


@pytest.mark.parametrize(
    ("channel", "args", "error", "text"),
    [
        ("blame", {}, CallerError, "the amount is negative"),
        ("crash", {}, HandlerError, "raised RangeError: out of luck"),
        ("unsendable", {}, HandlerError, "cannot send a Map"),
        ("missing", {}, ChannelNotFoundError, "js/worker has no (service|task) named 'missing"),
        ("echo", {"set": {1}}, HandlerError, "cannot read values with the type tag 9"),
        (
            "echo",
            {"model": PayloadReference("update", "")},
            HandlerError,
            "DecodeError: .* is not registered here",
        ),
        ("echo", {"keys": {1: 2}}, HandlerError, "reads only strings as keys"),
        ("relay", {"target": "py/boss", "service": "divide"}, HandlerError, "raised ZeroDivisionError"),
        ("relay", {"target": "nobody/boss", "service": "divide"}, HandlerError, "nobody/boss is offline"),
    ],
)
def test_errors_reach_the_caller(ask, channel, args, error, text):
    with pytest.raises(error, match=text) as raised:
        ask(channel, args)
    assert ".js:" in raised.value.remote_traceback or ".mjs:" in raised.value.remote_traceback


def test_events_reach_a_subscriber_with_conditions(boss):
    boss.subscribe(WORKER, "news", boss.note, conditions={"topic": "sport"})
    for number, topic in enumerate(["sport", "weather", "sport"]):
        boss.call(
            WORKER, "announce", {"topic": topic, "number": number}, {"array": LARGE[: 1 + 400 * number]}
        )
    for number in (0, 2):
        source, args, payloads = boss.next()
        assert (source, args["number"]) == (WORKER, number)
        np.testing.assert_array_equal(payloads["array"], LARGE[: 1 + 400 * number])


def test_a_service_does_not_overtake_an_earlier_task(boss):
    runs = boss.call(WORKER, "runs")
    task = boss.call_task(WORKER, "count-task", {}, {"array": LARGE})
    assert boss.call(WORKER, "runs") == runs + 1
    assert task.result(DEADLINE_S) == runs + 1


def test_a_handler_learns_of_its_cancellation(pair):
    boss, worker = pair
    task = boss.call_task(WORKER, "hold-task")
    worker.line_with("holding")
    task.cancel()
    worker.line_with("cancelled")


def test_forged_and_malformed_requests_are_rejected(pair):
    boss, worker = pair
    runs = boss.call(WORKER, "runs")
    honest = {"kind": "task", "id": "1", "from": "eve/role", "to": "js/worker", "channel": "hold-task"}
    with channel_to(boss.place.url("eve")) as channel:
        channel.confirm_delivery()
        for change, text in [
            ({"from": "py/boss"}, "claims to be py/boss"),
            ({"from": 7}, "'from' is not actor/role"),
            ({"id": 1}, "'id' is not a string"),
            ({"id": ""}, "'id' is empty"),
            ({"kind": None}, "'kind' is not a string"),
            ({"transfer": "t", "size": {"valueOf": 1, "toString": 1}}, "'size' is not an integer"),
            ({"kind": "chunk", "transfer": {"toString": 1}}, "'transfer' is not a string"),
            ({"to": "py/boss"}, "it was sent to py/boss"),
        ]:
            properties = pika.BasicProperties(headers=honest | change, user_id=boss.place.user("eve"))
            channel.basic_publish("rml.call", "to.js.worker.task.hold-task", b"", properties)
            assert text in worker.line_with("rejected a message")
    assert boss.call(WORKER, "runs") == runs


def test_a_task_without_its_chunks_does_not_block_the_later_ones(boss):
    headers = {"kind": "task", "id": "2", "from": "eve/role", "to": "js/worker", "channel": "echo-task"}
    with channel_to(boss.place.url("eve")) as channel:
        channel.confirm_delivery()
        headers |= {"transfer": "lost", "size": 1 << 20}
        properties = pika.BasicProperties(headers=headers, user_id=boss.place.user("eve"))
        channel.basic_publish("rml.call", "to.js.worker.task.echo-task", b"", properties)
    assert boss.call_task(WORKER, "echo-task").result(DEADLINE_S)["caller"] == "py/boss"


def test_an_unknown_vhost_is_named(broker_node):
    with NodeProgram.start_worker("js", broker_node.url(vhost="absent")) as worker:
        assert worker.end() == 1
    assert "the vhost absent does not exist" in worker.text


@pytest.mark.parametrize("content", ["a,b", '{"a": 1}', '[{"x": ["1"], "y": 0}]', "[null]"])
def test_the_trainer_rejects_a_file_without_samples(tmp_path, content):
    file = tmp_path / "share.json"
    file.write_text(content)
    with NodeProgram(EXAMPLE / "trainer.js", "js", str(file), broker="amqp://localhost:1") as trainer:
        assert trainer.end() == 1
    assert "share.json must be JSON of the form" in trainer.text


def test_a_second_process_with_the_same_name_is_refused(boss):
    with NodeProgram.start_worker("js", boss.place.url("js")) as second:
        assert second.end() == 1
    assert "an actor named js is already connected" in second.text
    assert boss.call(WORKER, "echo")["caller"] == "py/boss"


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("ends_offline", [False, True])
def test_after_a_reconnection_a_redelivered_task_does_not_run_again(
    broker_node, broker_url, broker_vhost, stack, ends_offline
):
    boss, worker = start_boss(stack, broker_url), start_worker(stack, broker_url)
    task = boss.call_task(WORKER, "hold-task", {}, {"array": LARGE})
    worker.line_with("holding")
    broker_node.close_connections(broker_vhost)
    worker.line_with("is offline" if ends_offline else "has reconnected")
    if not ends_offline:  # this task is behind the redelivered one
        assert boss.call_task(WORKER, "runs-task").result(DEADLINE_S) == 1
    worker.write("\n")
    np.testing.assert_array_equal(task.result(DEADLINE_S)["array"], LARGE)
    assert boss.call_task(WORKER, "runs-task").result(DEADLINE_S) == 1
    wait_until(lambda: held_tasks(broker_node, broker_vhost, "js/worker") == 0)


def test_a_kill_fails_a_service_and_leaves_a_large_task_to_the_next_process(broker_url, stack):
    boss, worker = start_boss(stack, broker_url), start_worker(stack, broker_url)
    task, service = (
        boss.call_task(WORKER, "hold-task", {}, {"array": LARGE}),
        in_thread(boss.call, WORKER, "hold"),
    )
    worker.line_with("holding 2")
    worker.kill()
    with pytest.raises(HandlerError, match="actor js left before"):
        service.result(DEADLINE_S)
    successor = stack.enter_context(NodeProgram.start_worker("js", broker_url))
    successor.line_with("holding 1")
    successor.write("\n")
    np.testing.assert_array_equal(task.result(DEADLINE_S)["array"], LARGE)


def test_a_stop_finishes_the_running_task_and_leaves_later_ones(broker_node, broker_url, broker_vhost, stack):
    boss, worker = start_boss(stack, broker_url), start_worker(stack, broker_url)
    running = boss.call_task(WORKER, "hold-task", {}, {"number": 1})
    worker.line_with("holding")
    worker.terminate()
    worker.line_with("stopping")
    later = boss.call_task(WORKER, "runs-task")
    worker.write("\n")
    assert running.result(DEADLINE_S) == {"number": 1}
    assert worker.end() == 0
    left = [*broker_node.list_queues(broker_vhost), *broker_node.list_exchanges(broker_vhost)]
    assert {each["name"] for each in left if ".js." in each["name"]} == {"q.js.@inbox", "q.js.worker.tasks"}
    stack.enter_context(NodeProgram.start_worker("js", broker_url))
    assert later.result(DEADLINE_S) == 0


def test_status_and_doctor_raise_no_alarm(managed_node, stack, capsys):
    url = managed_node.url(vhost=stack.enter_context(vhost_on(managed_node)))
    login = f"{managed_node.admin}:{managed_node.admin}"
    options = ["--broker", url, "--management", f"http://{login}@127.0.0.1:{managed_node.management_port}"]
    start_worker(stack, url)
    assert main(["call", "--broker", url, "js/worker", "runs"]) == 0
    assert main(["status", "--strict", *options]) == 0
    assert re.search(r"^js/worker +READY .* 0 +1 +0 ", capsys.readouterr().out, re.MULTILINE)  # 1 was handled
    main(["doctor", *options])
    assert "besides 1 of other implementations" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("url", "text"),
    [
        ("amqp://user:secret@localhost/app?proxy=x", "has the option proxy"),
        ("amqp://user:secret@localhost:1,localhost:2/app", "with one host"),
        ("amqp://user:secret@localhost/app?cafile=ca.pem", "needs amqps://"),
        ("amqp://user:secret@localhost/app?identity=required", "needs the user app.js"),
    ],
)
def test_a_url_that_the_actor_cannot_honour_is_rejected(url, text):
    with NodeProgram.start_worker("js", url) as worker:
        assert worker.end() == 1
    assert text in worker.text
    assert "secret" not in worker.text


# federated averaging

ROUNDS, EPOCHS, LR, BATCH_SIZE = 10, 2, 0.3, 16
FAULTY_ROUND = 4


def plain_federated_averaging(start):
    """Return the weights and biases of a NumPy loop, in double precision."""
    shares = [DigitsDataset(client=number, clients=3, alpha=1.0) for number in range(3)]
    model = [start["weight_0"].astype(float), start["bias_0"].astype(float)]
    for _ in range(ROUNDS):
        trained = []
        for share in shares:
            weights, biases = model
            for first in EPOCHS * list(range(0, len(share.y), BATCH_SIZE)):
                x, y = share.x[first : first + BATCH_SIZE], share.y[first : first + BATCH_SIZE]
                powers = np.exp(x @ weights + biases)
                errors = powers / powers.sum(axis=1, keepdims=True) - np.eye(10)[y]
                weights, biases = weights - LR * x.T @ errors / len(y), biases - LR * errors.mean(axis=0)
            trained.append((weights, biases))
        sizes = [len(share.y) for share in shares]
        model = [np.average(arrays, axis=0, weights=sizes) for arrays in zip(*trained, strict=True)]
    return model


@pytest.fixture(scope="module")
def shares(tmp_path_factory):
    """A folder with the samples of the two trainers in JavaScript."""
    folder = tmp_path_factory.mktemp("shares")
    for number in (1, 2):
        code, output = run_program(EXAMPLE, "export_share", str(number))
        assert code == 0, output
        (folder / f"{number}.json").write_text(output, encoding="utf-8")
    return folder


class Federation:
    """The example's server and its three clients, from the example's own files."""

    def __init__(self, stack, url, shares):
        self._stack, self._url, self._shares = stack, url, shares
        self.node1, self.node2 = self.start_trainer(1), self.start_trainer(2)
        self._start_actor("client.yaml")
        self.server = self._start_actor("server.yaml")
        self._model = self.server.roles["coordinator"].model()
        self._expected = plain_federated_averaging(self._model.get_params())

    def _start_actor(self, file):
        builder = rml.ActorBuilder()
        builder.load_config({**load_yaml(EXAMPLE / file), "broker": self._url, "log_file_path": ""})
        actor = self._stack.enter_context(builder.build())
        actor.start()
        return actor

    def start_trainer(self, number):
        samples = str(self._shares / f"{number}.json")
        trainer = NodeProgram(EXAMPLE / "trainer.js", f"node{number}", samples, broker=self._url)
        self._stack.enter_context(trainer).line_with("is ready")
        return trainer

    def begin(self):
        self._run = self.server.roles["configurator"].call_task(at("server/coordinator"), "run")

    def begin_and_freeze_node1(self, node):
        """Return in `FAULTY_ROUND`, when the broker has delivered its task to the frozen process of node1."""
        gate, schedules = Gate(), self.server.roles["configurator"].schedules
        self._stack.callback(gate.open)
        lr = schedules["lr"]

        def lr_behind_gate(number):
            if number == FAULTY_ROUND:
                gate.pass_through()
            return lr(number)

        schedules["lr"] = lr_behind_gate
        self.begin()
        gate.entered()
        vhost = urlsplit(self._url).path[1:]
        wait_until(lambda: held_tasks(node, vhost, "node1/trainer") == 0)
        os.kill(self.node1.pid, signal.SIGSTOP)
        gate.open()
        wait_until(lambda: held_tasks(node, vhost, "node1/trainer") == 1)

    def finish(self):
        """Compare the model with that of the plain loop. Return how often node1 and node2 have trained."""
        assert self._run.result(DEADLINE_S)["accuracy"] > 0.85
        params = self._model.get_params()
        for name, expected in zip(("weight_0", "bias_0"), self._expected, strict=True):
            np.testing.assert_allclose(params[name], expected, rtol=0, atol=1e-5)
        reports = self.server.reports_of(["node1", "node2"], DEADLINE_S)
        return [reports[name]["roles"]["trainer"]["events"]["trained"] for name in ("node1", "node2")]


@pytest.mark.check
def test_federated_averaging_gives_the_weights_of_a_plain_loop(broker_url, stack, shares):
    federation = Federation(stack, broker_url, shares)
    federation.begin()
    assert federation.finish() == [ROUNDS, ROUNDS]

    caller, model = federation.server.roles["configurator"], {"weight_0": LARGE, "bias_0": LARGE[0]}
    for args, text in [({"updates": [{"type": "top-k"}]}, "without updates"), ({}, "fits its samples")]:
        with pytest.raises(CallerError, match=text):
            caller.call_task(at("node1/trainer"), "train2", args, {"update": model}).result(DEADLINE_S)
    federation.node1.terminate()
    assert federation.node1.end() == 0


@pytest.mark.long
def test_the_weights_stay_the_same_if_a_trainer_is_killed_and_restarted(
    broker_node, broker_url, stack, shares
):
    federation = Federation(stack, broker_url, shares)
    federation.begin_and_freeze_node1(broker_node)
    federation.node1.kill()
    wait_until(lambda: mailbox_of(federation.server).is_down("node1"))
    federation.start_trainer(1)
    assert federation.finish() == [ROUNDS - FAULTY_ROUND, ROUNDS]


@pytest.mark.long
def test_the_weights_stay_the_same_if_the_broker_restarts(breakable_node, breakable_url, stack, shares):
    federation = Federation(stack, breakable_url, shares)
    federation.begin_and_freeze_node1(breakable_node)
    breakable_node.terminate()
    os.kill(federation.node1.pid, signal.SIGCONT)
    federation.node1.line_with("is offline")
    breakable_node.start()
    assert federation.finish() == [ROUNDS, ROUNDS]
