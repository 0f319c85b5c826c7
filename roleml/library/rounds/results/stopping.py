"""The progress of a run, its best model, and the conditions that end it."""

from __future__ import annotations

import math
import uuid
from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from roleml.library.rounds.metrics import (
    CLIENTS,
    DETAILS,
    MODES,
    USUAL,
    Mode,
    as_number,
    mode_of,
    of_part,
    part_of,
    plain_name,
    summary,
)
from roleml.library.rounds.results.cost import Cost
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

Tests = Mapping[str | None, Mapping[str, Any]]
"""The tests of one model, by part and by client: `(samples, metrics, tally)`, or None within a secure sum."""

#: Scores tie within this relative distance, since a mean of equal counts may be rounded differently.
_TIE_TOLERANCE = 1e-6


@dataclass
class Best:
    """The best round so far. Rounds are counted from 0."""

    round: int
    value: float
    metrics: dict[str, Any]
    params: Any
    #: the test of each client that has measured `value`; None if these clients are unknown
    tests: dict[str, Any] | None = None
    #: their number; 0 if the server has measured it
    clients: int = 0

    def covers(self, other: Best) -> bool:
        """Tell whether all clients that have measured the other round have also measured this one."""
        if self.tests is None or other.tests is None:
            return self.clients >= other.clients
        return self.tests.keys() >= other.tests.keys()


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
    #: while clients are missing in the tests, the candidate that is not `best`: see `Goal.record`
    runner_up: Best | None = None
    #: the number of tests with all clients, and of those with fewer clients since the last of them
    full_tests: int = 0
    partial_tests: int = 0
    #: the last round that has won a comparison, even if it did not stay the best
    last_better: int | None = None
    #: the trained samples of all rounds; None if they are unknown for any round
    samples: int | None = 0
    #: the number of tests after that of `last_better`, or after the first one
    tests_since_better: int = 0
    #: True if `validate_every` has left the last round without a test
    is_unmeasured: bool = False

    def add_samples(self, samples: int | None) -> None:
        """Count a round's trained samples. None, for an unknown number, makes the total unknown."""
        if samples is None or self.samples is None:
            self.samples = None
        else:
            self.samples += samples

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
        if private and "epsilon" in last:
            spent = {"epsilon": last["epsilon"]}
        else:
            spent = {}
        if self.epsilon:
            spent = {"epsilon": self.epsilon, **spent}
        return {**self.best.metrics, **spent, "round": self.best.round}

    def leave_best(self, model: Any, *, private: bool) -> dict[str, Any] | None:
        """Give a model the parameters of the best round, if there is one. Return the metrics of the model."""
        if self.best is None:
            if self.rounds_done:
                return self.result or {}
            return None
        model.set_params(self.best.params)
        return self.best_result(private=private)

    def to_state(self) -> dict[str, Any]:
        """Return the state for a checkpoint."""
        return {
            name: dict(vars(each)) if isinstance(each, Best) else each for name, each in vars(self).items()
        }

    @staticmethod
    def of_state(state: Mapping[str, Any]) -> Progress:
        """Restore the progress from a checkpoint."""
        rounds = {name: Best(**state[name]) for name in ("best", "runner_up") if state.get(name)}
        uncounted: dict[str, Any] = {"samples": None}  # in the checkpoints of earlier releases
        return Progress(**{**uncounted, **state, **rounds})


def leave_best_so_far(role: object) -> dict[str, Any] | None:
    """Let a role whose run was cancelled put its best model into its element `model`. Return its metrics.

    A role declares this ability with the method `_leave_best_so_far`, which usually calls
    `Progress.leave_best`. The result is None for other roles, and before the end of the first round.
    """
    result: dict[str, Any] | None = getattr(role, "_leave_best_so_far", lambda: None)()
    return result


def require_known_direction(metric: str, option: str) -> None:
    """Raise ValueError unless a metric's name tells which values are better. The advice names `option`."""
    if mode_of(metric) is None:
        raise option_error(
            "metric",
            f"is {metric}, and RoleML does not know whether low or high values are better; "
            f"add '{option}: min' or '{option}: max'{did_you_mean(plain_name(metric), USUAL)}",
        )


@dataclass(frozen=True)
class Goal:
    """The metric that defines the best round, and conditions that end a run early. All are optional.

    `mode` tells whether low or high values of the metric are better. It may be omitted for usual metrics. If
    the data have a part for validation, `accuracy` means `val_accuracy`. With `validate_every` above 1,
    `patience` counts measurements instead of rounds.

    Raises:
        ValueError: an option needs a metric, or the direction of the metric is unknown.
    """

    metric: str | None = None
    patience: int | None = None
    target: float | None = None
    max_seconds: float | None = None
    max_bytes: float | None = None
    mode: Mode | None = None
    validate_every: int = 1

    def __post_init__(self) -> None:
        if self.validate_every < 1:
            raise option_error("validate_every", f"is {self.validate_every}; write 1 or more")
        for name in ("patience", "target", "mode"):
            if getattr(self, name) is not None and self.metric is None:
                raise option_error(name, "needs the option 'metric', such as accuracy")
        if self.mode not in (None, *MODES):
            raise option_error("mode", f"is {self.mode!r}; write min if low values are better, or max")
        if self.metric is not None and self.mode is None:
            require_known_direction(self.metric, "mode")

    def mode_of(self, metric: str) -> Mode | None:
        """Return the direction of a metric, of the server or of a client. None if it is unknown."""
        if self.mode is not None and plain_name(metric) == plain_name(self.metric or ""):
            return self.mode
        return mode_of(metric)

    def is_measurement_due(self, rounds_before: int, rounds_done: int, rounds: int) -> bool:
        """Return True if a step has reached a multiple of `validate_every`, or the last of all `rounds`.

        A step leads from `rounds_before` to `rounds_done`. In a hierarchy, it may have several rounds.
        """
        every = self.validate_every
        return every == 1 or rounds_done >= rounds or rounds_done // every > rounds_before // every

    def record(
        self, progress: Progress, measured: Mapping[str, Any], params: Any, *, tests: Tests | None = None
    ) -> None:
        """Keep the model of the last round if it is the best so far.

        A metric that was reported in an earlier round may be missing in this one, as if it were NaN.

        Rounds are compared only on the same clients. `tests` are those of `Measuring.tests`; without them,
        only the numbers of clients are known. The best round is one that all clients have measured. Only if
        clients have been missing for more tests than they have attended, it may be one of those later rounds.

        Raises:
            ValueError: the metric has never been reported.
        """
        if self.metric is None:
            return
        key = self._key_in(measured)
        value = as_number(measured.get(key))
        number = progress.rounds_done - 1
        if not self.metric.startswith(CLIENTS) or any(name.startswith(CLIENTS) for name in measured):
            progress.last_test = number  # clients do not test in every round
            if progress.first_test is not None:
                progress.tests_since_better += 1
        if not isinstance(value, int | float):
            if progress.best is not None or progress.first_test is not None:
                return  # such as the clients that measure it are offline
            if self.metric.startswith(CLIENTS) and not any(name.startswith(CLIENTS) for name in measured):
                return  # the clients do not test in every round
            hint = did_you_mean(self.metric, measured)
            from roleml.library.scoring.tally import SCORES  # needs NumPy, unlike `roleml runs`

            name = plain_name(self.metric)
            if name in SCORES:
                hint += f"; to measure it, add 'scores: [{name}]'"
            raise ValueError(f"no role reports the metric {self.metric!r} of the coordinator's options{hint}")
        if progress.first_test is None:
            progress.first_test = number
        merit = self.merit_of(measured)
        if not math.isnan(merit):
            own = _tests_with(key, tests or {}) or None
            if own and math.isnan(value):  # a checkpoint must not have the hidden counts
                own = dict.fromkeys(own)
            clients = len(own) if own else _number_of_testers(measured, key)
            self._update_best(progress, Best(number, merit, dict(measured), params, own, clients), key)

    def merit_of(self, measured: Mapping[str, Any]) -> float:
        """Return the number by which rounds are compared, which is usually the value of the metric.

        If the sites' rule `min_count` hides that score, it is the negated loss on the same part.
        """
        key = self._key_in(measured)
        value: float = as_number(measured[key])
        if not math.isnan(value):
            return value
        from roleml.library.scoring.tally import may_be_hidden  # needs NumPy

        name = plain_name(key)
        if may_be_hidden(name) and self.mode_of(key) == "max":
            return -float(measured.get(key.removesuffix(name) + "loss", math.nan))
        return value

    def clients_in(self, measured: Mapping[str, Any]) -> int:
        """Return the number of clients that have measured the metric, or 0 if the server has measured it."""
        return _number_of_testers(measured, self._key_in(measured))

    def with_scores(self, best: Best, measured: Mapping[str, Any], tests: Tests) -> Best:
        """Return a stored round with the metrics of a new test of its model. Its other metrics stay."""
        metrics = {**best.metrics, **measured}
        key = self._key_in(metrics)
        if key not in measured:
            return replace(best, metrics=metrics, clients=best.clients or _number_of_testers(metrics, key))
        own = _tests_with(key, tests) or None
        clients = len(own) if own else _number_of_testers(metrics, key)
        return _copy_for_storage(
            Best(best.round, self.merit_of(metrics), metrics, best.params, own, clients), key
        )

    def _key_in(self, measured: Mapping[str, Any]) -> str:
        """Return the name that the metric has in a test: `val_accuracy` for `accuracy`, if there is one."""
        metric = self.metric or ""
        (validated,) = of_part("validation", {metric: None})
        if validated in measured:
            return validated
        return metric

    def _update_best(self, progress: Progress, new: Best, key: str) -> None:
        """Update the best round and its runner-up in `progress`, given a `new` round and the metric `key`."""
        candidates = sorted(filter(None, [progress.best, progress.runner_up]), key=lambda each: each.round)
        if candidates:
            full = candidates[0]
            leader = candidates[-1]
        else:
            full = new
            leader = new
        if new.covers(full):
            is_first = full is new or not full.covers(new)
            wins = is_first or self._beats(new, full, key)
            if is_first:
                progress.full_tests = 1
            else:
                progress.full_tests = progress.full_tests + 1
            progress.partial_tests = 0
            full = leader = _copy_for_storage(new, key) if wins else full
        else:
            progress.partial_tests += 1
            wins = self._beats(new, leader, key)
            leader = _copy_for_storage(new, key) if wins else leader
        if wins:
            progress.last_better = new.round
            progress.tests_since_better = 0
        if progress.partial_tests > progress.full_tests:
            best = leader
            other = full
        else:
            best = full
            other = leader
        progress.best = best
        if other is best:
            progress.runner_up = None
        else:
            progress.runner_up = other

    def _beats(self, new: Best, old: Best, key: str) -> bool:
        """Return True if `new` scores better than `old` on their common clients, or if that is unknown.

        The loss decides a tie. With a rare class or few samples, many rounds have the same accuracy.
        """
        loss_key = _loss_key(key)
        if new.covers(old) and old.covers(new):
            value, than = new.value, old.value
            loss, other_loss = (as_number(each.metrics.get(loss_key, math.nan)) for each in (new, old))
        else:
            ours = new.tests or {}
            theirs = old.tests or {}
            common = sorted(ours.keys() & theirs.keys())
            both = [[tests[client] for client in common] for tests in (ours, theirs)]
            value, than = (self._pooled_metric(tests, key) for tests in both)
            loss, other_loss = (self._pooled_metric(tests, loss_key) for tests in both)
        is_tie = math.isclose(value, than, rel_tol=_TIE_TOLERANCE)
        if is_tie and not math.isnan(loss - other_loss):
            return bool(loss < other_loss)
        return self._is_better(value, than)

    def _pooled_metric(self, tests: Collection[Any], key: str) -> float:
        """Return the metric `key` over some clients' tests together, or NaN if a secure sum hides them."""
        from roleml.library.scoring.tally import Tally

        if None in tests:
            return math.nan
        if _needs_tally(key) and (tallies := [tally for _, _, tally in tests if tally is not None]):
            total = Tally([plain_name(key)])
            for tally in tallies:
                total.add(tally)
            return float(total.scores().get(plain_name(key), math.nan))
        return summary([(size, metrics) for size, metrics, _ in tests], self.mode_of).get(key, math.nan)

    def reached(self, progress: Progress) -> str | None:
        """Return why the run ends now, or None if it continues."""
        best = progress.best
        if best is not None and self.target is not None and not self._is_better(self.target, best.value):
            return f"{self.metric} is {best.value:g}, and the target {self.target:g}"
        if best is None:
            last_better = progress.first_test
        else:
            last_better = max(best.round, progress.last_better or 0)
        if last_better is not None and self.patience is not None:
            if progress.last_test is None:
                last_test = progress.rounds_done - 1
            else:
                last_test = progress.last_test
            since = last_test - last_better
            unit = "rounds"
            if self.validate_every > 1:
                since = progress.tests_since_better
                unit = "measurements"
            if since >= self.patience:
                return f"{self.metric} " + (
                    "has been NaN in each test" if best is None else f"has not improved for {since} {unit}"
                )
        if self.max_seconds is not None and progress.seconds >= self.max_seconds:
            return f"the rounds have taken {progress.seconds:.0f} s of at most {self.max_seconds:g} s"
        if self.max_bytes is not None and progress.nbytes >= self.max_bytes:
            return f"{progress.nbytes:.2g} bytes were sent, of at most {self.max_bytes:.2g}"
        return None

    def _is_better(self, value: float, than: float) -> bool:
        """Return True if `value` is a better value of the goal's metric `than` the other, or that is NaN."""
        if math.isnan(than):
            return True
        if self.mode_of(self.metric or "") == "min":
            return value < than
        return value > than


def _loss_key(key: str) -> str:
    """Return the name of the loss that was measured on the same samples as the metric `key`."""
    name = f"{CLIENTS}loss" if key.startswith(CLIENTS) else "loss"
    (loss_key,) = of_part(part_of(key), {name: None})
    return loss_key


def _tests_with(key: str, tests: Tests) -> dict[str, Any]:
    """Return the test of each client that has a value for the metric `key`; none for a server's metric."""
    if not key.startswith(CLIENTS):
        return {}
    (name,) = of_part(part_of(key), {plain_name(key): None})
    return {
        client: test
        for client, test in tests.get(part_of(key), {}).items()
        if test is None or _needs_tally(key) or not math.isnan(test[1].get(name, math.nan))
    }


def _number_of_testers(measured: Mapping[str, Any], key: str) -> int:
    """Return the number of clients that have measured the metric `key`, or 0 for a server's metric."""
    if not key.startswith(CLIENTS):
        return 0
    counts = (
        each for name, each in measured.items() if name.endswith(".count") and part_of(name) == part_of(key)
    )
    return int(max(counts, default=0))


def _needs_tally(key: str) -> bool:
    """Return True if a metric, such as F1, follows from pooled counts and not from a mean."""
    from roleml.library.scoring.tally import SCORES

    return plain_name(key) in SCORES and not key.endswith(DETAILS)


def _copy_for_storage(best: Best, key: str) -> Best:
    """Return a round with its own copy of the parameters, and without the tallies that it does not need."""
    from roleml.library.models.disk_copies import copy_to_disk  # needs NumPy

    tests = best.tests
    if tests and not _needs_tally(key):
        tests = {client: test and (*test[:2], None) for client, test in tests.items()}
    return replace(best, params=copy_to_disk(best.params), tests=tests)
