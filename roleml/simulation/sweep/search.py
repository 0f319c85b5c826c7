"""Random search, and the early end of bad runs. Optuna draws the values and judges the curves."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.library.rounds.metrics import Mode
from roleml.runs.compare.differences import canonical_json
from roleml.shared.extras import install_command
from roleml.shared.usage import CommandError

#: No run ends early before this many are complete.
LEAST_COMPLETE = 3
#: The draws for each wanted combination, after which no new one is expected.
_MOST_DRAWS = 20


def require_optuna() -> Any:
    """Return the package `optuna`. Raises CommandError if it is not installed."""
    try:
        import optuna
    except ModuleNotFoundError as error:
        raise CommandError(
            f"'trials' and 'end_bad_after' need Optuna: {install_command('search')}"
        ) from error
    optuna.logging.set_verbosity(optuna.logging.WARNING)
    return optuna


def random_combinations(settings: Mapping[str, Any], number: int, seed: int) -> list[dict[str, Any]]:
    """Draw up to `number` different combinations of settings. A larger number keeps the first ones."""
    optuna = require_optuna()
    study = optuna.create_study(sampler=optuna.samplers.RandomSampler(seed % 2**32))
    found: dict[str, dict[str, Any]] = {}
    for _ in range(number * _MOST_DRAWS):
        trial = study.ask()
        drawn = {name: _draw_value(trial, name, values) for name, values in settings.items()}
        found[canonical_json(drawn)] = drawn
        if len(found) == number:
            break
    return list(found.values())


def _draw_value(trial: Any, name: str, values: Mapping[str, Any] | Sequence[Any]) -> Any:
    """Draw one setting's value with an Optuna trial, from a list or from a range `{low, high, log}`."""
    if not isinstance(values, Mapping):
        return values[trial.suggest_int(name, 0, len(values) - 1)]
    low = values["low"]
    high = values["high"]
    log = bool(values.get("log"))
    if isinstance(low, int) and isinstance(high, int):
        return trial.suggest_int(name, low, high, log=log)
    exact = trial.suggest_float(name, low, high, log=log)
    # few digits, so that people can type the value
    for digits in range(3, 18):
        rounded = float(f"{exact:.{digits}g}")
        if low <= rounded <= high and abs(rounded - exact) < (high - low) / 1000:
            return rounded
    return exact


class MedianRule:
    """The rule that a run is bad if its best value so far is worse than the median of the complete runs."""

    def __init__(self, after: int, mode: Mode) -> None:
        optuna = require_optuna()
        self._study = optuna.create_study(
            direction="minimize" if mode == "min" else "maximize",
            sampler=optuna.samplers.RandomSampler(),
            pruner=optuna.pruners.MedianPruner(n_startup_trials=LEAST_COMPLETE, n_warmup_steps=after),
        )
        #: for each run, its trial and the steps that were reported
        self._trials: dict[Path, tuple[Any, set[int]]] = {}

    def add_complete(self, run: Path, curve: Mapping[float, float]) -> None:
        """Add a complete run to those that others are compared with."""
        self._study.tell(self._update_trial(run, curve), 0.0)  # the rule reads only the curve

    def is_bad(self, run: Path, curve: Mapping[float, float]) -> bool:
        """Tell whether a run with this curve should end now."""
        return bool(self._update_trial(run, curve).should_prune())

    def _update_trial(self, run: Path, curve: Mapping[float, float]) -> Any:
        """Report the new points of a run's curve to its Optuna trial, and return the trial."""
        if run not in self._trials:
            self._trials[run] = self._study.ask(), set()
        trial, reported = self._trials[run]
        for step, value in curve.items():
            if step >= 0 and round(step) not in reported:
                reported.add(round(step))
                trial.report(value, round(step))
        return trial
