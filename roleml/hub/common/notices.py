"""Notices, with which the hub tells one site or user that it has news for them.

A notice has no content. Its addressee asks for the news, and the hub checks that question like any other. It
travels through the addressee's inbox, so it needs no queue or permission of its own. It may be lost, so sites
and users also ask at a slow interval.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from contextlib import suppress

from roleml.core.actor.actor import BaseActor, mailbox_of
from roleml.core.role.base import Role
from roleml.hub.common.messages import HUB
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.server import Request
from roleml.messaging.transport import Presence
from roleml.shared.executors import Job

#: The kinds of notices: the hub has news for the addressee; a user's session needs no further notices.
NEWS = "hub-news"
LEAVING = "hub-leaving"

_adding_listener = threading.Lock()


def send_notice(sender: Role, actor: str, kind: str = NEWS) -> None:
    """Send a notice without waiting."""
    mailbox = _mailbox_of_role(sender)
    source = (mailbox.name, "")
    with suppress(MsgConnectionError):
        if actor == mailbox.name:
            mailbox.post(Kind.CONTROL, source, [source], kind, None)
        elif mailbox.transport.has_broker:
            mailbox.tell(source, (actor, ""), kind, None)


def listen_for_notices(role: Role, kind: str, listener: Callable[[str], object]) -> None:
    """Call `listener` with the sender's name for each notice of a kind that reaches the role's actor."""
    acceptors = _mailbox_of_role(role).server.accept

    def accept(request: Request) -> Job:
        if request.channel == kind:
            return lambda _: listener(request.source[0])
        return accept_other(request)

    with _adding_listener:
        accept_other = acceptors[Kind.CONTROL]
        acceptors[Kind.CONTROL] = accept


def listen_for_news(role: Role, listener: Callable[[], object]) -> None:
    """Call `listener` for each notice of the hub, and when the hub or this actor has connected again."""
    mailbox = _mailbox_of_role(role)

    def on_notice(sender: str) -> None:
        if sender == HUB:
            listener()

    def on_presence(actor: str, state: Presence) -> None:
        if actor in (HUB, mailbox.name) and state is not Presence.DOWN:
            listener()

    listen_for_notices(role, NEWS, on_notice)
    mailbox.on_presence(on_presence)


def _mailbox_of_role(role: Role) -> Mailbox:
    assert isinstance(role.base, BaseActor)
    return mailbox_of(role.base)
