"""A worker process, from the inside: see `roleml.simulation.worker_processes.handles`."""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import sys
from collections.abc import Iterator, Mapping, Sequence
from functools import partial
from typing import Any, NamedTuple

from roleml.experiments.experiment import Experiment
from roleml.library.data.common.reading import SHARED_DATA
from roleml.library.models.torch.settings import apply_torch_settings
from roleml.library.recorder.entries import Entry
from roleml.messaging.lines import Line
from roleml.messaging.link import Link, LinkedTransport, ObjectSocket
from roleml.messaging.transport import SCHEMES
from roleml.shared.forks import call_in_forks
from roleml.shared.importing import importing_from
from roleml.simulation.actors.host import Host
from roleml.simulation.groups.trainer import CLIENTS
from roleml.simulation.python_child import exit_at_once, picklable_error

#: The numbers of a worker's messages that do not answer a call.
RETURNED = 0
LOGGED = -1
#: The environment variable with the number of a worker, from 0. `choose_device` picks a GPU by it.
WORKER_VARIABLE = "ROLEML_WORKER"


class Setup(NamedTuple):
    """The settings, actors and broker URL of one worker."""

    experiment: Experiment
    configs: Sequence[Mapping[str, Any]]
    """The actors that it hosts."""
    broker: str


def hosted_names(configs: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the names of these actors. A group trainer is replaced by the names of its clients."""
    return [name for each in configs for name in each.get(CLIENTS, [each["name"]])]


def serve(control_fd: int, link_fd: int) -> None:
    """Run a worker in a new interpreter, and end the process.

    Args:
        control_fd: the socket for the `Setup`, and then for the calls of the main process.
        link_fd: the socket that connects the actors to the embedded broker.
    """
    control = _connect_to_main_process(control_fd, link_fd)
    with _ending_with_main_process():
        sources, environment, torch_settings = control.receive()
    environment.pop(WORKER_VARIABLE, None)
    os.environ.update(environment)  # it may have changed since an early start
    apply_torch_settings(torch_settings)
    with importing_from(sources), _ending_with_main_process():
        carry_out_calls(_WorkerHost(*control.receive()), control)
    exit_at_once()


def serve_forked(number: int, setup: Setup, control_fd: int, link_fd: int) -> None:
    """Run worker `number` in a forked process, which has inherited its setup. See `serve`."""
    os.environ[WORKER_VARIABLE] = str(number - 1)
    control = _connect_to_main_process(control_fd, link_fd)
    with _ending_with_main_process():
        carry_out_calls(_WorkerHost(*setup), control)


def _connect_to_main_process(control_fd: int, link_fd: int) -> ObjectSocket:
    """Route the `embedded://` URLs of this process to the main one. Return the connection for its calls."""
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(line_buffering=True, errors="replace")  # type: ignore[union-attr]  # a pipe
    sys.breakpointhook = _refuse_breakpoint
    LinkedTransport.link = Link(socket.socket(fileno=link_fd), on_lost=_exit_as_orphan)
    call_in_forks(partial(SCHEMES.update, embedded=SCHEMES["embedded"]))  # a child cannot use the link
    SCHEMES["embedded"] = f"{LinkedTransport.__module__}:{LinkedTransport.__name__}"
    return ObjectSocket(socket.socket(fileno=control_fd))


class _WorkerHost(Host):
    """A host whose process ends with it."""

    def _restore_process_settings(self) -> None:
        """Do nothing. In particular, the objects that a forked worker has inherited stay uncollected."""


def carry_out_calls(host: Host, control: ObjectSocket | Line) -> None:
    """Execute the main process's calls on `host`, up to `stop`. Raises `EOFError` if it disconnects."""

    def notify_main_process(*news: Any) -> None:
        """Send a message that answers no call. A lost connection is ignored."""
        with contextlib.suppress(OSError):  # the loop below notices that, too
            control.send(news)

    host.returned = lambda *what: notify_main_process(RETURNED, *_with_picklable_errors(what))
    host.logged = lambda item: notify_main_process(
        LOGGED, item.portable() if isinstance(item, Entry) else item
    )
    method = ""
    while method != "stop":
        number, method, args = control.receive()
        value = None
        error = None
        try:
            value = getattr(host, method)(*args)
        except Exception as e:  # noqa: BLE001  # it is raised in the main process
            error = e
        control.send((number, *_with_picklable_errors((value, error))))


def _refuse_breakpoint(*_: object, **__: object) -> None:
    """Replace `breakpoint()` with an error, since a worker has no terminal."""
    raise RuntimeError("breakpoint() needs the terminal, which a worker does not have: run with --workers 1")


@contextlib.contextmanager
def _ending_with_main_process() -> Iterator[None]:
    """Clean up if the block loses the main process. An ordinary exit would break off the link's cleanup."""
    try:
        yield
    except EOFError, BrokenPipeError, ConnectionResetError:
        _exit_as_orphan()


def _exit_as_orphan() -> None:
    """Remove the temporary files of the main process, which has died, and end this worker."""
    if SHARED_DATA in os.environ:
        shutil.rmtree(os.environ[SHARED_DATA], ignore_errors=True)
    exit_at_once()


def _with_picklable_errors(values: Sequence[Any]) -> list[Any]:
    """Return the values, with each exception among them in a form that another process can unpickle."""
    return [picklable_error(each) if isinstance(each, BaseException) else each for each in values]
