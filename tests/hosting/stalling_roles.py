"""An application that stalls for ever at one place, and then writes the file `stalled`.

The variable STALL has the place and the way, such as "constructor spins". STALL_FOLDER has the folder.
"""

from __future__ import annotations

import ctypes
import os
import pdb
import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import roleml.essentials as rml
from roleml.core.role.elements import ConstructStrategy

PLACE, WAY = os.environ["STALL"].split()
FOLDER = Path(os.environ["STALL_FOLDER"])


def blocks():
    select.select([], [], [])


def spins():
    while True:
        pass


def polls():
    while True:
        time.sleep(0.01)


def blocks_in_compiled_code():
    mutex = ctypes.create_string_buffer(128)
    for _ in range(2):
        ctypes.CDLL(None).pthread_mutex_lock(mutex)


def waits_for_a_pool():
    """Python waits for the threads of a pool before it exits."""
    ThreadPoolExecutor(1).submit(blocks).result()


def debugs():
    """Wait at the prompt of pdb, which reads its commands from the named pipe `commands`."""
    with open(FOLDER / "commands") as commands:
        debugger = pdb.Pdb(stdin=commands, stdout=sys.stdout, nosigint=True, readrc=False)
        debugger.set_trace()
        (FOLDER / "continued").touch()


def stall_at(place, *_):
    if place == PLACE:
        (FOLDER / "stalled").touch()
        globals()[WAY]()
    return [place]


def write_when_allowed(value, file):
    if PLACE == "serializer":
        (FOLDER / "stalled").touch()
        while not (FOLDER / "allowed").exists():
            select.select([], [], [], 0.05)
    file.write(repr(value).encode())


def eager(place):
    return rml.Element(
        list,
        default_constructor=partial(stall_at, place),
        default_construct_strategy=ConstructStrategy.ONCE_EAGER,
    )


stall_at("import")


class Staller(rml.Role, rml.Runnable):
    metrics = rml.Metrics()
    result = rml.Element(list, default_serializer=write_when_allowed)
    configured = eager("build")
    declared = eager("start")
    lazy = rml.Element(
        list,
        default_constructor=partial(stall_at, "constructor"),
        default_initializer=partial(stall_at, "initializer"),
        default_destructor=partial(stall_at, "destructor"),
    )

    @rml.Task(expand=True)
    def work(self, _):
        self.lazy()
        stall_at("task")

    @rml.Service(expand=True)
    def serve(self, _):
        stall_at("service")

    def run(self):
        self.metrics.log(1, loss=1.0)
        self.result().append("the result")
        self.call_task(self.id, "work").result()
        self.call(self.id, "serve")
        if PLACE == "stop-after-signal":
            (FOLDER / "stalled").touch()
            polls()
        if PLACE == "stop":
            (FOLDER / f"stalled-{self.id.actor_name}").touch()
            (FOLDER / "stalled").touch()
            globals()[WAY]()

    def stop(self):
        stall_at("stop")
        stall_at("stop-after-signal")
