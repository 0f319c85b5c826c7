"""A worker process, from the inside: see `roleml.simulation.worker_processes.handles`."""

from __future__ import annotations

import contextlib
import os
import pickle
import shutil
import socket
import sys
import traceback
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from roleml.experiments.experiment import Experiment
from roleml.library.data.reading import SHARED_DATA
from roleml.library.recorder.entries import Entry
from roleml.messaging.lines import Line
from roleml.messaging.link import Link, LinkedTransport, ObjectSocket
from roleml.messaging.transport import SCHEMES
from roleml.shared.importing import importing_from
from roleml.simulation.actors.host import Host
from roleml.simulation.groups.trainer import CLIENTS

#: The numbers of a worker's messages that do not answer a call.
RETURNED, LOGGED = 0, -1


class Setup(NamedTuple):
    """The first message to a worker, except for the folders of the application, which it needs to read it."""

    experiment: Experiment
    configs: Sequence[Mapping[str, Any]]
    """The actors that it hosts."""
    broker: str


def hosted_names(configs: Sequence[Mapping[str, Any]]) -> list[str]:
    """Return the names of these actors, with those of its clients in place of a group."""
    return [name for each in configs for name in each.get(CLIENTS, [each["name"]])]


def serve(control_fd: int, link_fd: int) -> None:
    """Host some actors. Carry out the calls that arrive on one socket; the other connects the actors."""
    for stream in (sys.stdout, sys.stderr):
        stream.reconfigure(line_buffering=True, errors="replace")  # type: ignore[union-attr]  # a pipe
    sys.breakpointhook = _refuse_breakpoint
    control = ObjectSocket(socket.socket(fileno=control_fd))
    LinkedTransport.link = Link(socket.socket(fileno=link_fd), on_lost=_lost)
    SCHEMES["embedded"] = f"{LinkedTransport.__module__}:{LinkedTransport.__name__}"
    with importing_from(control.receive()):
        carry_out_calls(Host(*control.receive()), control)
    leave()


def carry_out_calls(host: Host, control: ObjectSocket | Line) -> None:
    """Call the methods that the main process asks for, up to `stop`. Raises `EOFError` if that is lost."""

    def tell(*news: Any) -> None:
        with contextlib.suppress(OSError):  # the loop below notices that, too
            control.send(news)

    host.returned = lambda *what: tell(RETURNED, *_portable(what))
    host.logged = lambda item: tell(LOGGED, item.portable() if isinstance(item, Entry) else item)
    method = ""
    while method != "stop":
        number, method, args = control.receive()
        value, error = None, None
        try:
            value = getattr(host, method)(*args)
        except Exception as e:  # noqa: BLE001  # it is raised in the main process
            error = e
        control.send((number, *_portable((value, error))))


def _refuse_breakpoint(*_: object, **__: object) -> None:
    raise RuntimeError("breakpoint() needs the terminal, which a worker does not have: run with --workers 1")


def _lost() -> None:
    """End the process after the end of the main one, and remove its temporary files."""
    shutil.rmtree(os.environ[SHARED_DATA], ignore_errors=True)
    leave()


def leave() -> None:
    """End the process without the cleanup, which takes long with torch, and aborts if threads still run."""
    sys.stdout.flush()
    sys.stderr.flush()
    os._exit(0)


def _portable(values: Sequence[Any]) -> list[Any]:
    """Return the values with errors that the main process can read."""
    return [portable_error(each) if isinstance(each, BaseException) else each for each in values]


def portable_error(error: BaseException) -> BaseException:
    """Return an error that another process can read, with its traceback as `remote_traceback`."""
    text = "".join(traceback.format_exception(error))  # a pickle has neither the traceback nor the cause
    try:
        pickle.loads(pickle.dumps(error))
    except Exception:  # noqa: BLE001  # any class may raise anything
        error = RuntimeError(f"{type(error).__name__}: {error}")
    vars(error)["remote_traceback"] = text
    return error
