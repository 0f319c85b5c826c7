"""A training script as a model: each epoch is one pass of its loop, in a process of its own."""

from __future__ import annotations

import contextlib
import json
import logging
import os
import sys
from collections import deque
from collections.abc import Mapping, Sequence
from multiprocessing.connection import Pipe
from pathlib import Path
from typing import Any

import numpy as np

from roleml.core.logs import warn_once
from roleml.core.role.helpers import check_cancelled
from roleml.library.models.arrays import as_array, as_like
from roleml.library.models.bases import Kind
from roleml.library.rounds.current_client import CLIENT, SEED
from roleml.library.script_clients.loop import SOCKET
from roleml.shared.children import POLL_S, Children, signal_name

logger = logging.getLogger("roleml.scripts")

#: The number of lines of a script's error output that its failure shows.
LAST_LINES = 12
#: The time that a script has to end after SIGTERM.
STOP_S = 2.0


class Script:
    """A Python file with a loop over `federated.rounds`. It starts at its first use, and again after its end.

    Args:
        script: the file.
        arguments: its command line.
        client: the number of this client in a simulation, from 0, among `clients`.
        data: the `source` of this client's data, and options to read them.
        seed: changes the division of the data. The script reads it as `federated.client().seed`.
    """

    def __init__(
        self,
        script: str,
        arguments: Sequence[Any] = (),
        client: int = 0,
        clients: int = 1,
        data: Mapping[str, Any] | None = None,
        seed: int = 0,
    ) -> None:
        self._command = [os.path.abspath(script), *map(str, arguments)]
        self._client, self._data = (client, clients), {**({"seed": seed} if seed else {}), **(data or {})}
        self._seed = seed
        self._process: _Process | None = None
        self._first: tuple[dict[str, Any], Mapping[str, Kind]] | None = None
        self._params: Mapping[str, Any] = {}
        self.samples: int | None = None
        """The number of samples in the last answer."""

    def first(self) -> tuple[dict[str, Any], Mapping[str, Kind]]:
        """Return the weights with which the script entered its loop, and their kinds."""
        if self._first is None:
            self._ready()
        assert self._first is not None
        return self._first

    def param_kinds(self) -> Mapping[str, Kind]:
        params, kinds = self.first()
        return kinds or {
            name: "trained" if each.dtype.kind == "f" else "other" for name, each in params.items()
        }

    def get_params(self) -> Mapping[str, Any]:
        return self._params or self.first()[0]

    def set_params(self, params: Mapping[str, Any]) -> None:
        """Set the weights for the next round. Raises ValueError if the script's model has others."""
        own = self.first()[0]
        for name, value in params.items():
            if name not in own or own[name].shape != tuple(value.shape):
                found = f"the shape {own[name].shape}" if name in own else "no such entry"
                raise ValueError(
                    f"the server's {name!r} has the shape {tuple(value.shape)}, and the script's model has "
                    f"{found}; use the same model everywhere, with all classes"
                )
        self._params = params

    update_params = set_params  # the script keeps the other entries

    def train(self, data: Any, **_: Any) -> dict[str, float]:
        """Let the script run one pass of its loop. Raises RuntimeError if it ends instead."""
        sent, given = self._arrays(), self.get_params()
        arrays, self.samples, metrics = self._ready().ask((sent, False))
        if self.samples and all(np.array_equal(each, arrays[name]) for name, each in sent.items()):
            warn_once(
                logger,
                "a round has not changed the model; train the object that federated.rounds got. "
                "With Lightning, make a new Trainer in each round",
            )
        self._params = {name: as_like(each, given.get(name, each)) for name, each in arrays.items()}
        return dict(metrics)

    def finish(self) -> None:
        """End the loop with the current weights, and wait for the rest of the script."""
        self._ready().finish((self._arrays(), True))

    def close(self) -> None:
        """End the process."""
        if self._process is not None:
            self._process.close()

    def _arrays(self) -> dict[str, Any]:
        return {name: as_array(value) for name, value in self.get_params().items()}

    def _ready(self) -> _Process:
        if self._process is None or self._first is None or self._process.ended:
            self.close()
            self._process = _Process(self._command, *self._client, self._seed)
            self._first = self._process.ask(self._data)
        return self._process


class _Process:
    """The process of a script. Its output goes to the log."""

    def __init__(self, command: Sequence[str], client: int, clients: int, seed: int = 0) -> None:
        self._name = Path(command[0]).name + (f" (client {client})" if clients > 1 else "")
        self._errors: deque[bytes] = deque(maxlen=200)
        self._children = Children()
        self._pending = False
        self._pipe, theirs = Pipe()
        threads = {"OMP_NUM_THREADS": "1"} if clients > 1 else {}  # the clients share the processors
        variables = {CLIENT: json.dumps([client, clients]), SOCKET: str(theirs.fileno()), SEED: str(seed)}
        with theirs:
            self._child = self._children.run(
                self._name,
                [sys.executable, "-u", *command],
                output=(self._log, self._log_error),
                environment={**threads, **os.environ, **variables},
                pass_fds=[theirs.fileno()],
            )

    @property
    def ended(self) -> bool:
        return self._child.exit_code is not None

    def ask(self, message: Any) -> Any:
        self._send(message)
        self._pending = True
        return self._receive()

    def finish(self, message: Any) -> None:
        self._send(message)
        self._wait()

    def close(self) -> None:
        self._children.stop(STOP_S)
        self._pipe.close()

    def _send(self, message: Any) -> None:
        if self._pending:  # the reply to a round that was cancelled
            self._receive()
        with contextlib.suppress(OSError):  # the script has ended, and its output says why
            self._pipe.send(message)

    def _receive(self) -> Any:
        with contextlib.suppress(EOFError, OSError):
            while not self._pipe.poll(POLL_S) and not self.ended:
                check_cancelled()
            if self._pipe.poll():
                self._pending = False
                return self._pipe.recv()
        self._wait()
        raise RuntimeError(
            f"{self._name} has ended before the run; it needs a loop 'for round in federated.rounds(model)', "
            "without 'break'"
        )

    def _wait(self) -> None:
        """Wait for the end of the process. Raises RuntimeError if it has failed."""
        while not self._children.wait_for(lambda: self.ended, POLL_S):
            check_cancelled()
        if code := self._child.exit_code:
            lines = b"".join(self._errors).decode(errors="replace").splitlines()
            how = signal_name(code) if code < 0 else f"exit code {code}"
            error = RuntimeError("\n".join([f"{self._name} has failed with {how}", *lines[-LAST_LINES:]]))
            if len(lines) <= LAST_LINES:
                raise error
            # only tracebacks show the cause, such as those in a site's log of errors
            raise error from ChildProcessError("\n".join(["the script's error output:", *lines]))

    def _log(self, output: bytes) -> None:
        if text := output.decode(errors="replace").strip():
            logger.info("%s: %s", self._name, text)

    def _log_error(self, output: bytes) -> None:
        self._errors.append(output)
        self._log(output)
