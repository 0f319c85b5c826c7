"""A member's end of ``LatestValue(..., changes=True)``: its actor keeps each value, and rebuilds the next.

This happens before the role sees the task, so its handler gets the message that was published.
"""

from __future__ import annotations

import importlib
from collections.abc import Hashable
from dataclasses import dataclass
from typing import Any

from roleml.core.actor.kept_payloads import PayloadVersion
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Message, as_message
from roleml.messaging.codec import Body, Codec, register_dataclass
from roleml.messaging.exceptions import DecodeError


@dataclass(frozen=True, eq=False, repr=False, kw_only=True)
class _KeptValue(Body):
    """An encoded value that no handler can change."""

    series: str
    version: int
    #: the buffers that patches may build on, by index. Building on repeated ones could multiply the size.
    bases: dict[int, memoryview]


@register_dataclass
@dataclass(frozen=True, eq=False, repr=False)
class ValueVersion(PayloadVersion):
    """One version of a published value. The protocol's page specifies the fields."""

    #: the attribute of the declaration
    name: str
    #: a random id of the sender, whose versions count from 1
    series: str
    version: int
    #: The oldest version on which the entries can build, or 0. A cancelled task may have brought a later one.
    base: int
    header: bytes
    #: see `roleml.messaging.codec.versions`
    entries: list[Any]
    crc: int

    def __post_init__(self) -> None:
        fields = self.name, self.series, self.version, self.base, self.header, self.entries, self.crc
        if tuple(map(type, fields)) != (str, str, int, int, bytes, list, int):
            raise TypeError("a field has the wrong type")
        importlib.import_module("numpy")  # an actor without it cannot decode this, and gets whole values

    def slot(self, caller: RoleInstanceID) -> Hashable:
        return caller, self.name

    def restore(self, role: Role, message: Message, kept: Body | None) -> tuple[Message, Body] | None:
        try:
            body = self.rebuild(kept)
        except DecodeError as error:
            role.logger.warning("%s asks for the whole value, since a change is damaged: %s", role.id, error)
            return None
        if body is None:
            return None
        self.entries.clear()  # the request lives as long as its handler, and they may be a whole value
        try:
            return as_message(Codec().decode(body)), body
        except (DecodeError, TypeError) as error:  # after a DecodeError, its sender would send no changes
            raise CallerError(f"{role.id} cannot read the published value: {error}") from None

    def rebuild(self, kept: Body | None) -> Body | None:
        """Return the encoded value, or None if its base is not kept. Raises DecodeError."""
        from roleml.messaging.codec.versions import rebuild

        if not self.base:
            body = rebuild(self.header, self.entries, self.crc, {}, 0)
        elif isinstance(kept, _KeptValue) and self._builds_on(kept):
            body = rebuild(self.header, self.entries, self.crc, kept.bases, kept.version)
        else:
            return None
        bases = {
            index: each for index, each in enumerate(body.buffers) if type(self.entries[index]) is not int
        }
        return _KeptValue(
            body.header, body.buffers, file=body.file, series=self.series, version=self.version, bases=bases
        )

    def _builds_on(self, kept: _KeptValue) -> bool:
        return kept.series == self.series and self.base <= kept.version <= self.version
