"""An actor of the last release answers inquiries, and none of its running requests counts as lost."""

from __future__ import annotations

import queue

from roleml.messaging.rabbitmq import inquiries
from tests.actors import DEADLINE_S, Actors, Probe, at, in_thread
from tests.broker.provisioned import provisioned
from tests.programs import Program
from tests.released.releases import LAST_RELEASE

MODULE = """
import sys, threading
import roleml.essentials as rml

class Worker(rml.Role):
    may_end = threading.Event()

    @rml.Task(expand=True)
    def work(self, _):
        return self.may_end.wait()

    @rml.Service(expand=True)
    def serve(self, _):
        return self.may_end.wait()

    @rml.Service(expand=True)
    def finish(self, _):
        self.may_end.set()

builder = rml.ActorBuilder()
builder.load_config({"name": "old", "broker": sys.argv[1], "roles": {"worker": Worker}, "log_file_path": ""})
with builder.build() as actor:
    actor.start()
    print("started from", rml.__file__, flush=True)
    sys.stdin.read()
"""


def test_its_long_calls_return(tmp_path, broker_node, broker_vhost, package_of, monkeypatch):
    for name in ("REVIEW_S", "FIRST_PAUSE_S", "LONGEST_PAUSE_S"):
        monkeypatch.setattr(inquiries, name, 0.05)
    answers = queue.SimpleQueue()
    monkeypatch.setattr(inquiries.Inquiries, "record_answer", answers.put)
    (tmp_path / "mine.py").write_text(MODULE)
    actors, caller, worker = Actors(), Probe(), at("old/worker")
    with (
        provisioned(broker_node, broker_vhost, ["old", "new"]) as place,
        Program(tmp_path, "mine", place.url("old"), PYTHONPATH=package_of(LAST_RELEASE)) as old,
        actors.start("new", {"caller": caller}, broker=place.url("new")),
    ):
        old.line_with(f"started from {package_of(LAST_RELEASE)}")
        calls = [caller.call_task(worker, "work"), in_thread(caller.call, worker, "serve")]
        assert {answers.get(timeout=DEADLINE_S) for _ in range(10)} == {"old"}
        caller.call(worker, "finish")
        assert [call.result(DEADLINE_S) for call in calls] == [True, True]
        old.close_input()
        assert old.end() == 0
    assert "ERROR" not in old.text
