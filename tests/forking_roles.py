"""Roles that start child processes, and a way to run a function in a fork."""

from __future__ import annotations

import hashlib
import multiprocessing
import os
import subprocess
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from pathlib import Path

import roleml.essentials as rml
from roleml.core.role.helpers import check_cancelled

FORK = multiprocessing.get_context("fork")


def in_fork(function):
    """Return the result of a function in a forked child, or the text of its error."""
    reader, writer = FORK.Pipe(duplex=False)

    def report():
        try:
            writer.send(function())
        except (rml.HandlerError, RuntimeError) as error:
            writer.send(str(error))

    child = FORK.Process(target=report)
    with reader:
        child.start()
        writer.close()
        try:
            return reader.recv()
        finally:
            child.kill()
            child.join()


def say(*words):
    os.write(1, f"{' '.join(map(str, words))}\n".encode())


class Buffer(rml.Role):
    taken = 0
    news = rml.Event()
    table = rml.Element(dict, default_constructor=lambda: {"a": 1})

    @rml.Service(expand=True)
    def take(self, caller):
        self.taken += 1
        return self.taken

    @rml.Task(expand=True)
    def double(self, caller, number):
        return 2 * number


class Reader(rml.Role, rml.Runnable):
    def run(self):
        for _ in range(3):
            say("outcome", in_fork(self._read))

    def _read(self):
        self.logger.warning("a line of the child")
        return self.call("buffer", "take")


def work():
    """Keep a worker busy, except in the actor's second process."""
    if not Path("again").exists():
        say("worker", os.getpid())
        time.sleep(300)
    return 7


class _Items:
    def __len__(self):
        return 1

    def __getitem__(self, index):
        return work()


class Parent(rml.Role, rml.Runnable):
    def run(self):
        say("in service")

    @rml.Task(expand=True)
    def loader(self, caller):
        from torch.utils.data import DataLoader

        (batch,) = DataLoader(_Items(), num_workers=1, multiprocessing_context="fork")
        return int(batch)

    @rml.Task(expand=True)
    def executor(self, caller, method="fork"):
        with ProcessPoolExecutor(1, multiprocessing.get_context(method)) as pool:
            return pool.submit(work).result()

    @rml.Task(expand=True)
    def lasting(self, caller, wraps=False):
        """Use a pool whose worker outlives the task, even after Ctrl-C."""
        self.pool = ProcessPoolExecutor(1, FORK)
        future = self.pool.submit(work)
        if wraps and future.exception():
            raise RuntimeError("the preparation has failed") from future.exception()
        return future.result()

    @rml.Task(expand=True)
    def program(self, caller):
        subprocess.run([sys.executable, "-c", f"import {__name__}; {__name__}.work()"], check=True)
        return 7

    @rml.Task(expand=True)
    def tolerant(self, caller):
        task = self.call_task(self.id, "program")
        return 0 if task.exception() else task.result()

    @rml.Task(expand=True)
    def endless(self, caller):
        subprocess.run([sys.executable, "-c", ""], check=True)
        say("waiting for the stop")
        while True:
            check_cancelled()
            time.sleep(0.01)

    @rml.Service(expand=True)
    def supervise(self, caller):
        """Cancel a task of this role when the actor stops, and answer after its end."""
        task = self.call_task(self.id, "endless")
        while self.base.is_connected():
            time.sleep(0.01)
        task.cancel()
        time.sleep(0.3)
        return 7

    @rml.Task(expand=True)
    def wrong(self, caller):
        say("waiting for the stop")
        while self.base.is_connected():
            time.sleep(0.01)
        raise ValueError("an error of its own")

    @rml.Task(expand=True)
    def terminate(self, caller):
        """Return the exit codes of children that get SIGTERM at their start, or in compiled code."""
        codes = set()
        for pause_s in [0] * 20 + [0.2]:
            child = FORK.Process(target=hashlib.pbkdf2_hmac, args=("sha256", b"", b"", 10**9))
            child.start()
            time.sleep(pause_s)
            child.terminate()
            child.join()
            codes.add(child.exitcode)
        return sorted(codes)
