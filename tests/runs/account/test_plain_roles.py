"""The account of plain roles, which know nothing of the library's rounds."""

from __future__ import annotations

import gc
import json
import queue
import random
import threading
from dataclasses import dataclass, replace

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.core.actor.meter import Meter, account_of
from roleml.library.recorder.accounts import PERIODS, TOTALS, AccountFiles, is_valid_export
from roleml.library.recorder.recording import Recording
from roleml.messaging.embedded import EmbeddedTransport
from roleml.runs.account.stored import StoredAccount
from roleml.runs.reading.reader import Run
from roleml.runs.report.page import html, write
from roleml.shared.accounting import call_log
from roleml.shared.accounting.notes import PHASES, Note, Step, note_from_text, note_to_text
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.accounting.scopes import Call
from tests.actors import DEADLINE_S, Actors, at, in_thread, wait_until


class Relay(rml.Role):
    """Passes data along a route of actors, and returns a tenth of it."""

    news = rml.Event()

    def __init__(self):
        super().__init__()
        self.arrived = queue.SimpleQueue()
        self.may_answer = threading.Event()

    def send(self, nbytes, *route):
        data = np.zeros(nbytes, np.uint8)
        return self.call_task(at(f"{route[0]}/relay"), "relay", {"route": route[1:]}, {"data": data}).result()

    @rml.Task(expand=True)
    def relay(self, _, route, data):
        if route:
            self.send(len(data), *route)
        return data[::10]

    @rml.Task(expand=True)
    def stall(self, _):
        self.arrived.put(self.send(100, "c"))
        self.may_answer.wait(DEADLINE_S)

    @rml.Service(expand=True)
    def announce(self, _):
        self.news.emit(payloads={"data": bytes(1000)})

    def on_news(self, *_):
        self.arrived.put(self.send(100, "b"))


@pytest.fixture
def actors():
    made = Actors()
    yield made
    made.stop()


def relays(actors, **options):
    roles = [Relay(), Relay(), Relay()]
    for name, role in zip("abc", roles, strict=True):
        actors.start(name, {"relay": role}, **options)
    return roles


@pytest.mark.parametrize(
    ("route", "hops"), [("b", 1), ("a", 0), ("bc", 2), ("bbc", 2), ("ab", 1), ("ba", 2), ("bcac", 4)]
)
def test_each_hop_between_two_actors_counts_once_unless_it_measures(actors, route, hops):
    a, _, _ = relays(actors)
    with Meter(a).running() as meter:
        with rml.measuring():
            a.send(5000, *route)
        a.send(100, *route)
        assert meter.end_round(1).nbytes == 110 * hops
        with rml.measuring(messages_only=True):
            a.send(100, *route)
        assert meter.end_round(2).nbytes == 110 * (hops - (route[0] != "a"))


def test_calls_of_own_threads_and_of_clients_that_pull_count(actors):
    a, b, c = relays(actors)
    with Meter(a).running() as meter:
        in_thread(a.send, 100, "b").result(DEADLINE_S)
        in_thread(c.send, 1000, "a").result(DEADLINE_S)
        in_thread(b.send, 10_000, "c").result(DEADLINE_S)
        a.send(0, "b")
        assert meter.end_round(1).nbytes == 110 + 1100 + 11_000


def test_a_request_that_reaches_nobody_does_not_count_but_the_calls_of_a_cancelled_task_do(actors):
    a, b, _ = relays(actors)
    with Meter(a).running() as meter:
        with pytest.raises(rml.RoleInteractionError):
            a.send(1000, "nobody")
        task = a.call_task(at("b/relay"), "stall")
        b.arrived.get(timeout=DEADLINE_S)
        task.cancel()
        b.may_answer.set()
        wait_until(lambda: a.send(0, "b") is not None and meter.nbytes)
        assert (meter.end_round(1).nbytes, meter.open) == (110, {})


@pytest.mark.parametrize("source", ["a", "b"])
def test_an_event_counts_for_its_receiver_and_passes_the_mark_of_a_measurement_on(actors, source):
    a, _, c = relays(actors)
    c.subscribe(at(f"{source}/relay"), "news", c.on_news)
    with Meter(a).running() as meter:
        with rml.measuring():
            a.call(at(f"{source}/relay"), "announce")
        a.call(at(f"{source}/relay"), "announce")
        for _ in range(2):
            c.arrived.get(timeout=DEADLINE_S)
        a.send(0, "c")
        assert meter.end_round(1).nbytes == 1000 + 110


def recorded(broker, folder, work):
    with Recording(broker, folder) as recording:
        recording.follow("abc", DEADLINE_S)
        work()
        recording.finish(DEADLINE_S)
    return StoredAccount.read(folder)


def test_over_rabbitmq_the_bytes_agree_with_the_counters_of_the_broker(
    broker_node, broker_url, broker_vhost, actors, tmp_path
):
    a, _, _ = relays(actors, broker=broker_url)

    def delivered():
        return sum(row["send_oct"] for row in broker_node.list_connections(broker_vhost))

    def work():
        with Meter(a).running() as meter:
            meter.begin_round()
            a.send(10_000_000, "b", "c")
            with rml.measuring():
                a.send(2_000_000, "b", "c")
            meter.end_round(1)

    before = delivered()
    account = recorded(broker_url, tmp_path, work)
    (only,) = account.rounds
    assert (only.sent, sum(account.links.values()), account.measured_bytes) == (22e6, 22e6, 4.4e6)
    assert 1 < (delivered() - before) / (only.sent + account.measured_bytes) < 1.01
    assert {("b", "in transit"), ("c", "in transit"), ("c", "computing")} <= {step[:2] for step in only.steps}


def test_roles_without_rounds_get_a_timeline_and_a_second_recording_repeats_nothing(actors, tmp_path):
    a, _, _ = relays(actors)
    for _ in range(2):
        account = recorded(actors.broker, tmp_path, lambda: a.send(100, "b"))
    assert account.links == {("a", "b"): 200, ("b", "a"): 20}
    assert [(each.source, each.target) for each in account.samples] == [("a/relay", "b/relay")] * 2
    assert 'class="phase phase-' in write(tmp_path).read_text()


def test_a_device_that_hides_its_times_tells_only_bytes(actors, tmp_path, monkeypatch):
    a = Relay()
    actors.start("a", {"relay": a})
    monkeypatch.setattr(EmbeddedTransport, "reveals_times", False)
    for name in "bc":
        actors.start(name, {"relay": Relay()})
    account = recorded(actors.broker, tmp_path, lambda: a.send(100, "b", "c"))
    assert [step[:2] for each in account.samples for step in each.steps] == [("b", "answering")]
    assert (account.links["b", "c"], list(account.callees)) == (100, ["b"])


def answer_all(account, clients, note=None):
    for call in account.begin_calls(("a", "relay"), clients, "train", 10):
        account.end_call(call, note or Note(handled_s=1e-6), 10)


def test_memory_does_not_grow_with_the_number_of_messages(actors, monkeypatch):
    monkeypatch.setattr(call_log, "MOST_SAMPLES", 100)
    a, _, _ = relays(actors)
    account = account_of(a)
    account.start_log(1)
    with Meter(a).running() as meter:
        for number in range(5000):
            answer_all(account, [(f"client{number % 50}", "trainer")])
        assert sum(type(each) is Call and each.scope is meter for each in gc.get_objects()) <= 64
        assert len(meter.last.before) <= 64
    export = account.export({})
    assert (len(export["entries"]), len(export["partners"])) == (100 + 1, 50)
    assert sum(row["calls"] for row in export["partners"].values()) == 5000


def test_the_report_of_thousands_of_clients_has_their_distribution_and_stays_small(actors, tmp_path):
    a, _, _ = relays(actors)
    account = account_of(a)
    account.start_log(1)
    with Meter(a).running() as meter:
        for number in (1, 2):
            meter.begin_round()
            answer_all(account, [(f"client{i}", "trainer") for i in range(3000)])
            meter.end_round(number)
    AccountFiles(tmp_path).add([account.export({})])
    stored = StoredAccount.read(tmp_path)
    assert len(stored.samples) <= 2 * (call_log.SAMPLED_CALLEES + 1)
    assert "client2999/trainer" in {each.target for each in stored.samples}  # it has answered last
    # the worst case for a timeline: another phase in each cell
    draws = random.Random(0)
    busy = []
    for each in stored.samples:
        steps = [
            Step(each.target.split("/")[0], draws.choice(PHASES), each.seconds / 999) for _ in range(999)
        ]
        busy.append(each._replace(steps=steps))
    page = html(Run(tmp_path, (), {}, 0, 1, None, account=replace(stored, samples=busy)))
    assert "3,000 actors by their own time" in page
    assert len(page) < 300_000


@dataclass
class Wrapped:
    values: object


def test_payloads_are_arrays_bytes_and_lists_of_floats():
    value = {
        "a": (np.zeros(3), b"12345"),
        "b": Wrapped([[0.5, 1.5]]),
        "lr": 0.1,
        "name": "x",
        "shape": [2, 3],
    }
    assert payload_bytes(value) == 24 + 5 + 16
    value["a"] = value["b"] = value
    assert payload_bytes(value) == 0


STEPS = (Step("b", "uploading", 1.5, "x/y"),)


@pytest.mark.parametrize(
    "note",
    [
        Note(),
        Note(2, "a", True, 7, transfer=STEPS),
        Note(1, "a", False, 7, 5, 3, 0.25, 2.0, True, (), STEPS, STEPS),
    ],
)
def test_a_note_survives_a_broker(note):
    assert note_from_text(note_to_text(note)) == note


@pytest.mark.parametrize(
    "text",
    [
        7,
        "",
        "9/a/0/1",
        "0/\x1b/0/1",
        "0/a/0/1/-5/0/0/0/0",
        "0/a/0/1/0",
        '0/a/0/1/0/0/0/0/0/[[["b","offline",NaN,""]]]',
    ],
)
def test_an_invalid_note_is_ignored(text):
    assert note_from_text(text) is None


def test_invalid_accounts_and_files_are_refused(actors, tmp_path, capsys):
    a, _, _ = relays(actors)
    recorded(actors.broker, tmp_path, lambda: a.send(100, "b"))
    export = account_of(a).export({})
    assert is_valid_export("a", export)
    for wrong in ({"actor": "b"}, {"count": "1"}, {"entries": [{}]}, {"partners": {"b/r": {"sent": -1}}}):
        assert not is_valid_export("a", export | wrong)
    with (tmp_path / PERIODS).open("a") as file:
        file.write('{"kind": "ca')
    assert len(StoredAccount.read(tmp_path).samples) == 1
    (tmp_path / TOTALS).write_text(json.dumps({"format": 2}))
    with pytest.raises(ValueError, match="newer version"):
        StoredAccount.read(tmp_path)
    (tmp_path / TOTALS).unlink()
    (tmp_path / PERIODS).unlink()
    assert main(["report", str(tmp_path), "--trace"]) == 2
    assert "has no recorded calls" in capsys.readouterr().err


class Echo(rml.Role):
    @rml.Service(expand=True)
    def echo(self, _, value):
        return value

    @rml.Service(expand=True)
    def fail(self, _):
        raise ValueError("cell" * 1000)


@pytest.mark.parametrize(
    ("value", "nbytes"),
    [
        ([0] * 100, 800),
        ([0, 0.5], 16),
        ((0.0,) * 100, 800),
        ([(index, 0.5) for index in range(100)], 1600),
        (dict.fromkeys(range(100), 0.5), 1600),
        ("x" * 5000, 5000),
        ({"shape": (3, 28, 28), "betas": (0.9, 0.99)}, 0),
    ],
    ids=["indices", "mixed", "tuple", "pairs", "sparse", "text", "options"],
)
def test_data_in_plain_python_count_equally_in_both_directions_and_errors_do_not(actors, value, nbytes):
    caller = Echo()
    actors.start("a", {"echo": caller})
    actors.start("b", {"echo": Echo()})
    with Meter(caller).running() as meter:
        caller.call(at("b/echo"), "echo", payloads={"value": value})
        with pytest.raises(rml.RoleInteractionError):
            caller.call(at("b/echo"), "fail")
        reading = meter.end_round(1)
    assert (reading.nbytes, reading.update_bytes) == (2 * nbytes, nbytes)
