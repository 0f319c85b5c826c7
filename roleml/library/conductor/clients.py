"""Patterns for the clients of a run, and placeholders for sites that are not known yet."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import ClassVar

from roleml.core.context import check_name
from roleml.shared.suggestions import did_you_mean
from roleml.shared.units import some_of


@dataclass(frozen=True)
class ClientNames:
    """The clients of a run, as patterns for a configuration.

    Sites are not known before the run. Their patterns are placeholders, which `resolved` replaces.
    """

    ALL: ClassVar[str] = "client.*"
    """The pattern of all clients."""

    COUNT: ClassVar[str] = "client.*#count"
    """The placeholder for the number of sites that take part."""

    names: Sequence[str] | None
    """The names that the data give the clients, such as hospitals. None on real sites."""

    numbers: Sequence[int] = ()
    """Each client's place in the user's data, from 1, if these also have clients without samples."""

    @cached_property
    def actors(self) -> list[str] | None:
        """The names of the clients' actors. None on real sites."""
        return None if self.names is None else [f"client{i + 1}" for i in range(len(self.names))]

    def share(self, number: int, of: int) -> str:
        """Return the pattern of one of several groups of nearly equal size. `number` counts from 0."""
        actors = self.actors
        return f"{self.ALL}#{number}:{of}" if actors is None else _pattern(_share(actors, number, of))

    def named(self, clients: Sequence[str | int]) -> str:
        """Return the pattern of some clients: sites, names in the data, actors, or numbers from 1.

        Raises:
            ValueError: there is no such client.
        """
        return _pattern([self.actor_of(each) for each in clients])

    def labelled(self, label: str) -> str:
        """Return the pattern of the sites with a label. Raises ValueError in a simulation."""
        if self.names is not None:
            raise ValueError(
                f"only the sites of a hub have labels, such as {label!r}; list the clients instead"
            )
        if "/" in label:
            raise ValueError(f"the label {label!r} cannot name a group; use a label without '/'")
        return f"{self.ALL}@{label}"

    def actor_of(self, client: str | int) -> str:
        """Return the actor of a client: see `named`."""
        if self.names is None:
            if not isinstance(client, str):
                raise ValueError(f"the sites of a hub have no numbers; write a name instead of {client!r}")
            return check_name("actor", client)
        if str(client) not in self._actor_by_name:
            near = did_you_mean(client, self.names) if isinstance(client, str) else ""
            hint = near or f"; write a number from 1 to {len(self.names)}"
            if self.numbers:
                hint = f" with samples; write one of {some_of(self.names)}"
            raise ValueError(f"there is no client {client!r}{hint}")
        return self._actor_by_name[str(client)]

    @cached_property
    def _actor_by_name(self) -> dict[str, str]:
        actors, names = self.actors or [], self.names or ()
        known: dict[str, str] = {}
        for number, actor in zip(self.numbers or range(1, len(actors) + 1), actors, strict=True):
            known |= {str(number): actor, f"client{number}": actor}
        return known | dict(zip(names, actors, strict=True))  # a site may be called 7

    @staticmethod
    def resolved(pattern: str, devices: Mapping[str, Sequence[str]]) -> str | None:
        """Return the pattern that a placeholder stands for, given the labels of each site, or else None."""
        found = re.fullmatch(rf"{re.escape(ClientNames.ALL)}(?:#(\d+):(\d+)|@(.+))?", pattern)
        if found is None:
            return None
        if found[1]:
            return _pattern(_share(sorted(devices), int(found[1]), int(found[2])))
        return _pattern([name for name, labels in devices.items() if found[3] in (None, *labels)])


def _share(names: Sequence[str], number: int, of: int) -> Sequence[str]:
    return names[len(names) * number // of : len(names) * (number + 1) // of]


def _pattern(names: Sequence[str]) -> str:
    return "|".join(names) or "(?!)"  # an empty pattern would match all actors
