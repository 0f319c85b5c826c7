"""The differential privacy of a run's model, including the earlier runs from whose models it has started."""

from __future__ import annotations

import math
import os
from dataclasses import asdict, dataclass, replace
from datetime import datetime
from pathlib import Path

from roleml.library.conductor.helpers import unescaped
from roleml.runs.config_reader import (
    DEFAULT_DELTA,
    element_of,
    find_step,
    is_class,
    options_of,
    roles_in,
    steps_of,
)
from roleml.runs.folder import holds_run
from roleml.runs.run import Run
from roleml.shared.collections.nested import value_at
from roleml.shared.usage import CommandError

#: the name of the whole model's epsilon in a result; it is infinite without a guarantee
MODEL_EPSILON = "model_epsilon"
_DETAILS_KEY = "privacy"
_MODEL_FILES = ("model.safetensors", "model.npz")


@dataclass(frozen=True)
class Guarantee:
    """The (epsilon, delta) that a model has spent in all its runs, assuming the same clients or records."""

    #: None if there is no guarantee
    epsilon: float | None = None
    delta: float | None = None
    #: `clients` or `records`
    of: str | None = None
    runs: int = 1
    #: why there is no guarantee
    reason: str = ""

    def __str__(self) -> str:
        """Return a sentence with the total privacy budget, or with the reason why there is no guarantee."""
        if self.epsilon is None:
            return f"the model as a whole has no DP guarantee, since {self.reason}"
        if self.runs == 2:
            earlier = "the earlier run"
        else:
            earlier = f"the {self.runs - 1} earlier runs"
        return f"with {earlier}, the model has spent epsilon {self.epsilon:.3g} and delta {self.delta:.3g}"


def record_guarantee(run: Run) -> None:
    """Store the model's total differential-privacy budget in a finished run's result and details.

    This is only done if the run's own epsilon does not hold for the model: the run started from a saved
    model, or its noise followed the seed. Without a guarantee, `model_epsilon` is infinite.
    """
    if _single_run_guarantee(run) is not None and (
        _initial_model_file(run) is not None or _has_seeded_noise(run)
    ):
        total = _total_guarantee(run)
        run.details[_DETAILS_KEY] = asdict(total)
        run.result = {**run.result, MODEL_EPSILON: math.inf if total.epsilon is None else total.epsilon}


def guarantee_in(run: Run) -> Guarantee | None:
    """Return the total privacy budget of a run's model, or None if `record_guarantee` has stored none."""
    stored = run.details.get(_DETAILS_KEY)
    if stored and value_at(run.result, MODEL_EPSILON) is not None:
        return Guarantee(**stored)
    return None


def _total_guarantee(run: Run) -> Guarantee:
    """Add up the epsilons and deltas of a run and of the runs whose models it started from.

    This is basic composition. If a run in the chain gives no guarantee, the result has only a `reason`.
    """
    own = _single_run_guarantee(run)
    file = _initial_model_file(run)
    if own is None:
        if run.state == "complete":
            problem = "did not use DP"
        else:
            problem = "is not complete, and its privacy cost is unknown"
        return Guarantee(reason=f"the earlier run {run.folder.name} {problem}")
    if _has_seeded_noise(run):
        return Guarantee(reason=f"the noise of the run {run.folder.name} followed its seed")
    if file is None:
        return own
    earlier = _run_that_saved(file, before=run)
    if earlier is None:
        return Guarantee(reason=f"no earlier run records how its initial model, {file.name}, was trained")
    spent = guarantee_in(earlier) or _total_guarantee(earlier)
    if spent.epsilon is None or spent.delta is None:
        return spent
    if own.of != spent.of or own.epsilon is None or own.delta is None:
        return Guarantee(reason=f"the earlier run {earlier.folder.name} protected {spent.of}, not {own.of}")
    return replace(
        own, epsilon=own.epsilon + spent.epsilon, delta=own.delta + spent.delta, runs=spent.runs + 1
    )


def _has_seeded_noise(run: Run) -> bool:
    """Return True if a run's privacy noise followed its seed, so that it protects nothing."""
    return bool(value_at(run.settings, "experiment", "seeded_noise"))


def _run_that_saved(file: Path, before: Run) -> Run | None:
    """Return the run in whose folder a model file is, or None if there is none.

    The run must have begun earlier than the run `before`. A later one has only reused the folder.
    """
    if file.name not in _MODEL_FILES or not holds_run(file.parent):
        return None
    try:
        run = Run.read(file.parent)
    except CommandError:
        return None
    if datetime.fromisoformat(run.began) < datetime.fromisoformat(before.began):
        return run
    return None


# Runs of earlier versions have these facts only in their settings.


def _single_run_guarantee(run: Run) -> Guarantee | None:
    """Return the privacy budget that this run alone has spent, without the runs that it started from.

    Return None if it has no epsilon, or if its noise is not from the step `noise` or from DP-SGD.
    """
    epsilon = value_at(run.result, "epsilon")
    if not isinstance(epsilon, int | float):
        return None
    roles = roles_in(run.settings)
    noise = find_step("noise", steps_of(roles))
    if noise is not None:
        return Guarantee(epsilon, noise.get("delta", DEFAULT_DELTA), "clients")
    for role in roles:
        if is_class(role, "record-trainer"):
            return Guarantee(epsilon, options_of(role).get("delta") or DEFAULT_DELTA, "records")
    return None


def _initial_model_file(run: Run) -> Path | None:
    """Return the file from which a run loaded its initial model (the option `start_from`), or None."""
    for model in (element_of(role, "model") for role in roles_in(run.settings)):
        file = value_at(model, "constructor", "options", "file") or value_at(model, "deserializer_source")
        if isinstance(file, str):
            return Path(os.path.abspath(unescaped(file)))
    return None
