"""The facts from which an architecture builds a run: the clients, and the roles that train the model."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, ClassVar

from roleml.core.builders.value_types import without_empty
from roleml.shared.named import as_plain
from roleml.shared.suggestions import did_you_mean

__all__ = ["Clients", "Setup"]

Config = dict[str, Any]


@dataclass(frozen=True)
class Clients:
    """The clients of a run, as patterns for a configuration.

    Standing devices are not known before the run. Their patterns are placeholders, which `resolved` replaces.
    """

    ALL: ClassVar[str] = "client.*"
    """The pattern of all clients."""

    names: Sequence[str] | None
    """The names that the data give the clients, such as sites. None on standing devices."""

    @property
    def actors(self) -> list[str] | None:
        """The names of the clients' actors. None on standing devices."""
        return None if self.names is None else [f"client{i + 1}" for i in range(len(self.names))]

    def share(self, number: int, of: int) -> str:
        """Return the pattern of one of several groups of nearly equal size. `number` counts from 0."""
        actors = self.actors
        return f"{self.ALL}#{number}:{of}" if actors is None else _pattern(_share(actors, number, of))

    def named(self, clients: Sequence[str | int]) -> str:
        """Return the pattern of some clients: devices, names in the data, actors, or numbers from 1.

        Raises:
            ValueError: there is no such client.
        """
        return _pattern([self.actor_of(each) for each in clients])

    def labelled(self, label: str) -> str:
        """Return the pattern of the standing devices with a label. Raises ValueError in a simulation."""
        if self.names is not None:
            raise ValueError(
                f"only standing devices have labels, such as {label!r}; list the clients instead"
            )
        return f"{self.ALL}@{label}"

    def actor_of(self, client: str | int) -> str:
        """Return the actor of a client: see `named`."""
        actors = self.actors
        if self.names is None or actors is None:
            if not isinstance(client, str):
                raise ValueError(f"standing devices have no numbers; write a name instead of {client!r}")
            return client
        known = {str(number): actor for number, actor in enumerate(actors, 1)}
        known |= zip([*actors, *self.names], [*actors, *actors], strict=True)  # a site may be called 7
        if str(client) not in known:
            hint = did_you_mean(str(client), self.names) or f"; write a number from 1 to {len(actors)}"
            raise ValueError(f"there is no client {client!r}{hint}")
        return known[str(client)]

    @staticmethod
    def resolved(pattern: str, devices: Mapping[str, Sequence[str]]) -> str | None:
        """Return the pattern that a placeholder stands for, given the labels of each device, or else None."""
        found = re.fullmatch(rf"{re.escape(Clients.ALL)}(?:#(\d+):(\d+)|@(.+))?", pattern)
        if found is None:
            return None
        if found[1]:
            return _pattern(_share(sorted(devices), int(found[1]), int(found[2])))
        return _pattern([name for name, labels in devices.items() if found[3] in (None, *labels)])


@dataclass(frozen=True, kw_only=True)
class Setup:
    """A training apart from its architecture."""

    clients: Clients
    seed: int
    uses: frozenset[str]
    """The `FEATURES` that the run uses."""
    options: Mapping[str, Any]
    """The options of a `Coordinator`, such as `rounds`, `epochs`, `algorithm`, `merger` and `updates`."""
    per_round: int | float | None
    """The number or the share of the clients that train in a round, if the run limits it."""
    elements: Mapping[str, Any]
    """The elements of the coordinator: the model that the run saves, and the data to test it."""
    client_role: Mapping[str, Any]
    """The trainer of each client, with its share of the data."""
    pooled_role: Mapping[str, Any] | None
    """A trainer with the data of all clients. None on standing devices."""

    def trainer(self, *callers: str) -> Config:
        """Return the role `trainer` of each client, which these actors may call."""
        return {**self.client_role, "callers": callers[0] if len(callers) == 1 else list(callers)}

    def coordinator(self, role_class: type | str, **options: Any) -> Config:
        """Return the role `coordinator`. `options` are added to those of the run, and None removes one."""
        own = without_empty({**self.options, **options})
        return {**self.role(role_class, **own), "callers": [], "impl": dict(self.elements)}

    @staticmethod
    def role(role_class: type | str, **options: Any) -> Config:
        """Return any other role, with the arguments of its class."""
        return {"class": as_plain(role_class), "options": as_plain(without_empty(options))}


def _share(names: Sequence[str], number: int, of: int) -> Sequence[str]:
    return names[len(names) * number // of : len(names) * (number + 1) // of]


def _pattern(names: Sequence[str]) -> str:
    return "|".join(map(re.escape, names)) or "(?!)"  # an empty pattern would match all actors
