"""Roles whose simulated devices crash. They write what they do to the file `diary` in the working folder."""

from __future__ import annotations

import queue
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import cache, partial
from pathlib import Path

import numpy as np

import roleml.essentials as rml

CENTER = rml.RoleInstanceID("center", "center")
#: all simulated processes share it, like a lock of a library
LOCK = threading.Lock()
QUEUE = queue.Queue()
EXECUTOR = ThreadPoolExecutor(1)


def write(*words):
    with Path("diary").open("a", encoding="utf-8") as file:
        print(*words, file=file)


def write_with_time(what):
    write(what, f"{time.monotonic():g}")


def tick(what):
    """Write a line in each of the next five seconds."""
    for _ in range(5):
        time.sleep(1)
        write_with_time(what)


@cache
def shared_worker():
    """Return the queue of a thread that all actors use. The first one starts it."""
    jobs = queue.Queue()

    def serve():
        while True:
            jobs.get()()

    threading.Thread(target=serve, daemon=True).start()
    return jobs


class Script(rml.Role, rml.Runnable):
    """A role whose `run()` is one of its methods."""

    metrics = rml.Metrics()
    news = rml.Event()

    def __init__(self, does):
        super().__init__()
        self.does = does
        self.stopped = threading.Event()

    def run(self):
        getattr(self, self.does)()

    def stop(self):
        self.stopped.set()

    def returns(self):
        pass

    def idles(self):
        time.sleep(20)

    # work that a crash has to end

    def ticks(self):
        tick("tick")

    @rml.Task(expand=True)
    def tick_in_task(self, _):
        tick("tick")

    @rml.Service(expand=True)
    def tick_in_service(self, _):
        tick("tick")

    def starts_task(self):
        self.call_task(self.id, "tick-in-task").result()

    def calls_service(self):
        with suppress(rml.HandlerError):
            self.call(self.id, "tick-in-service")

    def handles_event(self):
        self.subscribe(self.id, "news", lambda *_: tick("tick"))
        self.news.emit({})

    def adds_callback(self):
        self.call_task(CENTER, "wait", {"seconds": 0}).add_done_callback(lambda _: self.ticks())

    def starts_thread(self):
        threading.Thread(target=self.ticks).start()

    def uses_executor(self):
        with ThreadPoolExecutor() as executor:
            executor.submit(self.ticks).result()

    def queues_jobs(self):
        with ThreadPoolExecutor(1) as executor:
            for _ in range(4):
                executor.submit(self.tick_with_lock)

    def tick_with_lock(self):
        with LOCK:
            time.sleep(2)
            write_with_time("tick")

    def polls(self):
        for _ in range(5):
            with suppress(rml.HandlerError):
                self.call(CENTER, "sleep", {"seconds": 1})
            write_with_time("tick")

    def calls_each_hour(self):
        for _ in range(5):
            time.sleep(3600)
            self.call(CENTER, "sleep", {"seconds": 0})

    def catches_everything(self):
        for _ in range(5):
            with suppress(BaseException):
                time.sleep(1)
            write_with_time("tick")

    def sets_timers(self):
        for function in (self.ticks, lambda: self.ticks(), partial(self.ticks)):
            threading.Timer(4, function).start()

    def uses_shared_threads(self):
        shared_worker().put(partial(write_with_time, "worker"))
        time.sleep(1)
        EXECUTOR.submit(write_with_time, "executor")

    # cleanups that wait

    def work(self):
        time.sleep(5)
        write_with_time("done")

    def closes_slowly(self):
        with LOCK, ExitStack() as stack:
            for _ in range(3):
                stack.callback(time.sleep, 0.01)
            self.work()

    def release_after(self, cleanup):
        LOCK.acquire()
        try:
            self.work()
        finally:
            cleanup()
            LOCK.release()

    def sleeps_before_release(self):
        self.release_after(lambda: time.sleep(0.1))

    def times_out_before_release(self):
        self.release_after(lambda: threading.Event().wait(0.1))

    def sleeps_after_error_before_release(self):
        def cleanup():
            try:
                raise OSError
            except OSError:
                time.sleep(0.1)

        self.release_after(cleanup)

    def polls_in_cleanup(self):
        with LOCK:
            try:
                self.work()
            finally:
                end_s = time.monotonic() + 1
                while time.monotonic() < end_s:
                    time.sleep(0.1)

    def retries(self):
        with LOCK:
            for _ in range(5):
                with suppress(BaseException):
                    time.sleep(1)
            with suppress(BaseException):
                time.sleep(0)
                write_with_time("done")

    def retries_for_ever(self):
        with LOCK:
            while True:
                with suppress(BaseException):
                    time.sleep(1)

    def holds_lock(self):
        self.call_task(self.id, "await-lock")
        with LOCK:
            write_with_time("locked")
            try:
                time.sleep(4)
            finally:
                write_with_time("finally")
                with suppress(rml.RoleInteractionError):
                    self.call_task(CENTER, "record", {"what": "farewell"})
                with suppress(rml.RoleInteractionError, rml.NoSuchRoleError):
                    self.metrics.log(1, now=time.monotonic())

    @rml.Task(expand=True)
    def await_lock(self, _):
        try:
            time.sleep(4)
        finally:
            with LOCK:
                write_with_time("cleaned")

    # callers of a center that crashes

    def sends_tasks(self):
        first = self.call_task(CENTER, "outlive", payloads={"weights": np.zeros(3)}, key="round 1")
        cancelled = self.call_task(CENTER, "outlive", payloads={"weights": np.ones(3)})
        failure = None
        while failure is None:
            try:
                self.call(CENTER, "sleep", {"seconds": 0.01})
            except rml.HandlerError as error:
                failure = error
        write("service", "lost" if failure.lost else failure)
        cancelled.cancel()
        later = [self.call_task(CENTER, "record", {"what": what}) for what in ("second", "third")]
        write("results", *(each.result() for each in (first, *later)))

    def sends_long_task(self):
        write(self.call_task(CENTER, "wait", {"seconds": 100}).exception())

    # failures of run()

    def fails(self):
        time.sleep(1)
        raise ValueError("no such environment")

    def hangs(self):
        self.stopped.wait()


class SlowStopper(rml.Role, rml.Runnable):
    """A role whose `stop()` needs the lock that `run()` holds, and then waits for the end of `run()`."""

    def __init__(self):
        super().__init__()
        self.returned = threading.Event()

    def run(self):
        with LOCK:
            try:
                time.sleep(5)
            finally:
                time.sleep(0.1)
                time.sleep(0.1)
        write_with_time("returned")
        self.returned.set()

    def stop(self):
        with LOCK:
            time.sleep(1)
            write_with_time("stopped")
        self.returned.wait()


class Signaller(rml.Role, rml.Runnable):
    """A role whose `stop()` fills the queue for which the same role of another actor waits."""

    def run(self):
        QUEUE.get()
        write_with_time(self.id)

    def stop(self):
        for _ in range(2):
            QUEUE.put(None)


class Center(rml.Role):
    def __init__(self):
        super().__init__()
        self.is_first = not Path("started").exists()
        Path("started").touch()

    @rml.MemberHandler("device")
    def on_device(self, member, change):
        pass

    @rml.Service(expand=True)
    def sleep(self, _, seconds):
        time.sleep(seconds)

    @rml.Task(expand=True, self_contained=True)
    def wait(self, _, seconds):
        time.sleep(seconds)

    @rml.Task(expand=True, self_contained=True)
    def record(self, _, what):
        write(what)
        return what

    @rml.Task(expand=True, self_contained=True)
    def outlive(self, _, weights):
        """Change the payload, and return only in a later process."""
        write("outlive", weights.sum())
        weights += 1
        while self.is_first:
            rml.check_cancelled()
            time.sleep(0.01)
        return "first"


class Searcher(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker", attempts=2)

    def run(self):
        write_with_time(self.workers.submit("wait", {"seconds": 100}).exception())


class Sampler(rml.Role, rml.Runnable):
    needs_no_checkpoint = True

    def run(self):
        write(random.random())
        time.sleep(5)


class StartTeller(rml.Role, rml.Runnable):
    needs_no_checkpoint = True

    def run(self):
        with Path("diary").open("a", encoding="utf-8") as file:
            print(self.ctx.start_number, file=file)
        time.sleep(5)


class Steps:
    count = 0

    def state_dict(self):
        return {"count": self.count}

    def load_state_dict(self, state_dict):
        self.count = state_dict["count"]


class StatelessLearner(rml.Role, rml.Runnable):
    """A role that saves its model, but not its progress."""

    model = rml.Element(Steps, default_constructor=Steps)

    def run(self):
        for _ in range(5):
            self.model().count += 1
            self.save_checkpoint()
            time.sleep(1)
