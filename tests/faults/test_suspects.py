"""Tasks that were running when two processes died are tried one at a time."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until
from tests.faults.world import LONG

#: Task 1 kills the first `deaths` processes. The first two die only when all tasks run side by side.
EDGE = """
import os, sys, threading
import roleml.essentials as rml
from roleml.messaging.rabbitmq import trials

broker, life, trials.ALONE_S = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])

class Worker(rml.Role):
    everybody = threading.Barrier(3)

    @rml.Task(expand=True, self_contained=True)
    def work(self, caller, number, deaths, needs_others, ballast):
        if life <= 2 or needs_others:
            self.everybody.wait()
            if life <= deaths:
                os.kill(os.getpid(), 9)
        if number == 1 and life <= deaths:
            os.kill(os.getpid(), 9)
        return len(ballast)

builder = rml.ActorBuilder()
builder.load_config({"name": "edge", "broker": broker, "roles": {"worker": Worker}, "log_file_path": ""})
builder.build().start()
print("edge has started", flush=True)
threading.Event().wait()
"""


def run_tasks(broker_url, alone_s, nbytes=0, **args):
    """Restart the callee until three tasks have ended. Return its deaths, and the outcomes of the tasks."""
    actors, caller, tasks, ended = Actors(), Probe(), [], []
    actors.start("centre", {"caller": caller}, broker=broker_url)
    life = 0
    try:
        while len(ended) < 3:
            life += 1
            command = [sys.executable, "-c", EDGE, broker_url, str(life), str(alone_s)]
            with subprocess.Popen(command, stdout=subprocess.PIPE) as edge:
                try:
                    any(b"edge has started" in line for line in edge.stdout)
                    for number in range(len(tasks), 3):
                        message = {"number": number, "ballast": bytes(nbytes), **args}
                        tasks.append(caller.call_task(at("edge/worker"), "work", message))
                        tasks[-1].add_done_callback(ended.append)
                    wait_until(lambda edge=edge: len(ended) == 3 or edge.poll() is not None)
                finally:
                    edge.kill()
        return life - 1, [task.exception(DEADLINE_S) or task.result() for task in tasks]
    finally:
        actors.stop()


@pytest.mark.parametrize("nbytes", [0, 600_000] if LONG else [600_000])
def test_only_the_task_that_kills_its_process_is_dead_lettered(broker_url, nbytes):
    deaths, (first, guilty, last) = run_tasks(broker_url, DEADLINE_S, nbytes, deaths=9, needs_others=False)
    assert (deaths, first, last) == (3, nbytes, nbytes)
    assert "dead-lettered: actor edge died 3 times" in str(guilty)


def test_suspects_that_wait_for_each_other_finish_and_a_death_among_them_convicts_none(broker_url):
    assert run_tasks(broker_url, 1.0, deaths=3, needs_others=True) == (3, [0, 0, 0])
