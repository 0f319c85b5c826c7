"""Scores as typed values. Runs store them under names such as `clients.test_loss.worst`."""

from __future__ import annotations

import math
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Literal, NamedTuple

from roleml.library.caveats import HIDDEN_NUMBERS, HIDING_KINDS, Caveat
from roleml.library.recorder.entries import is_client_count
from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN, PREFIXES, plain_name
from roleml.runs.privacy import MODEL_EPSILON
from roleml.shared.intervals import ENDS, FLAGGED, OF_BASELINE, SEASONAL, Interval

#: the ends of the names with which a coordinator describes the spread of a metric over its clients
_DETAILS = ("q1", "median", "q3", "worst", "best")
#: the text in place of a score that a hub has hidden
HIDDEN = "hidden"


class Basis(NamedTuple):
    """The part of the data on which scores were measured, and the place that has reported them."""

    #: None if the run has no validation part, so that every round was measured on the test part
    part: Literal["test", "validation"] | None
    place: Literal["server", "clients"]

    @property
    def prefix(self) -> str:
        """The start of the stored names, such as `clients.val_`."""
        place = CLIENTS if self.place == "clients" else ""
        return place + PREFIXES.get(self.part or "", "")


#: All bases, the most telling first. The first one with scores gives the headline of a run.
BASES = (
    Basis("test", "server"),
    Basis("test", "clients"),
    Basis("validation", "server"),
    Basis("validation", "clients"),
    Basis(None, "server"),
    Basis(None, "clients"),
)


@dataclass(frozen=True)
class Score:
    """A number with its 95% interval and its spread over the clients, as far as these are known."""

    #: an integer is a count, such as `samples`
    value: int | float
    interval: Interval | None = None
    #: the number of clients that have measured it
    clients: float | None = None
    best: float | None = None
    median: float | None = None
    worst: float | None = None
    worst_client: str | None = None
    #: True if the value is NaN because the hub has hidden it
    is_hidden: bool = False
    #: the score of a trivial prediction, if the run has stored it
    baseline: float | None = None

    def text(self, format_number: Callable[[float], str]) -> str:
        """Return the formatted value, or "hidden"."""
        return HIDDEN if self.is_hidden else format_number(self.value)


@dataclass(frozen=True)
class Scores:
    """Numbers and tables of classes, each by its name."""

    numbers: Mapping[str, Score] = field(default_factory=dict)
    #: counts by true and predicted class; with several labels, by label first. None is a hidden count.
    confusions: Mapping[str, Sequence[Any]] = field(default_factory=dict)
    #: columns such as `recall` and `samples`, with a value for each class
    per_class: Mapping[str, Mapping[str, Any]] = field(default_factory=dict)
    #: the scores of a trivial prediction. A forecast has its `mae`, even if the model has none.
    baselines: Mapping[str, float] = field(default_factory=dict)

    @staticmethod
    def of(
        stored: object, worst_clients: Mapping[str, str] | None = None, caveats: Sequence[Caveat] = ()
    ) -> Scores:
        """Read the scores in a result or a logged entry. `worst_clients` has a client's name by metric.

        The run's `caveats` tell a hidden score from an undefined one.
        """
        if not isinstance(stored, Mapping):
            return Scores()
        values = {str(name): value for name, value in stored.items()}
        numbers = {}
        confusions = {}
        per_class = {}
        baselines = {}
        for name, value in values.items():
            number = _number(value)
            if number is not None and name.endswith(OF_BASELINE):
                baselines[name.removesuffix(OF_BASELINE)] = number
            if number is not None and not is_detail(name, values):
                low, high = (_number(values.get(name + end)) for end in ENDS)
                numbers[name] = Score(
                    number,
                    interval=None if low is None or high is None else (low, high),
                    clients=_number(values.get(f"{name}.count")),
                    best=_number(values.get(f"{name}.best")),
                    median=_number(values.get(f"{name}.median")),
                    worst=_number(values.get(f"{name}.worst")),
                    worst_client=(worst_clients or {}).get(name),
                    is_hidden=is_hidden(name, number, caveats),
                    baseline=_number(values.get(name + OF_BASELINE)),
                )
            elif name.endswith("confusion") and isinstance(value, list):
                confusions[name] = value
            elif name.endswith("per_class") and isinstance(value, Mapping):
                per_class[name] = value
        return Scores(numbers, confusions, per_class, baselines)

    @property
    def names(self) -> list[str]:
        """The names of all numbers and tables."""
        return [*self.numbers, *self.confusions, *self.per_class]

    def select(self, is_wanted: Callable[[str], bool], strip: str = "") -> Scores:
        """Return the scores with the wanted names, from which the prefix `strip` is removed."""
        parts: list[Mapping[str, Any]] = [self.numbers, self.confusions, self.per_class, self.baselines]
        selected = [
            {name.removeprefix(strip): value for name, value in part.items() if is_wanted(name)}
            for part in parts
        ]
        return Scores(*selected)

    def under(self, prefix: str) -> Scores:
        """Return the scores whose names begin with a prefix, under their names without it."""
        return self.select(lambda name: name.startswith(prefix), strip=prefix)

    def on(self, basis: Basis) -> Scores:
        """Return the scores of one part and place, under plain names such as `accuracy`."""
        return self.under(basis.prefix)

    @property
    def main(self) -> dict[str, Score]:
        """The numbers that score the run's model, unlike counts, epsilon and the clients' own models."""
        return {
            name: score
            for name, score in self.numbers.items()
            if isinstance(score.value, float)
            and "." not in name
            and name not in ("epsilon", MODEL_EPSILON, DISTANCE)
            and not name.startswith((OWN, MEAN_MODEL))
        }

    @property
    def basis(self) -> Basis | None:
        """The most telling part and place that has scores, or None if the model was not tested."""
        return next((basis for basis in BASES if self.on(basis).main), None)

    @property
    def headline(self) -> Scores:
        """The scores on `basis`, under their plain names."""
        basis = self.basis
        return Scores() if basis is None else self.on(basis)

    def last_value_scores(self) -> dict[str, float]:
        """Return the scores of repeating the last value, or `{}` unless the run is a forecast."""
        is_forecast = "mae" in self.baselines  # other runs may have stored the `rmse` of the mean
        return dict(self.baselines) if is_forecast else {}

    def baseline_rmse(self) -> float | None:
        """Return the `rmse` of predicting the mean or the last value, if these scores tell it."""
        rmse = self.numbers.get("rmse")
        r2 = self.numbers.get("r2")
        if rmse is None:
            return None
        if rmse.baseline is None and r2 is not None and r2.value < 1:
            return rmse.value / math.sqrt(1 - r2.value)  # exact for one target
        return rmse.baseline

    def classes_without_samples(self) -> list[int]:
        """Return the numbers of the classes for which the table `confusion` or `per_class` counts nothing."""
        samples = self.per_class.get("per_class", {}).get("samples")
        if isinstance(samples, list):
            return [index for index, count in enumerate(samples) if count == 0]
        rows = self.confusions.get("confusion", ())
        return [index for index, row in enumerate(rows) if _has_no_samples(row)]


def is_hidden(metric: str, value: float, caveats: Iterable[Caveat]) -> bool:
    """Return True if a metric's value stands for a score that the hub of a run with `caveats` has hidden."""
    if not any(caveat.kind in HIDING_KINDS for caveat in caveats):
        return False
    return plain_name(metric).removeprefix(OWN) in HIDDEN_NUMBERS and math.isnan(value)


def is_series_entry(name: str) -> bool:
    """Return True for a forecast's baseline or a flagged share, which have lines of their own."""
    plain = plain_name(name)
    return name.endswith(SEASONAL) or plain == f"mae{OF_BASELINE}" or plain.startswith(FLAGGED)


def is_detail(name: str, names: Container[str]) -> bool:
    """Return True if a metric only describes another in `names`, as `accuracy.q1` does, or a series."""
    if is_client_count(name, names) or is_series_entry(name):
        return True
    base, _, end = name.rpartition(".")
    is_spread = end in _DETAILS and f"{base}.q1" in names
    return base in names and (is_spread or name.endswith((*ENDS, OF_BASELINE)))


def _number(value: object) -> float | None:
    """Return a stored number, or None for any other value. `run.json` has NaN and infinity as strings."""
    if isinstance(value, str) and value in ("nan", "inf", "-inf"):
        return float(value)
    return value if isinstance(value, int | float) else None


def _has_no_samples(row: object) -> bool:
    """Return True if a class's row of a confusion matrix, or a label's own matrix, has no true samples."""
    if not isinstance(row, list) or not row:
        return False
    counts = row[-1] if isinstance(row[-1], list) else row
    return all(count == 0 for count in counts)
