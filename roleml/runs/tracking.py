"""The copy of a run at MLflow, TensorBoard or Weights & Biases. It follows the file of the record."""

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
from roleml.runs.compare.differences import shown
from roleml.runs.compare.recorded_run import Curves
from roleml.runs.folder import RUN, RUNS
from roleml.runs.run import Run
from roleml.runs.settings import settings
from roleml.shared.usage import CommandError
from roleml.shared.waiting import VIRTUAL_EPOCH_S

__all__ = ["prepare_trackers", "require_trackers", "tracked"]

logger = logging.getLogger("roleml.runs")

POLL_S = 1.0
#: The metric with the time of a virtual clock.
SIMULATED = "simulated_seconds"
_MODULES = {"mlflow": "mlflow", "tensorboard": "tensorboardX", "wandb": "wandb"}


class _Tracker(Protocol):
    #: the tracker's name for the run, with which a resumed run continues
    id: str

    def describe(self, settings: Mapping[str, Any]) -> None: ...

    def write(self, entry: Entry) -> None: ...

    def finish(self, state: str, reason: str | None, files: Sequence[Path]) -> None: ...


_OPEN: dict[str, Callable[[Run, str | None], _Tracker]] = {
    "mlflow": lambda run, known: MLflowWriter(run.folder, store=RUNS, id=known),
    "tensorboard": lambda run, known: TensorBoardWriter(run.folder / "tensorboard"),
    "wandb": lambda run, known: WandbWriter(run.folder, id=run.id),
}


def require_trackers(names: Sequence[str]) -> None:
    """Raise CommandError if the package of a tracker is not installed."""
    for name in names:
        if find_spec(_MODULES[name]) is None:
            raise CommandError(f"the tracker {name} is not installed: pip install 'roleml[{name}]'")


def prepare_trackers(names: Sequence[str]) -> None:
    """Create what several runs share, so that they can begin at the same time. See `require_trackers`."""
    require_trackers(names)
    if "mlflow" in names:
        open_store(RUNS)


@contextmanager
def tracked(
    run: Run, names: Sequence[str], shared: Collection[str], models: Sequence[Path]
) -> Iterator[None]:
    """Send a run to trackers during the block, and end the run with it.

    The metrics of the `shared` roles, which several actors have, are sent at the end, as means. The error of
    a tracker that cannot be opened is raised. A later error is logged, and the run continues without it.
    """
    feed, ended = _Feed(run, shared), threading.Event()

    def follow() -> None:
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


class _Feed:
    """The trackers of a run, and the position of each in its record."""

    def __init__(self, run: Run, shared: Collection[str]) -> None:
        self._run = run
        self._shared = shared
        self._trackers: dict[str, _Tracker] = {}
        self._known: dict[str, dict[str, Any]] = run.details.setdefault("trackers", {})
        self._reader = RecordReader(run.folder / RECORD)
        self._number = 0
        self._means = Curves()

    def open(self, names: Sequence[str]) -> None:
        for name in names:
            known = self._known.setdefault(name, {"id": None, "entries": 0})
            self._trackers[name] = _OPEN[name](self._run, known["id"])
            known["id"] = self._trackers[name].id
            self._trackers[name].describe(_flat(self._run))
        self._run.save()

    def send_new(self) -> None:
        before = self._number
        for entry in self._reader.new() if (self._run.folder / RECORD).exists() else ():
            if entry.source.instance_name in self._shared:
                self._means.add(entry)
                continue
            self._number += 1
            sent = _with_real_time(entry) if self._run.is_virtual else entry
            for name in list(self._trackers):
                if self._number > self._known[name]["entries"] and self._call(name, "write", sent):
                    self._known[name]["entries"] = self._number
        if self._number > before:
            self._run.save()

    def finish(self, models: Sequence[Path]) -> None:
        run = self._run
        files = dict.fromkeys([run.folder / RUN, *models, *sorted(run.folder.glob("model.*"))])
        written = [file for file in files if file.is_file() and file.stat().st_mtime >= run.time - 1]
        for role, step, values in self._means.steps():
            for name in list(self._trackers):
                self._call(name, "write", Entry(run.time, RoleInstanceID("mean", role), round(step), values))
        for name in list(self._trackers):
            self._call(name, "finish", run.state, run.reason, written)

    def _call(self, name: str, method: str, *arguments: Any) -> bool:
        try:
            getattr(self._trackers[name], method)(*arguments)
        except Exception as error:  # noqa: BLE001  # each tracker has its own errors, and none may end the run
            logger.warning("%s does not get the rest of the run in %s: %s", name, self._run.folder, error)
            del self._trackers[name]
        return name in self._trackers


def _with_real_time(entry: Entry) -> Entry:
    """Return an entry whose simulated time is one of its values. Trackers show `time` as a date."""
    return entry._replace(time=time.time(), values={**entry.values, SIMULATED: entry.time - VIRTUAL_EPOCH_S})


def _flat(run: Run) -> dict[str, Any]:
    """Return the settings by names such as `trainer.model.lr`, with the origin of the run."""
    found: dict[str, Any] = {"run": run.id, **{f"code.{key}": shown(each) for key, each in run.code.items()}}
    for each in settings(run.settings):
        in_list = any(isinstance(key, int) for key in each.path[2:])
        if in_list or isinstance(each.value, Mapping) or each.path == ("profiles",):
            continue
        value = each.value if isinstance(each.value, int | float) else shown(each.value)
        if found.setdefault(".".join(each.plain), value) != value:
            found[".".join(each.names)] = value
    return found
