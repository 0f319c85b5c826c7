"""A training script as a model: each epoch is one pass of its loop, in a process of its own."""

from __future__ import annotations

import logging
import os
import threading
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from roleml.core.logs import warn_once
from roleml.library.models.arrays import as_array, as_like
from roleml.library.models.bases import Kind
from roleml.library.script_clients.ranks import merge_answers
from roleml.library.script_clients.supervision import RunningScript
from roleml.library.trainers.current_client import current_round
from roleml.shared.errors import option_error
from roleml.shared.launchers import SITE_LAUNCHER, launcher_command

logger = logging.getLogger("roleml.scripts")


class Script:
    """A Python file with a loop over `federated.rounds`. It starts at its first use, and again after its end.

    Args:
        script: the file.
        arguments: its command line.
        client: the number of this client in a simulation, from 0, among `clients`.
        data: the `source` of this client's data, and options to read them.
        seed: changes the division of the data. The script reads it as `federated.client().seed`.
        launcher: a command that runs the file in place of `python`, such as `torchrun --nproc-per-node 2`.
    """

    def __init__(
        self,
        script: str,
        arguments: Sequence[Any] = (),
        client: int = 0,
        clients: int = 1,
        data: Mapping[str, Any] | None = None,
        seed: int = 0,
        launcher: str | None = None,
    ) -> None:
        self._command = [os.path.abspath(script), *map(str, arguments)]
        self._client = (client, clients)
        self._data = dict(data or {})
        if seed:
            self._data.setdefault("seed", seed)
        self._seed = seed
        self._process: RunningScript | None = None
        self._launcher = _choose_launcher(launcher)
        self._starting = threading.Lock()
        self._is_closed = False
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
            name = _own_name(name, own)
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
        sent = self._arrays()
        given = self.get_params()
        answers = self._ready().ask((sent, False, current_round()))
        arrays, self.samples, metrics = merge_answers(answers)
        if self.samples and all(np.array_equal(each, arrays[name]) for name, each in sent.items()):
            warn_once(
                logger,
                "a round did not change the model; train the object that federated.rounds got. With "
                "Lightning, make a new Trainer in each round",
            )
        server_names = {_own_name(name, arrays): name for name in given}
        arrays = {server_names.get(name, name): each for name, each in arrays.items()}
        self._params = {name: as_like(each, given.get(name, each)) for name, each in arrays.items()}
        return dict(metrics)

    def finish(self) -> None:
        """End the loop with the current weights, and wait for the rest of the script."""
        self._ready().finish((self._arrays(), True, None))

    def close(self) -> None:
        """End all processes of the script for good. Any thread may call this, also during the start."""
        with self._starting:
            self._is_closed = True
        if self._process is not None:
            self._process.close()

    def _arrays(self) -> dict[str, Any]:
        return {
            _own_name(name, self.first()[0]): as_array(value) for name, value in self.get_params().items()
        }

    def _ready(self) -> RunningScript:
        """Return the running script, after starting it if necessary. Raises RuntimeError after `close`."""
        if self._process is not None:
            if self._first is not None and not self._process.ended:
                return self._process
            self._process.close()
        with self._starting:
            if self._is_closed:
                raise RuntimeError(f"{Path(self._command[0]).name} was stopped, and does not start again")
            self._process = RunningScript(self._command, *self._client, self._seed, self._launcher)
        (self._first,) = filter(None, self._process.ask(self._data))  # only the first rank sends weights
        return self._process


def _own_name(name: str, own: Mapping[str, Any]) -> str:
    """Return the script's name for a weight. A run that an earlier version began may have DDP's prefix."""
    if name not in own and name.removeprefix("module.") in own:
        return name.removeprefix("module.")
    return name


def _choose_launcher(of_run: str | None) -> list[str]:
    """Return the command of the site's launcher, or elsewhere that of the run. It is empty without one."""
    if of_run is not None and SITE_LAUNCHER in os.environ:
        raise option_error("launcher", "is chosen by each site in its own file; remove it from the run")
    launcher = os.environ.get(SITE_LAUNCHER, of_run)
    return launcher_command(launcher) if launcher else []
