"""The outcome of an experiment."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field, fields
from functools import cached_property
from itertools import accumulate
from operator import mul
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.ending import first_failures
from roleml.core.run_methods import RunEndedError
from roleml.experiments.notebook import run_as_html
from roleml.library.recorder.entries import TOTAL_BYTES, is_client_count
from roleml.messaging.stats import Sent
from roleml.runs.json_values import plain
from roleml.runs.reading.contributions import count_contributions
from roleml.runs.reading.reader import Reader
from roleml.runs.reading.reader import Run as StoredRun
from roleml.runs.result_lines import format_run_time
from roleml.runs.run import Run
from roleml.shared.intervals import ENDS
from roleml.shared.limits import LIMITS
from roleml.shared.printable import printable, with_json_types
from roleml.shared.units import size

#: A larger array in a result, such as a model's weights, is stored as an abbreviated string.
_MOST_STORED_ITEMS = 1000
#: The number of warnings that a summary repeats.
MOST_WARNINGS = 5
#: The largest result that `run()` of a role may return, as JSON.
MOST_RESULT_BYTES = LIMITS["result size"].most
_TOO_LARGE = (
    f"it has more than {MOST_RESULT_BYTES >> 10} KiB, the limit 'result size'; "
    "use metrics or files for larger data"
)


@dataclass(frozen=True)
class Outcome:
    """The result of an experiment, with statistics."""

    #: the last value other than None that a command returned, or that of the `run()` in `experiment.result`
    result: Any
    #: the duration from the start of the first command to the end of the last one, by the run's clock
    seconds: float
    #: the number of actors, including the Conductor's
    actors: int
    #: the number of deployed roles
    roles: int
    #: sent through the broker by all actors, without the models that a Conductor fetches to measure them
    bytes_sent: int
    messages_sent: int
    #: The metrics that the roles have logged, in the order of time. Each row has `time`, `actor`, `role`,
    #: `step`, and the values by name, so `pandas.DataFrame(outcome.metrics)` is a table. Empty if actors had
    #: own processes.
    metrics: Sequence[Mapping[str, Any]] = field(default=(), repr=False)
    #: the different warnings in the logs of all actors
    warnings: Sequence[str] = ()
    #: the run, if it was recorded
    run: Run | None = field(default=None, repr=False, compare=False)
    #: why each client was an actor, although a group trainer is faster; empty if there was no such choice
    why_separate: str = ""
    #: the real duration of a run with the virtual clock
    real_seconds: float | None = None
    #: how many local workers ran, and why they were not forked; empty if the run has asked for none
    workers_note: str = ""
    #: A text for each event handler, member handler, callback, `stop()` and unread task that has failed.
    #: Cancellations and simulated crashes do not count.
    failures: Sequence[str] = ()

    @property
    def took(self) -> str:
        """The duration as a text, such as `4.2 s` or `7.0 d simulated in 41.3 s`."""
        return format_run_time(self.seconds, self.real_seconds)

    @cached_property
    def stored(self) -> StoredRun:
        """The content of the run's folder, which is read once. Raises ValueError if there is no folder."""
        if self.run is None:
            raise ValueError("the run was not recorded; pass a folder as 'record'")
        return Reader(self.run.folder, keeps_steps=True).read()

    @property
    def total_bytes(self) -> int | None:
        """The last logged value of the metric `total_bytes`, the training's traffic, if any."""
        if self.run is not None and not self.metrics:
            return self.stored.digest.total_bytes
        totals = [row[TOTAL_BYTES] for row in self.metrics if isinstance(row.get(TOTAL_BYTES), int)]
        if not totals:
            return None
        return int(totals[-1])

    @property
    def contributions(self) -> dict[str, int]:
        """The number of each client's updates that the rounds have merged, by the name of its actor."""
        if self.run is not None and not self.metrics:
            return dict(self.stored.digest.contributions)
        return count_contributions(self.metrics)

    def to_json(self) -> str:
        """Return the outcome as one line of JSON, without the metrics, and with the run as its id."""
        content = with_json_types(outcome_fields(self), _stored_scalar, most_array_items=_MOST_STORED_ITEMS)
        return json.dumps(content)

    def summary(self) -> str:
        """Return a few lines for the console: duration, traffic, result, failures and the first warnings."""
        nbytes = self.total_bytes
        if (nbytes) is None:
            learning = ""
        else:
            learning = f"{size(nbytes)} sent for training, "
        lines = [
            f"{self.roles} roles on {self.actors} actors, {self.took}, {learning}"
            f"{size(self.bytes_sent)} of traffic in {self.messages_sent} messages"
        ]
        if isinstance(self.result, Mapping):
            shown = {
                key: value for key, value in self.result.items() if not isinstance(value, Mapping | list)
            }
            shown = {
                key: value
                for key, value in shown.items()
                if not str(key).endswith(ENDS) and not is_client_count(str(key), self.result)
            }
            if "round" in shown and self.run is not None:  # the library's key counts from 0
                shown["round"] = self.stored.result.chosen_round or shown["round"]
            values = ", ".join(f"{key} {_format_value(value)}" for key, value in shown.items())
            lines.append(printable(values and f"result: {values}"))
        elif self.result is not None:
            lines.append(printable(str(self.result), indent=""))
        if self.run is not None:
            result = self.stored.result
            lines += [printable(f"caveat: {caveat}") for caveat in result.caveats]
            if result.cost is not None and result.cost.slowest:
                lines.append(printable(f"straggler: {result.cost.slowest}"))
            if result.cost is not None and result.cost.advice:
                lines.append(printable(f"faster: {result.cost.advice}"))
        if self.workers_note:
            lines.append(printable(f"workers: {self.workers_note}"))
        if self.why_separate:
            lines.append(printable(f"each client was a separate actor, since {self.why_separate}"))
        lines += [f"failure: {printable(text, indent='  ')}" for text in first_failures(self.failures)]
        lines += [f"warning: {printable(text)}" for text in self.warnings[:MOST_WARNINGS]]
        left = len(self.warnings) - MOST_WARNINGS
        if left > 0:
            lines.append(f"and {left} more warnings in the log")
        return "\n  ".join(lines)

    def _repr_html_(self) -> str:
        """Return the summary and the main curves as HTML, for a notebook."""
        return run_as_html(self.summary(), None if self.run is None else self.run.folder)


def _stored_scalar(item: object, is_key: bool) -> object:
    """Return a number or a string as it is, and anything else as a string. A tuple is written as a list."""
    if item is None or isinstance(item, int | float | str):
        return item
    return str(plain(item) if is_key else item)


def outcome_fields(outcome: Outcome) -> dict[str, Any]:
    """Return the fields that the JSON of an outcome has: no metrics, and the run as its id."""
    content = {each.name: getattr(outcome, each.name) for each in fields(outcome)}
    content |= {"metrics": None, "run": None if outcome.run is None else outcome.run.id}
    if outcome.real_seconds is None:
        del content["real_seconds"]
    if not outcome.workers_note:
        del content["workers_note"]
    if not outcome.failures:
        del content["failures"]
    return content


def run_result(role: RoleInstanceID, value: object) -> dict[str, Any]:
    """Return the value of a role's `run()` as a run's result. NumPy's numbers become those of Python.

    Raises:
        RunEndedError: the value is not a dict, is not JSON, or is larger than `MOST_RESULT_BYTES`.
    """
    problem = f"the value that run() of {role} has returned cannot be the run's result"
    if not isinstance(value, Mapping):
        found = "None" if value is None else f"of the type {type(value).__name__}"
        raise RunEndedError(f"{problem}: it is {found}; return a dict, such as {{'score': 0.9}}")
    try:
        text = json.dumps(_with_python_numbers(value), ensure_ascii=False)
        if len(text.encode()) > MOST_RESULT_BYTES:
            raise ValueError(_TOO_LARGE)
    except ValueError as error:
        raise RunEndedError(f"{problem}: {error}") from error
    except (TypeError, RecursionError) as error:
        advice = "return only numbers, strings, lists and dicts"
        raise RunEndedError(f"{problem}: it is not JSON ({error}); {advice}") from error
    result: dict[str, Any] = json.loads(text)
    return result


def _with_python_numbers(result: Mapping[Any, Any]) -> Any:
    """Convert the numbers and arrays of NumPy or torch in a result, also in its keys.

    Raises ValueError before it converts more than a result may have, which might not fit into the memory.
    """
    least_bytes = 0

    def count(nbytes: int) -> None:
        nonlocal least_bytes
        least_bytes += nbytes
        if least_bytes > MOST_RESULT_BYTES:
            raise ValueError(_TOO_LARGE)

    def convert(value: Any) -> Any:
        if isinstance(getattr(value, "shape", None), tuple) and hasattr(value, "tolist"):
            if sum(accumulate(value.shape, mul)) > MOST_RESULT_BYTES:  # its numbers and inner lists
                raise ValueError(_TOO_LARGE)
            value = value.tolist()
        count(1 + len(value) if isinstance(value, str) else 1)
        if isinstance(value, Mapping):
            return {convert(key): convert(item) for key, item in value.items()}
        if isinstance(value, list | tuple):
            return tuple(map(convert, value))
        return value

    return convert(result)


def total(sent: Iterable[tuple[int, int]]) -> Sent:
    """Add up the `(messages, bytes)` that several actors have sent."""
    messages = 0
    nbytes = 0
    for actor_messages, actor_bytes in sent:
        messages += actor_messages
        nbytes += actor_bytes
    return Sent(messages, nbytes)


def total_in(reports: Mapping[str, Any]) -> Sent:
    """Add up the sent messages and bytes in actors' status reports, skipping actors that did not answer."""
    sent = (report["sent"] for report in reports.values() if isinstance(report, dict))
    return total((counts["messages"], counts["nbytes"]) for counts in sent)


def _format_value(value: Any) -> str:
    """Format a float with four decimals, and any other value with `str`."""
    if isinstance(value, float):
        return f"{value:.4f}"
    return str(value)
