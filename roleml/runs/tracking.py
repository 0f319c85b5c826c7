"""Forwarding of a run's metrics log to experiment trackers: MLflow, TensorBoard or Weights & Biases."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from importlib.util import find_spec
from pathlib import Path
from typing import Any, Protocol

from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import RECORD, Entry, RecordReader
from roleml.library.recorder.mlflow import MLflowWriter, open_store
from roleml.library.recorder.tensorboard import TensorBoardWriter
from roleml.library.recorder.wandb import WandbWriter
from roleml.runs.compare.differences import format_setting
from roleml.runs.folder import RUN, RUNS
from roleml.runs.reading.curves import Curves
from roleml.runs.run import Run
from roleml.runs.settings import settings
from roleml.shared.extras import install_command
from roleml.shared.paths import exists, is_file
from roleml.shared.usage import CommandError
from roleml.shared.waiting import VIRTUAL_EPOCH_S

logger = logging.getLogger("roleml.runs")

POLL_S = 1.0
#: The metric with the time of a virtual clock.
SIMULATED = "simulated_seconds"
_MODULES = {"mlflow": "mlflow", "tensorboard": "tensorboardX", "wandb": "wandb"}


class _Tracker(Protocol):
    """The interface of a writer for one experiment tracker."""

    #: the tracker's name for the run, with which a resumed run continues
    id: str

    def describe(self, settings: Mapping[str, Any]) -> None:
        """Send the run's settings to the tracker, as its hyperparameters."""

    def write(self, entry: Entry) -> None:
        """Send one entry of the metrics log to the tracker."""

    def finish(self, state: str, reason: str | None, files: Sequence[Path]) -> None:
        """End the tracker's run, with its final state, the reason of a failure, and its output files."""


_OPEN: dict[str, Callable[[Run, str | None], _Tracker]] = {
    "mlflow": lambda run, known: MLflowWriter(run.folder, store=RUNS, id=known),
    "tensorboard": lambda run, known: TensorBoardWriter(run.folder / "tensorboard"),
    "wandb": lambda run, known: WandbWriter(run.folder, id=run.id),
}


def require_trackers(names: Sequence[str]) -> None:
    """Raise CommandError if the package of a tracker is not installed."""
    for name in names:
        if find_spec(_MODULES[name]) is None:
            raise CommandError(f"the tracker {name} is not installed: {install_command(name)}")


def prepare_trackers(names: Sequence[str]) -> None:
    """Check that the trackers are installed, and create MLflow's store before parallel runs race to do so."""
    require_trackers(names)
    if "mlflow" in names:
        open_store(RUNS)


@contextmanager
def tracked(
    run: Run, names: Sequence[str], shared: Collection[str], models: Sequence[Path]
) -> Iterator[None]:
    """Forward a run's metrics to experiment trackers during the block, and end the run when it exits.

    The error of a tracker that cannot be opened is raised. A later error is logged, and the run continues
    without that tracker.

    Args:
        names: the trackers, such as "mlflow".
        shared: the roles that several actors have. Their metrics are sent at the end, as means.
        models: the model files to hand to the trackers at the end.
    """
    feed = _TrackerFeed(run, shared)
    ended = threading.Event()

    def follow() -> None:
        """Send new metrics to the trackers once a second, until the run ends."""
        while not ended.wait(POLL_S):
            feed.send_new()

    try:
        with run:
            feed.open(names)
            thread = threading.Thread(target=follow, name="roleml-tracking", daemon=True)
            thread.start()
            try:
                yield
            finally:
                ended.set()
                thread.join()
                feed.send_new()
    finally:
        feed.finish(models)


class _TrackerFeed:
    """The open trackers of a run, and the number of entries of its metrics log that each has received."""

    def __init__(self, run: Run, averaged_roles: Collection[str]) -> None:
        """Prepare to read a run's metrics log. The metrics of `averaged_roles` are averaged over actors."""
        self._run = run
        self._averaged_roles = averaged_roles
        self._trackers: dict[str, _Tracker] = {}
        self._saved_state: dict[str, dict[str, Any]] = run.details.setdefault("trackers", {})
        self._reader = RecordReader(run.folder / RECORD)
        self._entries_read = 0
        self._means = Curves()

    def open(self, names: Sequence[str]) -> None:
        """Start or resume the run at each named tracker, such as "mlflow", and send it the run's settings."""
        for name in names:
            state = self._saved_state.setdefault(name, {"id": None, "entries": 0})
            self._trackers[name] = _OPEN[name](self._run, state["id"])
            state["id"] = self._trackers[name].id
            self._trackers[name].describe(_flat_settings(self._run))
        self._run.save()

    def send_new(self) -> None:
        """Send each tracker the entries of the metrics log that it has not received yet."""
        read_before = self._entries_read
        for entry in self._reader.new() if exists(self._run.folder / RECORD) else ():
            if entry.source.instance_name in self._averaged_roles:
                self._means.add(entry)
                continue
            self._entries_read += 1
            sent = _with_real_time(entry) if self._run.is_virtual else entry
            for name in list(self._trackers):
                if self._entries_read > self._saved_state[name]["entries"] and self._call_tracker(
                    name, "write", sent
                ):
                    self._saved_state[name]["entries"] = self._entries_read
        if self._entries_read > read_before:
            self._run.save()

    def finish(self, models: Sequence[Path]) -> None:
        """Send the metrics averaged over clients, the final state and the model files to each tracker."""
        run = self._run
        files = dict.fromkeys([run.folder / RUN, *models, *sorted(run.folder.glob("model.*"))])
        written = [file for file in files if is_file(file) and file.stat().st_mtime >= run.time - 1]
        for role, step, values in self._means.steps():
            for name in list(self._trackers):
                self._call_tracker(
                    name, "write", Entry(run.time, RoleInstanceID("mean", role), round(step), values)
                )
        for name in list(self._trackers):
            self._call_tracker(name, "finish", run.state, run.reason, written)

    def _call_tracker(self, name: str, method: str, *arguments: Any) -> bool:
        """Call a method of the named tracker. If it raises, log that, drop the tracker, and return False."""
        try:
            getattr(self._trackers[name], method)(*arguments)
        except Exception as error:  # noqa: BLE001  # each tracker has its own errors, and none may end the run
            logger.warning("%s does not get the rest of the run in %s: %s", name, self._run.folder, error)
            del self._trackers[name]
        return name in self._trackers


def _with_real_time(entry: Entry) -> Entry:
    """Return a metrics entry stamped with the current time, with its simulated time as another metric.

    Trackers show the timestamp as a date.
    """
    return entry._replace(time=time.time(), values={**entry.values, SIMULATED: entry.time - VIRTUAL_EPOCH_S})


def _flat_settings(run: Run) -> dict[str, Any]:
    """Return a run's id, code version and settings as a flat dict, with keys like `trainer.model.lr`."""
    flat: dict[str, Any] = {
        "run": run.id,
        **{f"code.{key}": format_setting(each) for key, each in run.code.items()},
    }
    for each in settings(run.settings):
        in_list = any(isinstance(key, int) for key in each.path[2:])
        if in_list or isinstance(each.value, Mapping) or each.path == ("profiles",):
            continue
        value = each.value
        if not isinstance(value, int | float):
            value = format_setting(value)
        if flat.setdefault(".".join(each.plain), value) != value:
            flat[".".join(each.names)] = value
    return flat
