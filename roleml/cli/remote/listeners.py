"""The roles through which `roleml logs` and `roleml tail` receive events."""

from __future__ import annotations

import queue
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandler
from roleml.core.role.types import Args, Payloads
from roleml.library.recorder.logs import LogLine


class Lines(NamedTuple):
    actor: str
    records: list[LogLine]
    dropped: int


class LogListener(Role):
    """A role that follows the logs of the relationship `logged`."""

    def __init__(self) -> None:
        super().__init__()
        self.arrived: queue.SimpleQueue[Lines] = queue.SimpleQueue()

    @EventHandler("logged", "log")
    def on_log(self, source: RoleInstanceID, args: Args, _: Payloads) -> None:
        self.arrived.put(Lines(source.actor_name, LogLine.of_event(source, args), int(args["dropped"])))


class Arrival(NamedTuple):
    channel: str
    source: str
    args: Mapping[str, Any]
    payloads: list[str]


def follower_of(channels: Sequence[str], arrivals: queue.SimpleQueue[Arrival]) -> Role:
    """Return a role with a handler for each of these events of the relationship `followed`."""

    def following(channel: str) -> Any:
        def take(self: Role, source: RoleInstanceID, args: Args, payloads: Payloads) -> None:
            arrivals.put(Arrival(channel, str(source), args, sorted(payloads)))

        return EventHandler("followed", channel)(take)

    body = {f"on_{number}": following(channel) for number, channel in enumerate(channels)}
    follower: Role = type("Follower", (Role,), body)()
    return follower
