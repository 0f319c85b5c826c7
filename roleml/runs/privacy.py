"""The differential privacy of a run's model, including the earlier runs from whose models it has started."""

from __future__ import annotations

import math
import os
from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import Any

from roleml.library.conductor.helpers import unescaped
from roleml.names import SHORT_NAMES
from roleml.runs.folder import holds_run
from roleml.runs.run import Run
from roleml.shared.collections.nested import value_at
from roleml.shared.usage import CommandError

__all__ = ["MODEL_EPSILON", "Guarantee", "guarantee_in", "record_guarantee"]

#: the name of the whole model's epsilon in a result; it is infinite without a guarantee
MODEL_EPSILON = "model_epsilon"
_DETAIL = "privacy"
_MODEL_FILES = ("model.safetensors", "model.npz")
#: the default of the step `noise`, and of `RecordTrainer`
_DELTA = 1e-5


@dataclass(frozen=True)
class Guarantee:
    """The privacy that a model has spent in all its runs, if they had the same clients or records."""

    #: None if there is no guarantee
    epsilon: float | None = None
    delta: float | None = None
    #: `clients` or `records`
    of: str | None = None
    runs: int = 1
    #: why there is no guarantee
    reason: str = ""

    def __str__(self) -> str:
        if self.epsilon is None:
            return f"the model as a whole has no guarantee, since {self.reason}"
        earlier = "the earlier run" if self.runs == 2 else f"the {self.runs - 1} earlier runs"
        return f"with {earlier}, the model has spent epsilon {self.epsilon:.3g} and delta {self.delta:.3g}"


def record_guarantee(run: Run) -> None:
    """Add the epsilon of the whole model to a finished run, if the run's own one does not hold for it.

    That is so if it began with a saved model, or if its noise was not secret.
    """
    if _own(run) is not None and (_first_model(run) is not None or _has_seeded_noise(run)):
        whole = _whole(run)
        run.details[_DETAIL] = asdict(whole)
        run.result = {**run.result, MODEL_EPSILON: math.inf if whole.epsilon is None else whole.epsilon}


def guarantee_in(run: Run) -> Guarantee | None:
    """Return the guarantee that `record_guarantee` has added to a run, if any."""
    stored = run.details.get(_DETAIL)
    return Guarantee(**stored) if stored and value_at(run.result, MODEL_EPSILON) is not None else None


def _whole(run: Run) -> Guarantee:
    """Add up the epsilons and the deltas of a chain of runs (basic composition)."""
    own, file = _own(run), _first_model(run)
    if own is None:
        lack = "had no noise" if run.state == "complete" else "is not complete, and its cost is unknown"
        return Guarantee(reason=f"the earlier run {run.folder.name} {lack}")
    if _has_seeded_noise(run):
        return Guarantee(reason=f"the noise of the run {run.folder.name} followed its seed")
    if file is None:
        return own
    if (earlier := _run_of(file, before=run)) is None:
        return Guarantee(reason=f"no earlier run tells how its first model, {file.name}, was trained")
    spent = guarantee_in(earlier) or _whole(earlier)
    if spent.epsilon is None or spent.delta is None:
        return spent
    if own.of != spent.of or own.epsilon is None or own.delta is None:
        return Guarantee(reason=f"the earlier run {earlier.folder.name} protected {spent.of}, not {own.of}")
    return replace(
        own, epsilon=own.epsilon + spent.epsilon, delta=own.delta + spent.delta, runs=spent.runs + 1
    )


def _has_seeded_noise(run: Run) -> bool:
    return bool(value_at(run.settings, "experiment", "seeded_noise"))


def _run_of(file: Path, before: Run) -> Run | None:
    """Return the run that has saved a model. A run that has taken its folder later does not count."""
    if file.name not in _MODEL_FILES or not holds_run(file.parent):
        return None
    try:
        run = Run.read(file.parent)
    except CommandError:
        return None
    return run if datetime.fromisoformat(run.began) < datetime.fromisoformat(before.began) else None


# Runs of earlier versions have these facts only in their settings.


def _own(run: Run) -> Guarantee | None:
    """Return what a run itself has spent, or None if it names no epsilon of a known kind."""
    if not isinstance(epsilon := value_at(run.result, "epsilon"), int | float):
        return None
    for role in _roles(run):
        for step in value_at(role, "options", "updates") or ():
            if isinstance(noise := value_at(step, "noise"), Mapping):
                return Guarantee(epsilon, noise.get("delta", _DELTA), "clients")
    for role in _roles(run):
        if value_at(role, "class") in ("record-trainer", SHORT_NAMES["record-trainer"]):
            return Guarantee(epsilon, value_at(role, "options", "delta") or _DELTA, "records")
    return None


def _first_model(run: Run) -> Path | None:
    """Return the file from which a role has loaded its model, as for `start_from`."""
    for model in (value_at(role, "impl", "model") for role in _roles(run)):
        file = value_at(model, "constructor", "options", "file") or value_at(model, "deserializer_source")
        if isinstance(file, str):
            return Path(os.path.abspath(unescaped(file)))
    return None


def _roles(run: Run) -> Iterator[Any]:
    for roles in (value_at(run.settings, "roles") or {}).values():
        yield from roles.values() if isinstance(roles, Mapping) else ()
