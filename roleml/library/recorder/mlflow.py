"""A record for MLflow: in a database next to the other files, or at the server of ``MLFLOW_TRACKING_URI``.

To view the database, run `mlflow ui --backend-store-uri sqlite:///FOLDER/mlflow.db`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.library.recorder.entries import Entry
from roleml.shared.extras import install_command

_STATES = {"complete": "FINISHED", "interrupted": "KILLED", "failed": "FAILED"}
_LONGEST_NAME, _LONGEST_VALUE = 250, 5000


def open_store(folder: Path) -> tuple[Any, str]:
    """Return a client, and the id of the experiment ``MLFLOW_EXPERIMENT_NAME`` or RoleML. Create it."""
    try:
        from mlflow import MlflowClient
    except ModuleNotFoundError as e:
        raise ModuleNotFoundError(f"the format mlflow needs MLflow: {install_command('mlflow')}") from e
    server, name = os.environ.get("MLFLOW_TRACKING_URI"), os.environ.get("MLFLOW_EXPERIMENT_NAME") or "RoleML"
    if not server:
        folder.mkdir(parents=True, exist_ok=True)
    client = MlflowClient(server or f"sqlite:///{(folder / 'mlflow.db').absolute()}")
    if experiment := client.get_experiment_by_name(name):
        return client, experiment.experiment_id
    # hidden, so that the copies of run.json in it are not listed as runs
    return client, client.create_experiment(
        name, None if server else (folder / ".mlflow").absolute().as_uri()
    )


class MLflowWriter:
    """One run, named after the folder. Metrics of a role instance are named `<actor>/<role>/<name>`.

    `store` is another folder for the database, and `id` that of a run to continue.
    """

    def __init__(self, folder: Path, *, store: Path | None = None, id: str | None = None) -> None:
        self._client, experiment = open_store(store or folder)
        from mlflow import entities

        self._entities: Any = entities
        self.id: str = id or self._client.create_run(experiment, run_name=folder.absolute().name).info.run_id
        if id is not None:
            self._client.update_run(id, "RUNNING")

    def describe(self, settings: Mapping[str, Any]) -> None:
        """Save the settings as parameters. MLflow cannot change those, so later values become tags."""
        known = self._client.get_run(self.id).data.params
        texts = {_name(name): str(value)[:_LONGEST_VALUE] for name, value in settings.items()}
        params = [self._entities.Param(name, text) for name, text in texts.items() if name not in known]
        tags = [
            self._entities.RunTag(name, text) for name, text in texts.items() if known.get(name, text) != text
        ]
        self._client.log_batch(self.id, params=params, tags=tags)

    def write(self, entry: Entry) -> None:
        at_ms, step = round(entry.time * 1000), round(entry.step_number or 0)
        metrics = [
            self._entities.Metric(_name(f"{entry.source}/{name}"), value, at_ms, step)
            for name, value in entry.numbers()
        ]
        self._client.log_batch(self.id, metrics=metrics)

    def close(self) -> None:
        self._client.set_terminated(self.id)

    def finish(self, state: str, reason: str | None, files: Sequence[Path]) -> None:
        """End the run, and save files as its artifacts."""
        if reason is not None:
            self._client.set_tag(self.id, "reason", reason[:_LONGEST_VALUE])
        self._client.set_terminated(self.id, _STATES[state])
        for file in files:
            self._client.log_artifact(self.id, str(file))


def _name(text: str) -> str:
    """Return a name with only the characters that MLflow allows. It must be a normal path, too."""
    parts = (part.strip(".") or "_" for part in re.sub(r"[^\w. /-]", "_", text)[-_LONGEST_NAME:].split("/"))
    return "/".join(parts)
