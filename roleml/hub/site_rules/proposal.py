"""The use that a run would make of a site, as far as its configuration tells. Nothing is imported for it."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from roleml.hub.site_rules.rules import ANY
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.names import SHORT_NAMES, released_name
from roleml.shared.collections.nested import value_at

#: the options of data that name columns
_COLUMNS = ("target", "columns", "text", "files", "group", "time_column", "by")
_DELTA, _MIN_COUNT = 1e-5, "min_count"
#: the first argument of the constructors `data` and `columns`, `table`, and `images`
SOURCES = ("source", "file", "folder")
PEER = "roleml.library.architectures.gossip.Peer"


@dataclass(frozen=True)
class Noise:
    """The differential privacy of a run."""

    #: records, or site
    unit: str
    #: true if the device adds the noise
    is_own: bool
    #: None if the configuration does not limit it
    epsilon: float | None
    delta: float = _DELTA
    #: the options of the step `noise`, if the run has its noise from that step
    step: Mapping[str, Any] | None = None

    def __str__(self) -> str:
        who = "this device" if self.is_own else "the hub"
        unit = "each record" if self.unit == "records" else "the whole site"
        return f"noise that {who} adds for {unit}" + (
            f" (epsilon {self.epsilon:.3g})" if self.epsilon else ""
        )


@dataclass(frozen=True)
class Use:
    """The things that a run does at one site. `dataclasses.asdict` gives JSON types."""

    #: the classes of the roles at this site
    roles: list[str] = field(default_factory=list)
    #: the device's path of each data set that the run reads, by its name
    data: dict[str, str] = field(default_factory=dict)
    #: the columns that it names; None if it takes all that the site's rules allow
    columns: list[str] | None = None
    #: phrases such as `secure-sum` and `min_count 5`; empty if the run has no protection
    protection: list[str] = field(default_factory=list)
    #: the most that the noise of this device would cost; None if the device adds none
    epsilon: float | None = None
    #: true if the run has a signature that the device trusts, so that it may bring any code
    signed: bool = False

    def covers(self, other: Use) -> bool:
        """Tell whether another use does nothing beyond this one. `min_count` is the owner's own choice."""
        promised = {each for each in self.protection if not each.startswith(_MIN_COUNT)}
        return (
            {*other.roles} <= {*self.roles}
            and other.data.keys() <= self.data.keys()
            and (self.columns is None or (other.columns is not None and {*other.columns} <= {*self.columns}))
            and promised <= {*other.protection}
            and other.signed <= self.signed
        )

    def lines(self) -> list[tuple[str, str]]:
        """Return labelled lines for the owner of the site."""
        code = "its own, signed, with all rights of the device" if self.signed else "only installed code"
        return [
            ("roles", ", ".join(self.roles)),
            ("code", code),
            ("data", ", ".join(self.data) or "none"),
            ("columns", "all that the rules allow" if self.columns is None else ", ".join(self.columns)),
            ("protection", "; ".join(self.protection) or "none"),
            ("epsilon", "the device adds no noise" if self.epsilon is None else f"up to {self.epsilon:.3g}"),
        ]


@dataclass(frozen=True)
class Proposal:
    """The configurations of the roles of a run, as one site sees them."""

    #: the roles of this site, with its own paths
    own: list[Any]
    at_hub: list[Any]
    #: the number of devices; None until the hub has chosen them
    sites: int | None
    max_seconds: float | None
    signed: bool
    #: the number of devices in this site's group, if the run is a hierarchy that has its devices
    group: int | None = None

    @property
    def with_data(self) -> list[Any]:
        """The roles of this site, except for a peer of gossip, which only passes on its trainer's models."""
        return [role for role in self.own if class_of(role) != PEER]

    @cached_property
    def noise(self) -> Noise | None:
        return _noise_of(self.own, self.at_hub)

    @cached_property
    def secure_sum(self) -> Mapping[str, Any] | None:
        """The options of the step `secure-sum`, if the run has it."""
        steps = _steps_in([*self.own, *self.at_hub])
        return next((options for name, options, _ in steps if name == "secure-sum"), None)

    def use(self, settings: DeviceSettings) -> Use:
        """Return the summary for the owner of the site."""
        named, noise = list(map(columns_in, readings_in(self.own))), self.noise
        columns = list({name: None for names, _ in named for name in names})
        protection = [
            "" if self.secure_sum is None else "secure-sum",
            str(noise or ""),
            f"{_MIN_COUNT} {settings.least_rows}" if settings.least_rows > 1 else "",
        ]
        return Use(
            list(dict.fromkeys(map(class_of, self.own))),
            data_at(self.own, settings.data),
            columns if named and all(are_all for _, are_all in named) else None,
            list(filter(None, protection)),
            noise.epsilon if noise and noise.is_own else None,
            self.signed,
        )


def class_of(role: Any) -> str:
    """Return the name of the class in the configuration of a role."""
    return str(role.get("class") if isinstance(role, Mapping) else role)


def is_named(name: Any, short: str) -> bool:
    """Tell whether a name stands for the library's class or function with this short name."""
    return released_name(SHORT_NAMES.get(str(name), str(name))) == released_name(SHORT_NAMES[short])


def is_class(role: Any, short: str) -> bool:
    """Tell whether the configuration of a role names the library's class with this short name."""
    return is_named(class_of(role), short)


def options_of(role: Any, *keys: str) -> Mapping[str, Any]:
    """Return the options of a role, or a mapping within them."""
    found = value_at(role, "options", *keys)
    return found if isinstance(found, Mapping) else {}


def _steps_in(roles: Sequence[Any]) -> Iterator[tuple[str, Mapping[str, Any], Any]]:
    """Yield the name and the options of each step in the `updates` of some roles, and its role."""
    for role in roles:
        steps = options_of(role).get("updates")
        for step in steps if isinstance(steps, list) else [steps]:
            for name, options in (step if isinstance(step, Mapping) else {step: None}).items():
                if isinstance(name, str):
                    yield name, options if isinstance(options, Mapping) else {}, role


def readings_in(value: Any) -> Iterator[Mapping[str, Any]]:
    """Yield the options of all data that a configuration reads."""
    if isinstance(value, Mapping) and not value.keys().isdisjoint(SOURCES):
        yield value
    elif isinstance(value, Mapping | list):
        for item in value.values() if isinstance(value, Mapping) else value:
            yield from readings_in(item)


def data_at(value: Any, data: Mapping[str, str]) -> dict[str, str]:
    """Return those of a device's data sets that a localised configuration names anywhere."""
    if isinstance(value, Mapping | list):
        items = value.values() if isinstance(value, Mapping) else value
        return {name: path for item in items for name, path in data_at(item, data).items()}
    return {
        Path(path).name if name == ANY else name: path
        for name, path in data.items()
        if isinstance(value, str) and value.startswith(path) and Path(value).is_relative_to(path)
    }


def columns_in(reading: Mapping[str, Any]) -> tuple[list[str], bool]:
    """Return the columns that the options of data name, and True if the run uses no others."""
    schema, named = reading.get("schema"), [reading.get(option) for option in _COLUMNS]
    inputs = [value_at(each, "name") for each in value_at(schema, "inputs") or ()]
    names = [
        str(name)
        for given in (inputs, value_at(schema, "target"), *named)
        for name in (given if isinstance(given, list) else [given])
        if name is not None and not isinstance(name, bool)
    ]
    has_inputs = bool(inputs or reading.get("columns") or reading.get("text") or reading.get("files"))
    has_target = reading.get("target") is not None or bool(value_at(schema, "target"))
    return list(dict.fromkeys(names)), has_inputs and has_target


def _noise_of(own: Sequence[Any], at_hub: Sequence[Any]) -> Noise | None:
    """Return the noise of a run, given the roles of this device and of the hub. Its own counts most."""
    found = [
        Noise("records", True, _number(options.get("epsilon")), _number(options.get("delta")) or _DELTA)
        for options in (options_of(role) for role in own if is_class(role, "record-trainer"))
    ]
    for name, options, role in _steps_in([*own, *at_hub]):
        if name == "noise":
            is_own, delta = options.get("at") == "clients", _number(options.get("delta")) or _DELTA
            epsilon = _own_epsilon(options, options_of(role), delta) if is_own else options.get("epsilon")
            found.append(Noise("site", is_own, _number(epsilon), delta, options))
    found += [
        Noise("records", False, epsilon, _number(options.get("delta")) or _DELTA)
        for options in (options_of(role, "statistics") for role in at_hub)
        if (epsilon := _number(options.get("epsilon")))
    ]
    return min(found, key=lambda each: (not each.is_own, each.epsilon is None), default=None)


def _own_epsilon(step: Mapping[str, Any], role: Mapping[str, Any], delta: float) -> float | None:
    """Return the cost of `noise` at the clients, without the noise that other clients add."""
    multiplier, rounds = _number(step.get("multiplier")), _number(role.get("rounds"))
    together = _number(step.get("together")) or 1
    if together == 1 and step.get("epsilon") is not None:
        return _number(step["epsilon"])
    if not (multiplier and rounds and delta < 1 and find_spec("dp_accounting")):
        return None
    from roleml.library.updates.accountant import Accountant

    return Accountant(delta, distance=2).epsilon_after(multiplier / math.sqrt(together * rounds))


def _number(value: Any) -> float | None:
    return float(value) if isinstance(value, int | float) and 0 < value < math.inf else None
