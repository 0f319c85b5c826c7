"""Roles that print, write files and crash. The tests copy this module, and submit it as a user's code."""
# ruff: noqa: T201

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import roleml.essentials as rml


class Center(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, channel: str, hold: str) -> None:
        super().__init__()
        self.channel = channel
        self.hold = Path(hold)

    def run(self) -> None:
        print("center", "at", 6 * 7)
        if self.channel == "die":
            self.call_task("worker", "die").result()
        self.metrics.log(1, loss=self.call("worker", self.channel))
        while self.hold.exists():
            time.sleep(0.05)


class Worker(rml.Role):
    model = rml.Element(dict)

    def __init__(self, corpus: str, notes: str) -> None:
        super().__init__()
        self.value = float(Path(corpus).read_text())
        self.notes = Path(notes)

    @rml.Service(expand=True)
    def work(self, _) -> float:
        import yaml

        print("worker", "at", 6 * 7)
        print("on standard error", file=sys.stderr)
        ctypes.CDLL(None).printf(b"from C \xff\n")
        subprocess.run([sys.executable, "-c", "import os; print('from a child'); os._exit(0)"], check=True)
        self.logger.warning("a logged warning")
        self.model()["weight"] = 3
        self.notes.write_text(yaml.safe_dump({"trained": True}))
        return self.value

    @rml.Service(expand=True)
    def fail(self, caller) -> None:
        self.work(caller)
        raise ValueError("a wrong shape")

    @rml.Service(expand=True)
    def flood_and_crash(self, _) -> None:
        self.notes.write_text("before the crash")
        for number in range(50_000):
            print("line", number)
        print("the last words", end="")
        ctypes.string_at(0)  # the segmentation fault

    @rml.Task(expand=True)
    def die(self, _) -> None:
        os.kill(os.getpid(), signal.SIGKILL)
