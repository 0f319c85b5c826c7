"""The start of the worker processes on this machine.

Where forking is safe, the workers are forked after the data were read, and inherit data and imports.
Elsewhere, each is a new interpreter. Its imports take seconds, so it starts before the data are read.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from typing import NamedTuple

from roleml.experiments.experiment import Experiment
from roleml.shared.interruptions import Interruptions
from roleml.shared.named import with_objects
from roleml.shared.posix import require_posix
from roleml.shared.usage import CommandError
from roleml.simulation import memory
from roleml.simulation.actors.task_limit import cores
from roleml.simulation.forking import prepare_for_fork
from roleml.simulation.python_child import PythonChild
from roleml.simulation.worker_processes.serving import WORKER_VARIABLE, Setup, serve, serve_forked

_PROGRAM = f"import sys; from {serve.__module__} import serve; serve(*map(int, sys.argv[1:]))"


class StartedProcesses(NamedTuple):
    """Worker processes that wait for their first call."""

    #: by the number of the worker, which counts from 1
    by_number: dict[int, PythonChild]
    why_not_forked: str | None


_started_early: ContextVar[StartedProcesses | None] = ContextVar("started_early", default=None)


def require_process_support(experiment: Experiment) -> None:
    """Raise CommandError on Windows if the clients of a simulation would run in child processes."""
    if experiment.workers > 1:
        require_posix("the option 'workers'")
    if experiment.training_option("script"):
        require_posix("the option 'script'")


def require_task_store(experiment: Experiment, broker: str | None) -> None:
    """Raise CommandError if an experiment has `stored_tasks`, and its broker cannot keep them."""
    if not experiment.stored_tasks or str(broker).lower().startswith("amqp"):
        return
    if broker and not broker.startswith("embedded:"):
        raise CommandError(
            "'stored_tasks' needs the embedded broker or RabbitMQ; remove the key or the broker"
        )
    if experiment.workers > 1:
        raise CommandError(
            "the embedded broker stores tasks only within one process; remove 'stored_tasks' or the workers, "
            "or use RabbitMQ"
        )


@contextmanager
def starting_workers_early(experiment: Experiment) -> Iterator[None]:
    """Start new interpreters for the run within this block, if its workers cannot be forked.

    Enter the block before the data are read. Its end stops the processes that no run has used.
    """
    require_process_support(experiment)
    with ExitStack() as cleanup:
        count = experiment.workers
        # A larger number may be a mistake, which the number of clients will correct.
        if 1 < count <= cores() and not experiment.is_expanded and memory.is_plenty_for(count):
            obstacle = _expected_obstacle(experiment) or prepare_for_fork()
            if obstacle is not None:
                processes = _spawn_all(count, cleanup, imports_torch=_has_torch_model(experiment))
                token = _started_early.set(StartedProcesses(processes, obstacle))
                cleanup.callback(_started_early.reset, token)
        yield


def start_processes(setups: Sequence[Setup], cleanup: ExitStack) -> StartedProcesses:
    """Start a process for each setup, or take those that were started early. `cleanup` stops them.

    If memory is scarce, no new interpreter is started: the caller starts one, and measures it first.
    """
    early = _started_early.get()
    if early is not None:
        _started_early.set(None)
        for number, process in early.by_number.items():
            if number > len(setups):
                process.stop()
        return early
    obstacle = prepare_for_fork()
    if obstacle is None:
        return StartedProcesses(_fork_all(setups, cleanup), None)
    if memory.is_plenty_for(len(setups)):
        return StartedProcesses(_spawn_all(len(setups), cleanup), obstacle)
    return StartedProcesses({}, obstacle)


def spawn_worker(number: int, count: int, cleanup: ExitStack, *, imports_torch: bool = False) -> PythonChild:
    """Start a new interpreter as worker `number` of `count`. Closing `cleanup` stops it."""
    program = _PROGRAM
    if imports_torch:
        program = f"import torch; {program}"
    process = _new_child(number, count, cleanup)
    process.spawn(["-c", program], {**os.environ, WORKER_VARIABLE: str(number - 1)})
    return process


def _spawn_all(count: int, cleanup: ExitStack, *, imports_torch: bool = False) -> dict[int, PythonChild]:
    """Start `count` new interpreters, which import side by side. Return them by their worker numbers."""
    numbers = range(1, count + 1)
    return {number: spawn_worker(number, count, cleanup, imports_torch=imports_torch) for number in numbers}


def _fork_all(setups: Sequence[Setup], cleanup: ExitStack) -> dict[int, PythonChild]:
    """Fork a worker for each setup, which it inherits. Return the processes by their worker numbers."""
    processes = {}
    with Interruptions() as interruptions, ExitStack() as after_last_fork:
        interruptions.hold()
        for number, setup in enumerate(setups, 1):
            processes[number] = _new_child(number, len(setups), cleanup)
            processes[number].fork(partial(serve_forked, number, setup), after_last_fork)
    return processes


def _new_child(number: int, count: int, cleanup: ExitStack) -> PythonChild:
    """Return a worker's unstarted process, with one socket for calls and one for its actors' messages."""
    process = PythonChild(f"worker {number} of {count}", socket_count=2, whole_lines=True)
    cleanup.callback(process.stop)
    return process


def _expected_obstacle(experiment: Experiment) -> str | None:
    """Return a reason against forking that the run will have by the time it needs workers, or None."""
    if experiment.track:
        return "a tracker has a thread"
    if "cuda" in str(experiment.training_option("device")).lower():
        return "the run uses a GPU"
    return None


def _has_torch_model(experiment: Experiment) -> bool:
    """Return True if the option `model` is a torch module, or the class of one."""
    model = with_objects(experiment.training_option("model"))
    if not isinstance(model, type):
        model = type(model)
    return any(base.__module__.startswith("torch.") for base in model.__mro__)
