"""A record for Weights & Biases. Its own variables apply, such as ``WANDB_PROJECT`` and ``WANDB_MODE``."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.library.recorder.entries import Entry


class WandbWriter:
    """One run, named after the folder. Metrics are named `<actor>/<role>/<name>`, with their own steps."""

    def __init__(self, folder: Path, *, id: str) -> None:
        import wandb

        self.id = id
        self._artifact = wandb.Artifact
        self._sources: set[str] = set()
        self._run = wandb.init(
            project=os.environ.get("WANDB_PROJECT") or "RoleML",
            name=folder.name,
            id=id,
            dir=folder,
            resume="allow",
            reinit="create_new",
            settings=wandb.Settings(console="off"),  # it would take the terminal from the progress display
        )

    def describe(self, settings: Mapping[str, Any]) -> None:
        """Save the settings as the configuration."""
        self._run.config.update(dict(settings), allow_val_change=True)

    def write(self, entry: Entry) -> None:
        source = str(entry.source)
        values = {f"{source}/{name}": value for name, value in entry.numbers()}
        if entry.step_number is not None:
            values[f"{source}/step"] = entry.step_number
            if source not in self._sources:
                self._sources.add(source)
                self._run.define_metric(f"{source}/*", step_metric=f"{source}/step")
        self._run.log(values)

    def finish(self, state: str, reason: str | None, files: Sequence[Path]) -> None:
        """Save files as an artifact, and end the run."""
        artifact = self._artifact(f"model-{self.id}", type="model")
        for file in {file.name: file for file in files}.values():
            artifact.add_file(str(file))
        self._run.log_artifact(artifact)
        self._run.summary.update({"state": state, "reason": reason})
        self._run.finish(exit_code={"complete": 0, "interrupted": 255}.get(state, 1))
