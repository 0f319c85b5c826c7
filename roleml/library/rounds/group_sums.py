"""The sum that a group trainer in another process sends in place of its clients' updates.

The server still gets an answer of each client, with a `Summed` as its update. An answer that fails a check,
or is unusual in any way, keeps its update, so that the server treats it like that of any other client.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from roleml.core.context import RoleInstanceID


class Summable(dict[str, Any]):
    """The payloads of requests whose updates may come back as one sum, with the `terms` of a `GroupSum`."""

    def __init__(self, payloads: Mapping[str, Any], terms: Mapping[str, Any]) -> None:
        super().__init__(payloads)
        self.terms = terms


@dataclass(frozen=True)
class Summed:
    """The place of an update that is part of a group's sum."""

    #: the size of the update
    nbytes: int
    #: the weight of each client in the sum
    weights: Mapping[RoleInstanceID, float]
    #: a list that all these clients share. It has the sum, until the first of them is added.
    pending: list[Mapping[str, Any]]
