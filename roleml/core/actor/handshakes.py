"""Handshakes and handwaves, by which actors keep their lists of contacts up to date."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from roleml.core.context import ActorProfile, Context
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import HandshakeError, HandwaveError, MessagingError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.requests import Pending
from roleml.messaging.server import Request

logger = logging.getLogger("roleml.actor")


class Handshakes:
    """The greetings and goodbyes of one actor. Those of other actors update its contacts."""

    def __init__(self, ctx: Context, mailbox: Mailbox) -> None:
        self._ctx = ctx
        self._mailbox = mailbox

    def controls(self) -> dict[str, Callable[[Request], Any]]:
        """Return the handlers of other actors' control requests, by name."""
        return {"handshake": self._on_handshake, "handwave": self._on_handwave}

    def handshake(self, actor: str) -> None:
        """Introduce this actor to another, which adds it to its contacts. Raises ``HandshakeError``."""
        try:
            self._send(actor, "handshake", tuple(self._ctx.profile))
        except MessagingError as e:
            raise HandshakeError(f"actor {actor} did not accept the handshake: {e}") from e

    def handwave(self, actor: str) -> None:
        """Say goodbye to another actor, which then forgets this one. Raises ``HandwaveError``."""
        try:
            self._send(actor, "handwave", self._ctx.profile.name)
        except MessagingError as e:
            raise HandwaveError(f"actor {actor} did not accept the handwave: {e}") from e

    def handshake_all(self, actors: Sequence[str]) -> None:
        """Greet all these actors. If one fails, say goodbye to all of them, and raise ``HandshakeError``."""
        try:
            for actor in actors:
                self.handshake(actor)
        except HandshakeError:
            self.handwave_all(actors, logging.INFO)
            raise

    def handwave_all(self, actors: Sequence[str], level: int = logging.WARNING) -> None:
        """Say goodbye to all these actors at once. Failures are logged at ``level``."""
        me = self._ctx.profile.name
        sent: list[Pending] = []
        for actor in actors:
            with _logged(actor, level):
                sent += self._mailbox.post(Kind.CONTROL, (me, ""), [(actor, "")], "handwave", me)
        for pending in sent:
            pending.wait()
            with _logged(pending.target[0], level):
                pending.value()

    def _send(self, actor: str, what: str, content: Any) -> None:
        self._mailbox.call(Kind.CONTROL, (self._ctx.profile.name, ""), (actor, ""), what, content)

    def _on_handshake(self, request: Request) -> None:
        _, address = request.content
        self._ctx.contacts.add_contact(ActorProfile(request.source[0], address))

    def _on_handwave(self, request: Request) -> None:
        self._ctx.contacts.remove_contact(request.source[0])


@contextmanager
def _logged(actor: str, level: int) -> Iterator[None]:
    try:
        yield
    except MessagingError as e:
        logger.log(level, "actor %s did not accept the handwave: %s", actor, e)
