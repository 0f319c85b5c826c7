"""Roles that leave work at the end of a run. They mark its progress with files in the folder `out`."""

from __future__ import annotations

import threading
import time
from pathlib import Path

import roleml.essentials as rml

PATIENT = ["zqnorth003", 987654.321, "zqnote3 of the zqward"]


class BadScan(Exception):  # the censor treats the name of an error specially
    pass


def planted_error(kind, folder):
    return {
        "text": KeyError(PATIENT[0]),
        "BadScan": BadScan(PATIENT[1]),
        "lines": ValueError(f"\n{PATIENT[2]}\n{PATIENT[1]}"),
        "system": OSError(5, str(PATIENT[1]), f"{folder}/{PATIENT[0]}/scan"),
    }[kind]


class Marking(rml.Role):
    needs_no_checkpoint = True

    def __init_subclass__(cls):
        super().__init_subclass__()
        cls.honours = ("min_count", "columns", "requires", "epsilon")

    def __init__(self, out, error=""):
        super().__init__()
        self.out = Path(out)
        self.error = error

    def mark(self, name):
        with (self.out / f"{name}.mark").open("a") as file:
            file.write("x")

    def hold(self):
        while (self.out / "hold").exists():
            time.sleep(0.05)


class Source(Marking):
    """Its service `work` is the command of a run. Without commands, `Running` calls it."""

    made = rml.Event()

    @rml.Service(expand=True)
    def work(self, _):
        self.act()

    def act(self):
        self.made.emit({"x": 0})


class Sender(Source):
    def act(self):
        for x in range(4):
            self.call_task_group(self.ctx.members("peer"), "keep", {"x": x}, wait=False)


class Holder(Source):
    def act(self):
        self.hold()


class EmittingHolder(Source):
    def act(self):
        self.made.emit({"x": 0})
        self.hold()


class Sleeper(Source):
    def act(self):
        time.sleep(2)  # the work of the run's beginning ends meanwhile


class Emitter(Source):
    def act(self):
        for x in range(20):
            self.made.emit({"x": x})


class RunningSource(Source, rml.Runnable):
    def run(self):
        self.act()


class RunningSender(Sender, RunningSource):
    pass


class RunningEmittingHolder(EmittingHolder, RunningSource):
    pass


class RunningEmitter(Emitter, RunningSource):
    pass


class Keeper(Source):
    @rml.Task(expand=True, concurrency=1)
    def keep(self, _, x):
        self.mark("began")
        self.hold()
        time.sleep(0.3)
        self.mark(f"kept{x}")


class Listener(Source):
    @rml.EventHandler("peer", "made", expand=True)
    def on_made(self, _, x):
        self.mark(f"got{x}")


class Scorer(Marking):
    metrics = rml.Metrics()

    @rml.EventHandler("peer", "made", expand=True)
    def on_made(self, _, x):
        time.sleep(1.5)
        self.metrics.log(1, accuracy=0.9)


class Divider(Marking):
    @rml.EventHandler("peer", "made", expand=True)
    def on_made(self, _, x):
        time.sleep(0.3)
        return 1 / x


class Echo(Marking):
    rebound = rml.Event()

    @rml.EventHandler("peer", "made", expand=True)
    def on_made(self, _, x):
        self.subscribe(self.id, "rebound", self.on_rebound)
        self.rebound.emit()

    def on_rebound(self, *_):
        time.sleep(0.02)
        self.rebound.emit()


def save_slowly(model, file):
    time.sleep(2.5)  # a site's process has less time to stop
    file.write(repr(model).encode())


def save_on_full_disk(model, file):
    raise OSError(28, "No space left on device")


def save_with_planted_error(model, file):
    raise model["error"]


class Owner(Keeper):
    model = rml.Element(dict)

    @rml.EventHandler("peer", "made", expand=True)
    def on_made(self, _, x):
        self.model()["weight"] = 1
        self.mark("changed")


class Quitter(Sender, rml.Runnable):
    model = rml.Element(dict)

    def run(self):
        self.model()["weight"] = 1
        self.act()
        self.base.stop()
        time.sleep(0.5)
        if self.error:
            raise ZeroDivisionError


class Waiter(Source, rml.Runnable):
    def run(self):
        self.mark("ran")
        self.hold()


class Asker(Source):
    def act(self):
        self.call_task("peer", "read").result()


class Remover(Source):
    def act(self):
        (peer,) = self.ctx.members("peer")
        while not self.base.reports_of([peer.actor_name])[peer.actor_name]["last_failure"]:
            time.sleep(0.05)
        self.call("peer", "leave")


class Reader(Marking):
    """Fails with the values of a patient, wherever a site can fail."""

    model = rml.Element(dict)

    @rml.Task(expand=True)
    def read(self, _):
        self.fail()

    @rml.EventHandler("peer", "made", expand=True)
    def on_made(self, _, x):
        self.model()["error"] = planted_error(self.error, self.out)
        self.fail()

    def fail(self):
        raise planted_error(self.error, self.out)


class RunningReader(Reader, rml.Runnable):
    @rml.Service(expand=True)
    def leave(self, _):
        threading.Thread(target=self.base.stop).start()

    def run(self):
        self.fail()
