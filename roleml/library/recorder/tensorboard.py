"""A record for TensorBoard. To view it during a run, use `tensorboard --logdir FOLDER`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.library.recorder.entries import Entry
from roleml.shared.extras import install_command


class TensorBoardWriter:
    """A writer with one run for each role instance, so that curves of the same name are in one chart."""

    def __init__(self, folder: Path) -> None:
        try:
            from tensorboardX import SummaryWriter
        except ModuleNotFoundError as e:
            raise ModuleNotFoundError(
                f"the format tensorboard needs tensorboardX: {install_command('tensorboard')}"
            ) from e
        self._folder = folder
        self._make = SummaryWriter
        self._runs: dict[str, SummaryWriter] = {}
        self._settings: Mapping[str, Any] = {}
        self._last: dict[str, float] = {}
        self.id = folder.name

    def describe(self, settings: Mapping[str, Any]) -> None:
        """Keep the settings, which :meth:`finish` writes."""
        self._settings = settings

    def write(self, entry: Entry) -> None:
        name = f"{entry.source.actor_name}-{entry.source.instance_name}"
        run = self._runs.get(name)
        if run is None:
            run = self._runs[name] = self._make(str(self._folder / name), flush_secs=2)
        step = None if entry.step_number is None else round(entry.step_number)
        for value_name, value in entry.numbers():
            run.add_scalar(value_name, value, step, walltime=entry.time)
            self._last[f"last/{entry.source.instance_name}/{value_name}"] = value

    def close(self) -> None:
        for run in self._runs.values():
            run.close()

    def finish(self, state: str, reason: str | None, files: Sequence[Path]) -> None:
        """Write the settings with the state and the last metrics. Of files, write the paths."""
        with self._make(str(self._folder)) as writer:
            writer.add_hparams({**self._settings, "state": state}, self._last, name="settings")
            writer.add_text("state", f"{state}: {reason}" if reason else state)
            writer.add_text("files", "\n\n".join(map(str, files)))
        self.close()
