"""Applications whose beginning or ending can go wrong. Each is a source and a sink on different actors.

`ways.py` copies this file into a test's folder, and adds the lines that choose a situation. The roles leave
their evidence as files in `FOLDER`.
"""

from __future__ import annotations

import os
import threading
import time
from pathlib import Path

import roleml.essentials as rml
from roleml.library.conductor import Conductor

FOLDER = Path()
COUNT = 6


def mark(name):
    (FOLDER / f"mark-{name}").touch()


def await_mark(name):
    while not (FOLDER / f"mark-{name}").exists():
        time.sleep(0.05)


class Runner(rml.Runnable):
    """A source that does its work in `run()`."""

    needs_no_checkpoint = True

    def run(self):
        self.work()


class OwnConductor(Conductor):
    """It deploys the source a moment before the sink."""

    def deploy(self, spec):
        first = {**spec, "roles": {"server": spec["roles"]["server"]}}
        super().deploy(first | {"relationships": {}, "relationship_rules": {}})
        time.sleep(0.3)
        return super().deploy(spec)


class Source(rml.Role):
    made = rml.Event()
    pool = rml.WorkerPool("sink")

    def work(self):
        pass


class Sink(rml.Role):
    metrics = rml.Metrics()

    @rml.Task(expand=True, concurrency=1)
    def keep(self, caller, x):
        time.sleep(0.3)
        mark(f"done{x}")

    @rml.Task(expand=True)
    def divide(self, caller):
        time.sleep(0.3)
        raise ZeroDivisionError

    @rml.Task(expand=True)
    def linger(self, caller):
        while True:
            rml.check_cancelled()
            time.sleep(0.05)


class SendsTasks(Source):
    def work(self):
        for x in range(COUNT):
            self.call_task("sink", "keep", {"x": x})


class AwaitsTasks(Source):
    def work(self):
        for task in [self.call_task("sink", "keep", {"x": x}) for x in range(COUNT)]:
            task.result()


class LeavesAtSecondTry(Source):
    def work(self):
        self.call_task("sink", "keep", {"x": 0})
        await_mark("retried")


class SubmitsJobs(Source):
    def work(self):
        for x in range(COUNT):
            self.pool.submit("keep", {"x": x})


class ChainsCallbacks(Source):
    def work(self, x=0):
        def go_on(_):
            time.sleep(0.1)
            self.work(x + 1)

        if x < COUNT:
            self.call_task("sink", "keep", {"x": x}).add_done_callback(go_on)


class StopsItsActor(SendsTasks):
    def work(self):
        super().work()
        self.base.stop()
        time.sleep(COUNT * 0.3 + 0.5)  # longer than the tasks take
        mark("returned")


class FailsLateInStop(Source, rml.Runnable):
    """Its `stop()` goes on after its `run()` has returned."""

    needs_no_checkpoint = True
    has_stopped = threading.Event()

    def run(self):
        self.has_stopped.wait()

    def stop(self):
        self.has_stopped.set()
        time.sleep(1)
        mark("stopped")
        raise ZeroDivisionError


class DropsJobs(SubmitsJobs):
    def work(self):
        super().work()
        self.base.stop()


class Waits(Source):
    def work(self):
        time.sleep(2)


class IgnoresFailure(Source):
    def work(self):
        self.call_task("sink", "divide")


class ReadsFailure(Source):
    def work(self):
        try:
            self.call_task("sink", "divide").result()
        except rml.HandlerError:
            mark("read")


class CancelsTask(Source):
    def work(self):
        self.call_task("sink", "linger").cancel()


class Fails(Source):
    def work(self):
        self.call_task("sink", "linger")
        raise ZeroDivisionError


class Emits(Source):
    def work(self):
        for x in range(COUNT):
            self.made.emit({"x": x})


class Listens(Sink):
    @rml.EventHandler("source", "made", expand=True, one_at_a_time=True)
    def on_made(self, source, x):
        time.sleep(0.3)
        self.metrics.log(x, accuracy=0.9)
        mark(f"done{x}")


class FailsOnEvents(Sink):
    @rml.EventHandler("source", "made", expand=True)
    def on_made(self, source, x):
        time.sleep(0.3)
        raise ZeroDivisionError


class DiesOnEvents(Sink):
    @rml.EventHandler("source", "made", expand=True)
    def on_made(self, source, x):
        time.sleep(2)
        os._exit(1)


class RunsOnce(Sink, rml.Runnable):
    """Its `run()` returns at once, but after a restart it waits for what never comes."""

    needs_no_checkpoint = True

    def run(self):
        if (FOLDER / "mark-ran").exists():
            mark("repeated")
            threading.Event().wait()
        mark("ran")


class Rebounds(Sink):
    rebound = rml.Event()

    @rml.EventHandler("source", "made", expand=True)
    def on_made(self, source, x):
        if x == 0:
            self.subscribe(self.id, "rebound", self.on_rebound)
            self.rebound.emit()

    def on_rebound(self, source, args, payloads):
        time.sleep(0.02)
        self.rebound.emit()


class Learns(Sink):
    model = rml.Element(list)

    @rml.Task(expand=True, concurrency=1)
    def keep(self, caller, x):
        time.sleep(0.1)
        while not self.model.implemented:  # `hosted` gets it only after the start
            time.sleep(0.1)
        self.model().append(x)


class LearnsBriefly(Learns, rml.Runnable):
    """Its `run()` returns as soon as it has learned something."""

    needs_no_checkpoint = True

    def run(self):
        while not self.model():
            time.sleep(0.01)


class Crashes(Sink):
    @rml.Task(expand=True)
    def keep(self, caller, x):
        if (FOLDER / "mark-tried").exists():
            mark("retried")
            time.sleep(2)
        mark("tried")
        os._exit(1)


def save(model, file):
    file.write(bytes(model))


def save_slowly(model, file):
    time.sleep(14)  # longer than any process has for its stop
    save(model, file)


def save_on_full_disk(model, file):
    raise OSError(28, "No space left on device")
