"""Two small applications, each with a mistake that only some orders of events show, and with its fix."""

from __future__ import annotations

import os
import threading
import time

import roleml.essentials as rml


class Account(rml.Role, rml.Runnable):
    """Pays a coin to the other account. Unless it is `fixed`, it holds its lock during the call."""

    def __init__(self, after_s=0.0, fixed=False):
        super().__init__()
        self.after_s, self.fixed = after_s, fixed
        self.coins, self.lock = 1, threading.Lock()

    def run(self):
        time.sleep(self.after_s)
        with self.lock:
            self.coins -= 1
            if not self.fixed:
                self.call("other", "deposit")  # with the lock
        if self.fixed:
            self.call("other", "deposit")

    @rml.Service(expand=True)
    def deposit(self, _):
        with self.lock:
            self.coins += 1


class Counter(rml.Role):
    def __init__(self):
        super().__init__()
        self.total, self.finished = 0, 0

    @rml.Service(expand=True)
    def get(self, _):
        return self.total

    @rml.Service(expand=True)
    def put(self, _, total):
        self.total = total

    @rml.Service(expand=True)
    def add(self, _):
        self.total += 1

    @rml.Service(expand=True)
    def finish(self, _):
        self.finished += 1
        return self.finished, self.total


class Adder(rml.Role, rml.Runnable):
    """Adds 1 to the counter. Unless it is `fixed`, it needs two calls for that."""

    metrics = rml.Metrics()

    def __init__(self, after_s=0.0, fixed=False):
        super().__init__()
        self.after_s, self.fixed = after_s, fixed

    def run(self):
        time.sleep(self.after_s)
        if self.fixed:
            self.call("counter", "add")
        else:
            self.call("counter", "put", args={"total": self.call("counter", "get") + 1})
        finished, total = self.call("counter", "finish")
        self.metrics.log(1, total=total)
        if total < finished:
            if "STOP_AT_FAULT" in os.environ:
                breakpoint()
            raise ValueError(f"at {time.monotonic():.9f} s, the total is {total} instead of {finished}")


class Spinner(rml.Role, rml.Runnable):
    """Writes the ids of its process and of the parent, and never ends."""

    def run(self):
        with open("pids.tmp", "w", encoding="utf-8") as file:
            file.write(f"{os.getpid()} {os.getppid()}")
        os.rename("pids.tmp", "pids")
        while True:
            pass
