"""Actors share the threads of a process, but not the modes that torch keeps for each thread."""

from __future__ import annotations

import queue
import sys
import threading

import pytest
import torch

import roleml.essentials as rml
from roleml.shared.executors import ElasticPool, restore_modes
from tests.actors import DEADLINE_S, Actors, Emitter, Probe, at, in_thread
from tests.odd_torches import STAND_INS

CHANGES = {
    "gradients": lambda: torch.set_grad_enabled(False),
    "autocast": lambda: torch.set_autocast_enabled("cpu", True),
    "an open block of autocast": lambda: torch.autocast("cpu", torch.float16).__enter__(),
    "device": lambda: torch.set_default_device("meta"),
}
USUAL = [True, "torch.float32", "cpu"]
each_change = pytest.mark.parametrize("change", CHANGES)


def observe():
    """Return the properties of a layer's output that depend on the modes."""
    output = torch.nn.Linear(2, 1)(torch.ones(2))
    return [output.requires_grad, str(output.dtype), output.device.type]


def in_new_thread(change):
    def change_and_observe():
        CHANGES[change]()
        try:
            return observe()
        finally:
            restore_modes()

    observed = in_thread(change_and_observe).result(DEADLINE_S)
    assert observed != USUAL
    return observed


class Worker(Probe):
    def __init__(self):
        super().__init__()
        self.has_begun, self.may_end = threading.Event(), threading.Event()

    @rml.Task(expand=True)
    def change(self, caller, change):
        CHANGES[change]()

    @rml.EventHandler("source", "news", expand=True, one_at_a_time=True)
    def on_news(self, source, change=None):
        if change:
            CHANGES[change]()
        self.note(source, {"observed": observe()}, {})

    @rml.Task(expand=True)
    def greet(self, caller): ...

    @rml.Service(expand=True)
    def look(self, caller):
        return observe()

    @rml.Task(expand=True)
    def hold(self, caller):
        self.has_begun.set()
        with rml.waiting():
            assert self.may_end.wait(DEADLINE_S)
        return observe()


@pytest.fixture
def probe(actors: Actors):
    """A role of an actor of its own, beside the actors "player" and "learner"."""
    for name in ("player", "learner"):
        actors.start(name, {"worker": Worker(), "source": Emitter()})
    return actors.start("boss", {"probe": Probe()}).roles["probe"]


@each_change
def test_a_mode_stays_with_the_actor_that_has_set_it(probe, change):
    expected = in_new_thread(change)
    for _ in range(10):
        probe.call_task(at("player/worker"), "change", {"change": change}).result(DEADLINE_S)
        assert probe.call(at("learner/worker"), "look") == USUAL
        assert probe.call(at("player/worker"), "look") == expected


@each_change
def test_an_event_handler_sets_the_mode_of_its_actor(actors: Actors, probe, change):
    source, worker = Emitter(), Worker()
    actors.start("listener", {"source": source, "worker": worker})
    source.news.emit({"change": change})
    source.news.emit()
    assert [worker.next_args()["observed"] for _ in range(2)] == [in_new_thread(change)] * 2
    assert probe.call(at("learner/worker"), "look") == USUAL


def test_a_running_handler_neither_gets_nor_undoes_the_change_of_another(actors: Actors, probe):
    worker = Worker()
    actors.start("busy", {"worker": worker})
    holding = probe.call_task(at("busy/worker"), "hold")
    assert worker.has_begun.wait(DEADLINE_S)
    probe.call_task(at("busy/worker"), "change", {"change": "gradients"}).result(DEADLINE_S)
    worker.may_end.set()
    assert holding.result(DEADLINE_S) == USUAL
    assert probe.call(at("busy/worker"), "look") == in_new_thread("gradients")


def test_only_a_service_of_the_callers_own_actor_has_the_callers_mode(actors: Actors, probe):
    local = actors.start("lab", {"worker": Worker(), "probe": Probe()}).roles["probe"]
    with torch.no_grad():
        assert local.call("worker", "look") == in_new_thread("gradients")
        assert local.call(at("learner/worker"), "look") == USUAL
    assert probe.call(at("lab/worker"), "look") == USUAL


@each_change
def test_a_job_such_as_a_callback_leaves_no_mode_in_its_thread(change):
    pool, seen = ElasticPool(limit=1, idle_s=0.01), queue.SimpleQueue()
    is_queued = threading.Event()

    def first():
        assert is_queued.wait(DEADLINE_S)
        CHANGES[change]()
        seen.put(threading.get_ident())

    def second():
        depth = torch.autocast_increment_nesting() - 1
        torch.autocast_decrement_nesting()
        seen.put((threading.get_ident(), observe(), depth))

    pool.compute(first)
    pool.compute(second)
    is_queued.set()
    thread = seen.get(timeout=DEADLINE_S)
    assert seen.get(timeout=DEADLINE_S) == (thread, USUAL, 0)


@pytest.mark.parametrize("stand_in", STAND_INS)
def test_a_stand_in_for_torch_breaks_neither_a_handler_nor_a_thread(probe, monkeypatch, stand_in):
    probe.call_task(at("player/worker"), "change", {"change": "gradients"}).result(DEADLINE_S)
    pool, threads = ElasticPool(limit=1, idle_s=0.01), queue.SimpleQueue()
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "torch", STAND_INS[stand_in]())
        for name in ("player", "learner"):
            assert probe.call_task(at(f"{name}/worker"), "greet").result(DEADLINE_S) is None
        for _ in range(2):
            pool.compute(lambda: threads.put("has run"))
        assert [threads.get(timeout=DEADLINE_S) for _ in range(2)] == ["has run"] * 2
    assert probe.call(at("learner/worker"), "look") == USUAL
