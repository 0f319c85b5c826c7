"""The progress of a run, its best model, and the conditions that end it."""

from __future__ import annotations

import copy
import math
import uuid
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from roleml.library.rounds.cost import Cost
from roleml.library.rounds.metrics import (
    CLIENTS,
    MODES,
    USUAL,
    Mode,
    as_number,
    mode_of,
    of_part,
    plain_name,
)
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

__all__ = ["Best", "Goal", "Progress"]


@dataclass
class Best:
    """The best round so far. Rounds are counted from 0."""

    round: int
    value: float
    metrics: dict[str, Any]
    params: Any


@dataclass
class Progress(Cost):
    """The progress of a run."""

    run: str = field(default_factory=lambda: uuid.uuid4().hex)
    rounds_done: int = 0
    #: the result of the last test
    result: dict[str, Any] | None = None
    seconds: float = 0.0
    #: the size of the parameters that were transferred, to the clients and back
    nbytes: int = 0
    best: Best | None = None
    #: the first round that was tested with the metric that defines the best one
    first_test: int | None = None
    #: the last one
    last_test: int | None = None
    #: True if clients have measured the model on a part for validation
    clients_validate: bool = False
    #: the largest epsilon that a client has reported for its records
    epsilon: float = 0.0

    def add_epsilons(self, answers: Iterable[Mapping[str, Any]]) -> float:
        """Count the privacy that clients report as spent, and return `epsilon`: see `RecordTrainer`."""
        reported = (answer.get("epsilon_of_records") for answer in answers)
        self.epsilon = max([self.epsilon, *(each for each in reported if isinstance(each, float))])
        return self.epsilon

    def add(self, seconds: float, nbytes: int, result: dict[str, Any] | None) -> None:
        """Count a completed round."""
        self.rounds_done += 1
        self.spend(seconds, nbytes)
        self.result = result

    def best_result(self, *, private: bool) -> dict[str, Any]:
        """Return the metrics of the best round. All rounds have cost privacy, also those after that one."""
        assert self.best is not None
        last = self.result or {}
        spent = {"epsilon": last["epsilon"]} if private and "epsilon" in last else {}
        spent = {"epsilon": self.epsilon, **spent} if self.epsilon else spent
        return {**self.best.metrics, **spent, "round": self.best.round}

    def to_state(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""
        return {**vars(self), "best": self.best and dict(vars(self.best))}

    @staticmethod
    def of_state(state: Mapping[str, Any]) -> Progress:
        """Restore the progress from a checkpoint."""
        best = state.get("best")
        return Progress(**{**state, "best": best and Best(**best)})


@dataclass(frozen=True)
class Goal:
    """The metric that defines the best round, and conditions that end a run early. All are optional.

    `mode` tells whether low or high values of the metric are better. It may be omitted for usual metrics. If
    the data have a part for validation, `accuracy` means `val_accuracy`.

    Raises:
        ValueError: an option needs a metric, or the direction of the metric is unknown.
    """

    metric: str | None = None
    patience: int | None = None
    target: float | None = None
    max_seconds: float | None = None
    max_bytes: float | None = None
    mode: Mode | None = None

    def __post_init__(self) -> None:
        for name in ("patience", "target", "mode"):
            if getattr(self, name) is not None and self.metric is None:
                raise option_error(name, "needs the option 'metric', such as accuracy")
        if self.mode not in (None, *MODES):
            raise option_error("mode", f"is {self.mode!r}; write min if low values are better, or max")
        if self.metric is not None and self.mode_of(self.metric) is None:
            raise option_error(
                "metric",
                f"is {self.metric}, and RoleML does not know whether low or high values are better; "
                f"add 'mode: min' or 'mode: max'{did_you_mean(plain_name(self.metric), USUAL)}",
            )

    def mode_of(self, metric: str) -> Mode | None:
        """Return the direction of a metric, of the server or of a client. None if it is unknown."""
        if self.mode is not None and plain_name(metric) == plain_name(self.metric or ""):
            return self.mode
        return mode_of(metric)

    def record(self, progress: Progress, measured: Mapping[str, Any], params: Any) -> None:
        """Keep the model of the last round if it is the best so far.

        A metric that was reported in an earlier round may be missing in this one, as if it were NaN.

        Raises:
            ValueError: the metric has never been reported.
        """
        if self.metric is None:
            return
        (validated,) = of_part("validation", {self.metric: None})
        value, number = (
            as_number(measured.get(validated, measured.get(self.metric))),
            progress.rounds_done - 1,
        )
        if not self.metric.startswith(CLIENTS) or any(name.startswith(CLIENTS) for name in measured):
            progress.last_test = number  # clients do not test in every round
        if not isinstance(value, int | float):
            if progress.best is not None or progress.first_test is not None:
                return  # such as the clients that measure it are offline
            if self.metric.startswith(CLIENTS) and not any(name.startswith(CLIENTS) for name in measured):
                return  # the clients do not test in every round
            hint = did_you_mean(self.metric, measured)
            from roleml.library.rounds.scores import SCORES  # needs NumPy, unlike `roleml runs`

            if (name := plain_name(self.metric)) in SCORES:
                hint += f"; to measure it, add 'scores: [{name}]'"
            raise ValueError(f"no role reports the metric {self.metric!r} of the coordinator's options{hint}")
        if progress.first_test is None:
            progress.first_test = number
        if not math.isnan(value) and (progress.best is None or self._is_better(value, progress.best.value)):
            progress.best = Best(number, value, dict(measured), copy.deepcopy(params))

    def reached(self, progress: Progress) -> str | None:
        """Return why the run ends now, or None if it continues."""
        best = progress.best
        if best is not None and self.target is not None and not self._is_better(self.target, best.value):
            return f"{self.metric} is {best.value:g}, and the target {self.target:g}"
        last_better = progress.first_test if best is None else best.round
        if last_better is not None and self.patience is not None:
            last_test = progress.rounds_done - 1 if progress.last_test is None else progress.last_test
            since = last_test - last_better
            if since >= self.patience:
                return f"{self.metric} " + (
                    "has been NaN in each test" if best is None else f"has not improved for {since} rounds"
                )
        if self.max_seconds is not None and progress.seconds >= self.max_seconds:
            return f"the rounds have taken {progress.seconds:.0f} s of at most {self.max_seconds:g} s"
        if self.max_bytes is not None and progress.nbytes >= self.max_bytes:
            return f"{progress.nbytes:.2g} bytes were sent, of at most {self.max_bytes:.2g}"
        return None

    def _is_better(self, value: float, than: float) -> bool:
        if math.isnan(than):
            return True
        return value < than if self.mode_of(self.metric or "") == "min" else value > than
