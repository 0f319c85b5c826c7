"""A run with a virtual clock, from the outside: its process, its input and output, and its progress."""

from __future__ import annotations

import importlib.util
import logging
import os
import pickle
import selectors
import socket
import sys
import time
from collections.abc import Collection
from contextlib import ExitStack, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml import virtual
from roleml.core.role.exceptions import RemoteTraceback
from roleml.experiments.checkpoints import resumes_checkpoints
from roleml.experiments.device_profiles import keys_of
from roleml.experiments.experiment import Experiment
from roleml.experiments.outcome import Outcome
from roleml.library.data.common.shown_warnings import told_warnings
from roleml.library.models.torch.settings import changed_torch_settings
from roleml.library.recorder.progress import OnProgress, Progress
from roleml.library.recorder.record import SHOW_S
from roleml.messaging.link import ObjectSocket
from roleml.runs.settings import replaced, settings
from roleml.shared.cli import in_notebook
from roleml.shared.extras import install_command
from roleml.shared.importing import importing_from, load_definition
from roleml.shared.interruptions import Interruptions
from roleml.shared.named import Named
from roleml.shared.posix import require_posix
from roleml.shared.usage import CommandError
from roleml.simulation.python_child import (
    PythonChild,
    child_stop_limit_s,
    describe_exit,
    with_python_variables,
)
from roleml.simulation.virtual.messages import News, Setup
from roleml.simulation.worker_processes.handles import WorkerEndedError

if TYPE_CHECKING:
    from roleml.simulation.virtual.copies import Copies


logger = logging.getLogger("roleml.simulation")

_START = ("-S", str(Path(virtual.__file__).with_name("start.py")), "roleml.simulation.virtual.serving")
_COMMAND = (*_START, "serve")

#: A fork server may import these modules. Others, such as scikit-learn and torch's optimisers, read the
#: clock, or draw ids or random numbers during their import. A forked run would then differ from its replay.
_NEUTRAL_MODULES = ("numpy", "numpy.random", "torch", "roleml.essentials")

#: the door of the server that `start_fork_server` has started
_door: int | None = None


def start_fork_server(needed: Collection[str]) -> int:
    """Start a fork server with the virtual clock for the runs of this process's forks. Return its door.

    The server ends when all of these processes have closed the door.

    Args:
        needed: the names of the modules that the runs will import.
    """
    global _door
    ours, theirs = socket.socketpair()
    with theirs:
        theirs.set_inheritable(True)
        modules = [name for name in _NEUTRAL_MODULES if name in needed]
        command = [sys.executable, *_START, "serve_forks", str(theirs.fileno()), *modules]
        os.posix_spawn(sys.executable, command, with_python_variables(_child_environment()))
    _door = ours.detach()
    return _door


def require_clock(experiment: Experiment, broker: str | None = None) -> None:
    """Raise CommandError if an experiment has the virtual clock, and cannot run with it here."""
    if experiment.clock != "virtual":
        return
    require_posix("the virtual clock")
    obstacle = _real_time_feature(experiment, broker)
    if obstacle:
        raise CommandError(f"{obstacle} real time, and the run has the virtual clock; remove one of the two")
    if not all(map(importlib.util.find_spec, ("gevent", "cloudpickle"))):
        raise CommandError(f"the virtual clock needs an extra: {install_command('virtual')}")


def suggestion(experiment: Experiment, broker: str | None = None) -> str:
    """Return the advice to use the virtual clock if it would skip this run's delays, or else ""."""
    devices = [keys_of(each) for each in experiment.devices.values()]
    is_declared = all("speed" not in each or "seconds_per_sample" in each for each in devices)
    in_one_process = experiment.workers + experiment.remote_workers == 1
    fits = is_declared and in_one_process and not _real_time_feature(experiment, broker)
    if experiment.clock == "real" and any(devices) and fits:
        return "the delays of the devices take real time; 'clock: virtual' or --clock virtual skips them"
    return ""


def _real_time_feature(experiment: Experiment, broker: str | None) -> str:
    """Return the start of a sentence about a feature that needs real time, as in "RabbitMQ needs", or ""."""
    if broker and not broker.startswith("embedded:"):
        return "RabbitMQ needs"
    if experiment.training_option("script"):
        return "the processes of 'script' need"
    actors = [experiment.actor, *(() if experiment.conducted else experiment.config["profiles"])]
    if any(each.get("tracing") for each in actors):
        return "'tracing' needs"
    return ""


def run_virtually(
    experiment: Experiment,
    record: Path | None,
    *,
    on_progress: OnProgress | None,
    keep_metrics: bool,
    strict: bool,
    stop_timeout_s: float | None,
) -> Outcome:
    """Run the actors of an experiment in a new process. Raises the errors of `simulation.run`."""
    from roleml.simulation.virtual.copies import Copies  # it needs the extra

    copies = Copies()
    with importing_from(experiment.sources), Interruptions() as interruptions, ExitStack() as stack:
        resumes = resumes_checkpoints(experiment, record)
        setup = Setup(
            _with_objects_of_main(experiment),
            record,
            bool(on_progress),
            keep_metrics,
            resumes,
            told_warnings(),
            changed_torch_settings(),
            strict,
            stop_timeout_s,
        )
        pickled = _pickle_setup(setup, copies)
        process = PythonChild("the run")
        stack.callback(process.stop, child_stop_limit_s(stop_timeout_s))
        process.spawn(_COMMAND, _child_environment(), _door)
        (connection,) = process.sockets
        control = ObjectSocket(connection)
        stack.callback(control.close)  # first, so that the process does not wait to send its news
        stack.callback(interruptions.hold)
        try:
            control.send((experiment.sources, pickled))
            news, value = _serve_until_result(control, connection, _Display(on_progress))
        except EOFError, ConnectionError:
            text = f"the process with the virtual clock {describe_exit(process.wait() or 0)}"
            raise WorkerEndedError(f"{text}; its last output may tell why") from None
        process.wait()
        result = copies.unpack_answer(value)
    if news is News.ERROR:
        raise result from RemoteTraceback(vars(result).get("remote_traceback", ""))
    assert isinstance(result, Outcome)
    return result


def _serve_until_result(
    control: ObjectSocket, connected: socket.socket, display: _Display
) -> tuple[News, Any]:
    """Show the child's progress and read its input for it. Return its final message: outcome or error."""
    with selectors.DefaultSelector() as selector:
        selector.register(connected, selectors.EVENT_READ)
        while True:
            if not selector.select(2 * SHOW_S):  # a handler computes
                display.show()
                continue
            news, value = control.receive()
            if news is News.PROGRESS:
                display.show(value)
            elif news is News.READS:
                display.hide()
                control.send(_read_line(value))
            else:
                return news, value


def _read_line(prompt: str) -> str:
    """Show a prompt, and return a line of the standard input with its line break, or "" at the end."""
    if in_notebook() or sys.stdin.isatty():
        with suppress(EOFError):
            return input(prompt) + "\n"
        return ""
    print(prompt, end="", flush=True)  # noqa: T201
    return sys.stdin.readline()


def _with_objects_of_main(experiment: Experiment) -> Experiment:
    """Return an experiment in which each name like `__main__.Net` carries its object, for the child."""
    config = experiment.config
    for each in settings(config):
        if type(each.value) is str and each.value.startswith("__main__."):
            config = replaced(config, each.path, Named(each.value, load_definition(each.value)))
    return experiment.with_config(config)


def _pickle_setup(setup: Setup, copies: Copies) -> bytes:
    """Pickle the setup for the child. Raises CommandError if one of its objects cannot be pickled."""
    try:
        return copies.pack(setup)
    except (pickle.PicklingError, TypeError, RuntimeError) as error:
        raise CommandError(
            f"the virtual clock needs a process of its own, which cannot get an object of the configuration: "
            f"{error}. Name a class or function that creates it there"
        ) from error


def _child_environment() -> dict[str, str]:
    """Return the environment variables that make the child repeatable, and keep it off the network."""
    return {
        "HF_HUB_OFFLINE": "1",  # the checks have downloaded the model
        **os.environ,
        "PYTHONHASHSEED": "0",  # for the order of sets
    }


class _Display:
    """The display of the child's progress, with the elapsed and remaining time in real seconds."""

    def __init__(self, on_progress: OnProgress | None) -> None:
        self._on_progress = on_progress
        self._began_s = 0.0
        self._last: Progress | None = None
        #: the real time and the number of the first step that was seen, and of the last one
        self._seen: list[tuple[float, float]] = []

    def show(self, progress: Progress | None = None) -> None:
        """Show new progress, or without it the last one again with the current time."""
        if self._last is None:
            self._began_s = time.monotonic()
        self._last = progress or self._last
        if self._last is None or self._on_progress is None:
            return
        elapsed_s = time.monotonic() - self._began_s
        left_s = self._estimate_seconds_left(self._last, elapsed_s)
        try:
            self._on_progress(replace(self._last, elapsed_s=elapsed_s, left_s=left_s))
        except Exception:  # as with the real clock, the run continues
            self._on_progress = None
            logger.exception("the progress is no longer shown")

    def hide(self) -> None:
        """Erase the progress from the terminal, to make room for a prompt."""
        getattr(self._on_progress, "hide", lambda: None)()

    def _estimate_seconds_left(self, progress: Progress, elapsed_s: float) -> float | None:
        """Extrapolate the remaining real time from the steps seen so far. Return None if it is unknown."""
        if progress.steps and (not self._seen or progress.done != self._seen[-1][1]):
            self._seen[1:] = [(elapsed_s, progress.done)]
        if progress.total is None or len(self._seen) < 2 or self._seen[1][1] <= self._seen[0][1]:
            return None
        (first_s, first), (last_s, last) = self._seen
        return max(0.0, (last_s - first_s) / (last - first) * (progress.total - last) - (elapsed_s - last_s))
