"""Warnings for values that the embedded broker delivers, and that a deployment would refuse."""

from __future__ import annotations

import logging

from roleml.core.logs import warn_once
from roleml.messaging.codec import Body
from roleml.messaging.envelope import Envelope, Kind

logger = logging.getLogger("roleml.simulation")


class PickleWarnings:
    """A listener for the pickled messages of an actor. It warns once for each type and channel."""

    def __init__(self) -> None:
        self._seen: set[tuple[str, str]] = set()

    def __call__(self, envelope: Envelope, body: Body) -> None:
        """Warn of each pickled type in a message, unless this channel has had that warning."""
        if envelope.kind is Kind.RESULT:
            where = f"the result of {envelope.source[1]}.{envelope.channel}"
        elif envelope.kind is Kind.EVENT:
            where = f"the event {envelope.source[1]}.{envelope.channel}"
        else:
            where = f"a call of {envelope.target[1]}.{envelope.channel}"
        for name in body.pickles:
            if (where, name) not in self._seen:
                self._seen.add((where, name))
                warn_once(
                    logger,
                    f"{where} has a value of type {name}, which only a simulation can send; a deployment on "
                    "RabbitMQ refuses it. Send plain data, or decorate its class with @register_dataclass or "
                    "@register_named_tuple, or set allow_pickle: true for all actors",
                )
