"""The use that a run would make of a site, as far as its configuration tells. Nothing is imported for it."""

from __future__ import annotations

import json
import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from roleml.hub.common.site_use import SANDBOX, SMALL_ROUND, Use
from roleml.hub.site_rules.rules import ANY
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.data.common.options import DIVISION, ReadOptions, columns_named, log_options_in_use
from roleml.library.frameworks.scikit_learn.options import UNTIL_CONVERGED
from roleml.library.models.optimizers import LOCAL_STEPS
from roleml.runs.config_reader import (
    DEFAULT_DELTA,
    class_of,
    element_of,
    is_class,
    options_of,
    steps_of,
)
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import mapping_at, value_at
from roleml.shared.units import counted

DEFAULT_BATCH_SIZE = 32
#: If a smaller share of the rows trains, the owner is told that share, and `min_count` counts those rows.
_USUAL_TRAINING_SHARE = 0.5
#: A smaller share of any table is too few rows for a round.
_NEGLIGIBLE_SHARE = 1e-12
#: the owner's words for each value of `part`
_ROWS_OF_SPLIT = {
    "train": "all training rows",
    "validation": "the validation rows",
    "test": "the test rows",
    "all": "all rows",
}
#: the first argument of the constructors `data` and `columns`, `table`, and `images`
SOURCES = ("source", "file", "folder")
PEER = "roleml.library.architectures.gossip.Peer"


@dataclass(frozen=True)
class Noise:
    """The differential privacy of a run."""

    #: records, or site
    unit: str
    #: true if the site adds the noise
    is_own: bool
    #: None if the configuration does not limit it
    epsilon: float | None
    delta: float = DEFAULT_DELTA
    #: the options of the step `noise`, if the run has its noise from that step
    step: Mapping[str, Any] | None = None

    def __str__(self) -> str:
        # A site's record stores this phrase, and `Use.covers` compares it: other words would void approvals.
        who = "this device" if self.is_own else "the hub"
        unit = "each record" if self.unit == "records" else "the whole site"
        text = f"noise that {who} adds for {unit}"
        if self.epsilon:
            text += f" (epsilon {self.epsilon:.3g})"
        return text


@dataclass(frozen=True)
class Proposal:
    """The configurations of the roles of a run, as one site sees them."""

    #: the roles of this site, with its own paths
    own: list[Any]
    at_hub: list[Any]
    #: the number of sites; None until the hub has chosen them
    sites: int | None
    max_seconds: float | None
    signed: bool
    #: the number of sites in this site's group, if the run is a hierarchy that has its sites
    group: int | None = None
    #: the submitter's section `federated`. Nothing verifies it, so it may only shape the advice in a refusal
    stated_options: Mapping[str, Any] = field(default_factory=dict)
    #: True if the submitter has written the roles, so that advice cannot name options of that section
    is_handwritten: bool = False
    #: True if sites may come and go, so that `sites` stays None
    is_open: bool = False
    #: True if the run begins with weights from its submitter, or with a model that descends from such weights
    has_user_weights: bool = False
    #: True if the run has finished, so that the site only stores its model
    only_delivers: bool = False

    @property
    def with_data(self) -> list[Any]:
        """The roles of this site, except for a peer of gossip, which only passes on its trainer's models."""
        return [role for role in self.own if class_of(role) != PEER]

    @cached_property
    def noise(self) -> Noise | None:
        return _find_noise(self.own, self.at_hub)

    @cached_property
    def secure_sum(self) -> Mapping[str, Any] | None:
        """The options of the step `secure-sum`, if the run has it under that name: see `find_step`."""
        steps = steps_of([*self.own, *self.at_hub])
        return next((options for name, options in steps if name == "secure-sum"), None)

    def smallest_sum(self, settings: DeviceSettings) -> int:
        """Return the threshold of the run's secure sums, or the site's if that is higher. 1 without sums."""
        if self.secure_sum is None:
            return 1
        asked = self.secure_sum.get("threshold")
        required = settings.requires.secure_sum if settings.requires else None
        own = (required.threshold or required.sites) if required else 2
        return max(2, own, asked if isinstance(asked, int) else 2)

    def use(self, settings: DeviceSettings) -> Use:
        """Summarise the roles, data, columns and protection of the run, for the owner of the site."""
        protection = []
        if self.secure_sum is not None:
            protection.append("secure-sum")
        epsilon = None
        if self.noise is not None:
            protection.append(str(self.noise))
            if self.noise.is_own:
                epsilon = self.noise.epsilon
        if settings.least_rows > 1:
            protection.append(f"min_count {settings.least_rows}")
        if settings.sandbox is not None and self.signed:
            protection.append(SANDBOX)
        readers = [str(each["reader"]) for each in readings_in(self.own) if each.get("reader")]
        return Use(
            roles=list(dict.fromkeys(map(class_of, self.own))),
            data=data_at(self.own, settings.data),
            columns=self._used_columns(),
            valid_ranges=self._describe_valid_ranges(),
            log_options=self._describe_log_options(),
            protection=protection,
            epsilon=epsilon,
            signed=self.signed,
            model=", ".join(dict.fromkeys(filter(None, map(_model_name, self.own)))),
            reader=", ".join(dict.fromkeys(readers)),
            rounds=self._configured_rounds(),
            rows_per_round=self._describe_rows_per_round(),
            has_small_rounds=self._has_small_rounds(),
            rows_needed=self._rows_needed(),
            ends_when_converged=any(
                element_of(role, "model", "constructor_args", "consensus", "corrects") == UNTIL_CONVERGED
                for role in self.own
            ),
            is_open=self.is_open,
            verify_keys=settings.verify_keys,
            smallest_sum=self.smallest_sum(settings) if self.is_open else 1,
        )

    def _describe_valid_ranges(self) -> list[str]:
        """Return a phrase such as "temp [-40, 125]" for each range in the option `valid`."""
        ranges = [each for reading in readings_in(self.own) for each in mapping_at(reading, "valid").items()]
        return list(dict.fromkeys(f"{name} {json.dumps(ends, default=str)}" for name, ends in ranges))

    def _describe_log_options(self) -> list[str]:
        """Return a phrase such as "latest: 40000" for each of the `LOG_OPTIONS` that a reading has."""
        options = [each for reading in readings_in(self.own) for each in log_options_in_use(reading).items()]
        return list(dict.fromkeys(f"{name}: {value}" for name, value in options))

    @cached_property
    def _datasets(self) -> list[Mapping[str, Any]]:
        """The options of the data in the element `dataset` of each role of this site."""
        return list(readings_in([element_of(role, "dataset") for role in self.own]))

    @cached_property
    def _local_steps(self) -> list[Any]:
        """Each value of `local_steps` in the options of the run's roles."""
        options = {"roles": [options_of(role) for role in (*self.own, *self.at_hub)]}
        return [each.value for each in values_in(options) if LOCAL_STEPS in each.path]

    def _samples_in_local_steps(self) -> int | None:
        """Return the fewest samples in a round of `local_steps`, or None if the run has no such number."""
        steps = self._local_steps
        sizes = [reading.get("batch_size", DEFAULT_BATCH_SIZE) for reading in self._datasets]
        if steps and sizes and all(isinstance(number, int) for number in (*steps, *sizes)):
            return int(min(steps) * min(sizes))
        return None

    def _describe_rows_per_round(self) -> str:
        """Say on how many of the site's rows an update rests, or return "" if the run has no trainer."""
        rows = " or ".join(dict.fromkeys(filter(None, map(_describe_unusual_rows, self._datasets))))
        if not self._local_steps:
            has_trainer = any(
                is_class(role, "epoch") or is_class(role, "record-trainer") for role in self.own
            )
            return f"trains on {rows or _ROWS_OF_SPLIT['train']}" if has_trainer else ""
        samples = self._samples_in_local_steps()
        if samples is None:
            text = "may train on as little as one batch"
        else:
            noun = "window" if any(reading.get("window") for reading in self._datasets) else "row"
            text = f"trains on about {counted(samples, noun)}, in {counted(min(self._local_steps), 'step')}"
        return f"{text}, from {rows}" if rows else text

    def _has_small_rounds(self) -> bool:
        """Return True if a round may have fewer than `SMALL_ROUND` samples, however large the table is."""
        if self._smallest_share() < _NEGLIGIBLE_SHARE:
            return True
        limits = [_rows_per_series(reading) * _share_of_client(reading) for reading in self._datasets]
        if self._local_steps:
            limits.append(self._samples_in_local_steps() or 0)
        return min(limits, default=math.inf) < SMALL_ROUND

    @property
    def fewest_local_steps(self) -> int | None:
        """The smallest number of `local_steps` in any round, or None if the run trains whole epochs."""
        return min((each for each in self._local_steps if isinstance(each, int) and each > 0), default=None)

    @property
    def latest_training_rows(self) -> float:
        """The number of rows of a series that `latest` lets train, or infinity without that option."""
        return min(map(_rows_per_series, self.training_readings), default=math.inf)

    @property
    def trains_on_small_share(self) -> bool:
        """True if the settings leave less than half of the site's table for training."""
        return any(_training_share(reading) < _USUAL_TRAINING_SHARE for reading in self.training_readings)

    @cached_property
    def training_readings(self) -> list[Mapping[str, Any]]:
        """The options of the data on which the site's roles or its script train."""
        scripts = [element_of(role, "model") for role in self.own if is_class(role, "script")]
        return [*self._datasets, *readings_in(scripts)]

    def _rows_needed(self) -> int:
        """Return the size of the smallest table of which `SMALL_ROUND` rows train."""
        rows = SMALL_ROUND / max(self._smallest_share(), _NEGLIGIBLE_SHARE)
        return math.ceil(round(rows, 6))  # an error of floating point must not add a row

    def _smallest_share(self) -> float:
        """Return the smallest share of its table on which any role of this site trains."""
        return min(map(_training_share, self._datasets), default=1)

    def _configured_rounds(self) -> int | None:
        """Return the largest option `rounds` of the run's roles, or None if they have none."""
        roles = [*self.own, *self.at_hub]
        values = [options_of(role, *keys).get("rounds") for role in roles for keys in ((), ("trees",))]
        return max((each for each in values if isinstance(each, int)), default=None)

    def _used_columns(self) -> list[str] | None:
        """Return the columns that the run names, or None if it may also read others."""
        per_reader = [columns_in(reading) for reading in readings_in(self.own)]
        if not per_reader or not all(is_complete for _, is_complete in per_reader):
            return None
        return list(dict.fromkeys(name for names, _ in per_reader for name in names))


def _describe_unusual_rows(reading: Mapping[str, Any]) -> str:
    """Describe the rows that train, or return "" for a training set that has most of the site's rows."""
    rows = _describe_few_rows(reading) or _ROWS_OF_SPLIT.get(str(reading.get("part", "train")), "")
    if reading.get("client") is not None:
        return f"one client's share of {rows}"
    return "" if rows == _ROWS_OF_SPLIT["train"] else rows


def _describe_few_rows(reading: Mapping[str, Any]) -> str:
    """Describe the rows that train if `latest`, `stride` or the split makes them few, or return ""."""
    latest = _latest_rows(reading)
    if latest == math.inf:
        share = _share_of_split(reading) * _share_in_windows(reading)
        return f"about {100 * share:.2g}% of the rows" if share < _USUAL_TRAINING_SHARE else ""
    rows = f"the latest {int(latest):,} {'row' if latest == 1 else 'rows'} of each series"
    used = round(_rows_per_series(reading))
    if reading.get("group") and used >= latest:
        return f"at most {rows}"
    return f"about {used:,} of {rows}"


def _latest_rows(reading: Mapping[str, Any]) -> float:
    """Return the option `latest`, or infinity if it sets no limit."""
    return _positive_number(reading.get("latest")) or math.inf


def _rows_per_series(reading: Mapping[str, Any]) -> float:
    """Return the number of rows of one series that train under `latest`, or infinity without that option."""
    latest = _latest_rows(reading)
    if latest == math.inf:
        return latest
    share = 1 if reading.get("group") else _share_of_split(reading)  # `group` holds out whole series
    return share * _share_in_windows(reading) * latest


def _training_share(reading: Mapping[str, Any]) -> float:
    """Return the share of a table's rows on which a role with these options of data trains."""
    return _share_of_split(reading) * _share_in_windows(reading) * _share_of_client(reading)


def _share_of_split(reading: Mapping[str, Any]) -> float:
    """Return the share of the rows in the split that `part` names. A split with its own file has them all."""
    given = {split: reading.get(split, getattr(ReadOptions, split)) for split in ("validation", "test")}
    held_out = {
        split: each for split, each in given.items() if isinstance(each, int | float) and 0 < each < 1
    }
    split = str(reading.get("part", "train"))
    if split == "train":
        return max(1 - sum(held_out.values()), 0)
    return held_out.get(split, 1)


def _share_of_client(reading: Mapping[str, Any]) -> float:
    """Return the share of the rows that `client` selects. It is 0 if the clients may differ in size."""
    if reading.get("client") is None:
        return 1
    clients = reading.get("clients")
    is_unequal = any(reading.get(name) for name in DIVISION if name != "clients")
    gets_whole_series = bool(reading.get("window"))
    if is_unequal or gets_whole_series or not isinstance(clients, int) or clients < 1:
        return 0
    return 1 / clients


def _share_in_windows(reading: Mapping[str, Any]) -> float:
    """Return the share of the rows that windows cover. It is below 1 if `stride` leaves gaps."""
    window, horizon, stride = (reading.get(name) or 0 for name in ("window", "horizon", "stride"))
    if not all(isinstance(each, int) for each in (window, horizon, stride)) or min(window, stride) < 1:
        return 1
    return float(min((window + max(horizon, 0)) / stride, 1))


def _model_name(role: Any) -> str:
    """Return the name of the model in the configuration of a role, or an empty text if it has none."""
    if is_class(role, "tree-client"):
        return "trees"
    element = element_of(role, "model")
    constructor = value_at(element, "constructor")
    names = [
        value_at(constructor, "options", "model"),  # a model that begins with stored weights
        value_at(constructor, "type"),
        constructor,
        value_at(element, "class"),
    ]
    outer = next((each for each in names if isinstance(each, str)), "")
    for key in ("module", "estimator", "name"):  # the library's wrappers of other models
        inner = value_at(element, "constructor_args", key)
        if isinstance(inner, str):
            return f"{inner} ({outer})"
    return outer


def readings_in(value: Any) -> Iterator[Mapping[str, Any]]:
    """Yield the arguments of each data reader in a configuration: all mappings with a key of `SOURCES`."""
    if isinstance(value, Mapping) and not value.keys().isdisjoint(SOURCES):
        yield value
    elif isinstance(value, Mapping):
        yield from readings_in(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from readings_in(item)


def data_at(value: Any, data: Mapping[str, str]) -> dict[str, str]:
    """Return those of a site's paths, `data`, that occur in the configuration `value`, by name."""
    if isinstance(value, Mapping):
        return data_at(list(value.values()), data)
    if isinstance(value, list):
        return {name: path for item in value for name, path in data_at(item, data).items()}
    return {
        Path(path).name if name == ANY else name: path
        for name, path in data.items()
        if isinstance(value, str) and value.startswith(path) and Path(value).is_relative_to(path)
    }


def reconstructs(reading: Mapping[str, Any]) -> bool:
    """Return True if the options of data ask for learning without labels."""
    has_such_schema = value_at(reading, "schema", "reconstructs")
    has_unlabelled_windows = reading.get("window") and reading.get("target") is False
    return bool(
        has_such_schema or has_unlabelled_windows or reading.get("reconstruct") or reading.get("anomalies")
    )


def columns_in(reading: Mapping[str, Any]) -> tuple[list[str], bool]:
    """Return the columns that the options of data name, and True if the run uses no others."""
    schema = reading.get("schema")
    options = {**reading, "series": None} if reading.get("series") == "file" else reading
    named = columns_named(options, "read", "grouping")
    inputs = [value_at(each, "name") for each in value_at(schema, "inputs") or ()]
    names = [
        str(name)
        for given in (inputs, value_at(schema, "target"), named)
        for name in _as_list(given)
        if name is not None and not isinstance(name, bool)
    ]
    has_inputs = bool(inputs or reading.get("columns") or reading.get("text") or reading.get("files"))
    has_target = reading.get("target") is not None or bool(value_at(schema, "target"))
    return list(dict.fromkeys(names)), has_inputs and has_target


def _find_noise(own: Sequence[Any], at_hub: Sequence[Any]) -> Noise | None:
    """Return the differential privacy that the roles of this site and of the hub configure, if any.

    If there are several kinds, prefer noise that this site adds, and then noise with a known epsilon.
    """
    found = [
        Noise("records", True, _positive_number(options.get("epsilon")), _delta_in(options))
        for options in (options_of(role) for role in own if is_class(role, "record-trainer"))
    ]
    for role in (*own, *at_hub):
        for options in (options for name, options in steps_of([role]) if name == "noise"):
            is_own = options.get("at") == "clients"
            delta = _delta_in(options)
            epsilon = (
                _epsilon_of_client_noise(options, options_of(role), delta)
                if is_own
                else options.get("epsilon")
            )
            found.append(Noise("site", is_own, _positive_number(epsilon), delta, options))
    for role in at_hub:
        options = options_of(role, "statistics")
        epsilon = _positive_number(options.get("epsilon"))
        if epsilon:
            found.append(Noise("records", False, epsilon, _delta_in(options)))
    return min(found, key=lambda each: (not each.is_own, each.epsilon is None), default=None)


def _epsilon_of_client_noise(step: Mapping[str, Any], role: Mapping[str, Any], delta: float) -> float | None:
    """Return the cost of `noise` at the clients, without the noise that other clients add."""
    multiplier = _positive_number(step.get("multiplier"))
    rounds = _positive_number(role.get("rounds"))
    together = _positive_number(step.get("together")) or 1
    if together == 1 and step.get("epsilon") is not None:
        return _positive_number(step["epsilon"])
    if not (multiplier and rounds and delta < 1 and find_spec("dp_accounting")):
        return None
    from roleml.library.updates.accountant import Accountant

    return Accountant(delta, distance=2).epsilon_after(multiplier / math.sqrt(together * rounds))


def _delta_in(options: Mapping[str, Any]) -> float:
    return _positive_number(options.get("delta")) or DEFAULT_DELTA


def _positive_number(value: Any) -> float | None:
    """Return the value as a float if it is a finite number above zero, and otherwise None."""
    if isinstance(value, int | float) and 0 < value < math.inf:
        return float(value)
    return None


def _as_list(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
