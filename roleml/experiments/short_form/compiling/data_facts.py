"""The facts of a run's data that the compiler gets in place of the data."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any

from roleml.library.conductor.clients import ClientNames
from roleml.library.conductor.helpers import Template


@dataclass(frozen=True)
class DataFacts:
    #: the `source` of the data, and the options with which the roles read them
    reading: Mapping[str, Any] = field(default_factory=dict)
    clients: int = 0
    #: "validation" and "test", as far as the data have them
    parts: frozenset[str] = frozenset()
    on_sites: bool = False
    #: the names that the data give their clients, if any
    names: tuple[str, ...] = ()
    #: the number of each client's training samples; None if only sites or scripts read the data
    sizes: tuple[int, ...] | None = None
    #: the clients that are only for testing
    held_out: tuple[str, ...] = ()
    #: the clients without samples, which get no actor; and if there are any, the places of the others, from 1
    empty: tuple[str, ...] = ()
    numbers: tuple[int, ...] = ()

    @property
    def are_here(self) -> bool:
        """True if this machine has read the data, so that the server can test on them."""
        return self.sizes is not None

    def client_names(self) -> ClientNames:
        """Return the names from the data, or else client1, client2 and so on. Sites have none yet."""
        if self.on_sites:
            return ClientNames(None)
        if self.names and self.names[0] != "0":
            return ClientNames(list(self.names), self.numbers)
        return ClientNames([f"client{i + 1}" for i in range(self.clients)])

    @property
    def share(self) -> dict[str, Any]:
        """The constructor argument `client`, as a template that expands to each simulated client's index.

        The dict is empty for real sites, each of which has only its own data.
        """
        if self.on_sites:
            return {}
        return {"client": Template(f"$c[0-{self.clients - 1}]")}

    def dataset(self, part: str, *, of_clients: bool) -> dict[str, Any]:
        """Return the configuration of a role's dataset for the split `part`: "train", "validation" or "test".

        With `of_clients`, each client gets its own samples. Otherwise, the dataset has those of all clients.
        """
        arguments = {**self.reading, "part": part}
        if of_clients:
            arguments |= self.share
        return {"constructor": "data", "constructor_args": arguments}
