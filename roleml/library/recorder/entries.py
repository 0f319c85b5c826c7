"""Entries of a record, and how to read them."""

from __future__ import annotations

import json
import math
import os
import sys
from collections.abc import Collection, Container, Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from roleml.core.context import RoleInstanceID

RECORD = "record.jsonl"
#: Values with a meaning: the duration of a step, who took part in it, and the planned number of steps.
SECONDS, PARTICIPANTS, STEPS = "seconds", "participants", "steps"
#: An entry with this flag is not a round, and says that rounds follow. Empty participants say the same.
BEGINS_ROUNDS = "begins_rounds"
#: An entry with this value has the test of the model of that step, and does not describe its own step.
CHOSEN_STEP = "chosen_step"
#: The cost of the learning from the start of the run to the end of a step.
TOTAL_BYTES, TOTAL_SECONDS = "total_bytes", "total_seconds"
#: The samples behind all merged updates so far, each counted once for each epoch.
TOTAL_SAMPLES = "total_samples"
TOTALS = (TOTAL_BYTES, TOTAL_SECONDS, TOTAL_SAMPLES)
#: The actor with the worst value of each metric of an entry, by the metric's name.
WORST_CLIENTS = "worst_clients"
#: The actors of the clients that have not answered the test whose scores an entry has.
UNTESTED = "untested"
#: The caveats that a coordinator has found about its result: their kinds, or results of `Caveat.to_plain`.
CAVEATS = "caveats"
#: The fact that the clients have personal models, with the `round` of the stored ones, counted from 1.
PERSONAL_MODELS = "personal_models"
#: The reason why a solver has ended before its limit of rounds.
SOLVER_END = "solver_end"
#: Numbers about the work itself, which say nothing about its quality.
OF_THE_WORK = (SECONDS, STEPS, "bytes", "update_bytes", "model_bytes", *TOTALS)
#: Numbers that no display shows as scores. A secure sum logs its number of samples among its metrics.
NOT_SCORES = (*OF_THE_WORK, "train_samples")
#: The prefixes of the scores that the library's roles average over their clients.
_SCORE_PREFIXES = ("clients.", "test_", "val_", "own_")
#: The time at the end of the year 9999, the last valid date, and the largest integer that floats count to.
LAST_TIME, MOST_STEPS = 253_370_764_800, 2**53
#: The keys for values that have the name of another part of their line.
_RENAMED = {name: f"values.{name}" for name in ("time", "source", "step")}
#: `int | float` would build a new union for each value of a record
_NUMBER = (int, float)


class Entry(NamedTuple):
    """Values that were logged at the same time."""

    #: seconds since 1970, by the clock of the machine that logged the values
    time: float
    source: RoleInstanceID
    step: int | None
    values: Mapping[str, Any]

    def to_json(self) -> str:
        """Return a line of JSON, with the values next to `time`, `source` and `step`.

        Values without a JSON type are written as strings. A value called `time` becomes `values.time`.
        """
        head = {"time": self.time, "source": str(self.source), "step": self.step}
        values = {_RENAMED.get(name, name): value for name, value in self.values.items()}
        return json.dumps({**values, **head}, default=_plain)

    def to_row(self) -> dict[str, Any]:
        """Return the values with `time`, `actor`, `role` and `step`, as a row of a table."""
        head = {"time": self.time, "actor": self.source.actor_name, "role": self.source.instance_name}
        return {**head, "step": self.step, **{name: _plain(value) for name, value in self.values.items()}}

    @staticmethod
    def of_event(source: RoleInstanceID, args: Mapping[str, Any]) -> Entry:
        """Make an entry from an event of `Metrics`. Raises ValueError for an impossible time."""
        if not isinstance(args["values"], Mapping):
            raise TypeError(f"{source} logged metrics without names")
        try:
            return Entry(checked_time(args["time"]), source, args["step"], args["values"])
        except ValueError as e:
            raise ValueError(f"{source} logged metrics at {e}") from e

    @staticmethod
    def of_json(line: str) -> Entry:
        """Parse a line of a record. Raises ValueError if it is invalid."""
        values = json.loads(line)
        try:
            source = RoleInstanceID.of(values.pop("source"))
            time, step = float(values.pop("time")), values.pop("step")
            values |= {name: values.pop(key) for name, key in _RENAMED.items() if key in values}
            return Entry(time, source, step, values)
        except (AttributeError, KeyError, TypeError) as e:
            raise ValueError(f"not an entry of a record: {line[:80]!r}") from e

    @property
    def step_number(self) -> float | None:
        """The step, if it is a plausible number. Roles may log any value as a step."""
        is_one = isinstance(self.step, _NUMBER) and abs(self.step) < MOST_STEPS
        return self.step if is_one else None

    @property
    def seconds(self) -> float:
        """The duration of the step, or 0 if there is no plausible one."""
        value = self.values.get(SECONDS)
        return float(value) if isinstance(value, _NUMBER) and 0 <= value <= self.time else 0.0

    @property
    def participants(self) -> list[RoleInstanceID]:
        """The role instances that took part in the step, if they were logged."""
        members = self.values.get(PARTICIPANTS)
        if not isinstance(members, list):
            return []
        return [RoleInstanceID.of(text) for text in members if isinstance(text, str) and text.count("/") == 1]

    @property
    def begins_rounds(self) -> bool:
        """True if a coordinator begins or continues with this step. Its later steps no longer count."""
        values = self.values
        return STEPS in values and (values.get(BEGINS_ROUNDS) is True or values.get(PARTICIPANTS) == [])

    def numbers(self) -> Iterator[tuple[str, float]]:
        """Yield the values that are numbers, with their names."""
        for name, value in self.values.items():
            if type(value) is float:  # the usual case, and much faster
                yield name, value
            elif isinstance(value := _plain(value), _NUMBER) and not isinstance(value, bool):
                yield name, _float(value)

    def portable(self) -> Entry:
        """Return the entry with only the types of JSON, which any other process can read."""
        return self._replace(step=_plain(self.step), values=_all_plain(self.values))


class RecordReader:
    """A reader of a `record.jsonl` that may still grow."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._lines = 0
        #: the number of bytes that were read
        self.position = 0

    def new(self) -> Iterator[Entry]:
        """Yield the entries that were written since the last call. Raises the errors of `read_record`."""
        with self._path.open("rb") as file:
            end = os.fstat(file.fileno()).st_size  # a fast writer must not keep this reader forever
            file.seek(max(0, self.position - 1))
            if self.position and file.read(1) != b"\n":  # the last entry was read before its line had ended
                self.position += len(file.readline())
            while self.position < end and (line := file.readline()):
                try:
                    entry = Entry.of_json(line.decode())
                except ValueError as e:
                    if not line.endswith(b"\n"):
                        return
                    raise ValueError(f"{self._path}:{self._lines + 1}: {e}") from e
                self._lines += 1
                self.position += len(line)
                yield entry


def read_record(path: Path) -> list[Entry]:
    """Return the entries of a `record.jsonl`, sorted by time.

    An incomplete last line is ignored. It can result from a process that was killed.

    Raises:
        OSError: the file cannot be read.
        ValueError: another line is invalid; the message contains its number.
    """
    return sorted(RecordReader(path).new(), key=lambda entry: entry.time)


def is_client_count(name: str, names: Container[str]) -> bool:
    """Return True if a metric counts the clients behind a score in `names`, as `clients.loss.count` does.

    A user's own metric, such as `errors.count` beside `errors`, is not such a count.
    """
    score, _, suffix = name.rpartition(".")
    if suffix != "count" or score not in names:
        return False
    return score.startswith(_SCORE_PREFIXES) or f"{score}.q1" in names


def leading_role(actors: Mapping[str, Collection[str]], in_rounds: Container[str]) -> str:
    """Return the role whose steps are those of the run: the one that the fewest ``actors`` have.

    With as many actors, roles that log their participants, ``in_rounds``, come first. So the server leads,
    even if only one client took part. Empty without roles.
    """
    return min(actors, key=lambda role: (len(actors[role]), role not in in_rounds), default="")


def untested_values(clients: Collection[RoleInstanceID]) -> dict[str, list[str]]:
    """Return the value of an entry that names the clients which its scores lack, or `{}` without any."""
    return {UNTESTED: sorted({client.actor_name for client in clients})} if clients else {}


def checked_time(value: Any) -> float:
    """Return a time in seconds since 1970. Raises ValueError for anything that no clock shows."""
    if not isinstance(value, int | float) or not 0 <= value < LAST_TIME:
        raise ValueError(f"{value!r}, which is not a time in seconds")
    return value


def _float(value: float) -> float:
    if isinstance(value, int) and abs(value) > sys.float_info.max:
        return math.inf if value > 0 else -math.inf
    return float(value)


def _plain(value: Any) -> Any:
    if isinstance(value, str | int | float | list | tuple | Mapping) or value is None:
        return value
    item = getattr(value, "item", None)  # a number of numpy or torch
    return item() if callable(item) and getattr(value, "ndim", 1) == 0 else str(value)


def _all_plain(value: Any) -> Any:
    if isinstance(value, Mapping):
        return {_plain(key): _all_plain(each) for key, each in value.items()}
    return [_all_plain(each) for each in value] if isinstance(value, list | tuple) else _plain(value)
