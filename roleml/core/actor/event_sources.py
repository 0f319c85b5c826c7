"""The event channels of an actor's roles: emitting, and subscriptions by other actors.

Each channel has an order lock, under which its messages are emitted. A message is passed by reference to the
subscriptions on this actor, and published once to the broker if any other actor has subscribed.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Collection

from roleml.core.actor.event_subscribers import Events
from roleml.core.actor.status import RoleStatusManager
from roleml.core.actor.subscriptions import ChannelID
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.exceptions import ChannelNotFoundError, HandlerError, NoSuchEventError, NoSuchRoleError
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Message, as_message
from roleml.core.status import StatusControl, StatusError
from roleml.messaging.exceptions import CodecError, MessagingError
from roleml.messaging.filters import UNSTAMPED, stamps_of
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.server import Request
from roleml.shared.accounting.scopes import current_purpose
from roleml.shared.suggestions import did_you_mean

logger = logging.getLogger("roleml.managers.event")


class Source:
    """One event channel of a role on this actor, with its subscribers on other actors.

    ``order`` serialises emissions with each other and with subscribing. It is the only lock that is held
    while messages are handed over, because their order is guaranteed.
    """

    def __init__(self, origin: ChannelID, control: StatusControl) -> None:
        self.origin = origin
        #: the status of its role
        self.control = control
        self.order = threading.RLock()
        self.sequence = 0
        #: the actors that have subscribed, with the highest number that each has given: requests of several
        #: roles may overtake each other, and the end of an earlier subscription must not end the latest one
        self.remote: dict[str, int] = {}


class EventSources:
    """The event channels on which the roles of this actor emit."""

    def __init__(self, ctx: Context, mailbox: Mailbox, statuses: RoleStatusManager, events: Events) -> None:
        self._ctx = ctx
        self._mailbox = mailbox
        self._statuses = statuses
        self._events = events
        #: by role and channel
        self._sources: dict[str, dict[str, Source]] = {}
        #: called with the role and the channel of each new subscription
        self.on_subscriber: Callable[[str, str], object] | None = None
        mailbox.watched_while(lambda actor: any(actor in source.remote for source in self._all()))

    def add_role(self, name: str, channels: Collection[str]) -> None:
        me, control = RoleInstanceID(self._ctx.profile.name, name), self._statuses.ctrl(name)
        self._sources[name] = {channel: Source(ChannelID(me, channel), control) for channel in channels}

    def remove_role(self, name: str) -> None:
        """Remove the channels of a role, and tell the actors that have subscribed to them."""
        for channel, source in self._sources.pop(name, {}).items():
            with source.order:
                actors = list(source.remote)
            for actor in actors:
                self._mailbox.tell(source.origin.source, (actor, ""), "discontinue", channel)

    def has(self, name: str, channel: str) -> bool:
        """Return True if a role of this actor has that event."""
        return channel in self._sources.get(name, ())

    def has_subscribers(self, name: str, channel: str) -> bool:
        """Return True if that event of a local role has any subscriber, on this actor or another."""
        source = self._sources.get(name, {}).get(channel)
        return source is not None and (bool(source.remote) or self._events.has_subscribers(source.origin))

    def emitted(self, name: str) -> dict[str, int]:
        """Return the number of emitted messages for each channel of a role."""
        return {channel: source.sequence for channel, source in self._sources.get(name, {}).items()}

    def emit(self, name: str, channel_name: str, message: Message) -> None:
        """See :meth:`roleml.core.role.channels.Event.emit`."""
        source = self._sources.get(name, {}).get(channel_name) if type(channel_name) is str else None
        if source is None:
            source = self._find(name, to_standardized_name(channel_name))
        me, channel = source.origin
        try:
            message = as_message(message)
        except TypeError as e:
            raise TypeError(f"{me} cannot emit {channel!r}: {e}") from None
        try:
            ticket = source.control.acquire_execution()
        except StatusError as e:
            raise HandlerError(f"{me} cannot emit {channel!r}: {e}") from e
        with ticket:
            if logger.isEnabledFor(logging.DEBUG):
                logger.debug("emitting %s with args %s", source.origin, dict(message.args))
            with source.order:
                source.sequence += 1
                self._events.distribute(
                    source.origin, source.sequence, lambda: message, current_purpose.get()
                )
                if source.remote:
                    self._publish(source, message)

    def _find(self, name: str, channel: str) -> Source:
        """Return a channel for emitting. If it is missing, a role that is not open is the better reason."""
        me, sources = RoleInstanceID(self._ctx.profile.name, name), self._sources.get(name, {})
        if channel in sources:
            return sources[channel]
        try:
            self._statuses.ctrl(name).acquire_execution().stop()
        except (StatusError, NoSuchRoleError) as e:
            raise HandlerError(f"{me} cannot emit {channel!r}: {e}") from e
        raise NoSuchEventError(f"{me} has no event named {channel!r}{did_you_mean(channel, sources)}")

    def _publish(self, source: Source, message: Message) -> None:
        me, channel = source.origin
        stamps = stamps_of(message.args) if self._mailbox.transport.needs_stamps else UNSTAMPED
        try:
            self._mailbox.publish(me, channel, source.sequence, message, stamps, source.remote)
        except CodecError as e:
            # The emitter should know of an undeliverable event, but need not handle it: log it as an error.
            logger.error("%s was not sent to other actors: %s", source.origin, e)
        except MessagingError as e:
            logger.info("%s was not sent to other actors: %s", source.origin, e)

    # subscribers

    def forget_actor(self, actor: str) -> None:
        """Remove all subscriptions of that actor."""
        for source in self._all():
            with source.order:
                source.remote.pop(actor, None)

    def add_subscriber(self, request: Request) -> int:
        """Subscribe a role of this actor, or another actor. Return the number of messages emitted before."""
        me, actor, (channel, number) = RoleInstanceID(*request.target), request.source[0], request.content
        self._statuses.check_takes_part(me.instance_name)
        sources = self._sources.get(me.instance_name, {})
        source = sources.get(channel)
        if source is None:
            raise ChannelNotFoundError(f"{me} has no event named {channel!r}{did_you_mean(channel, sources)}")
        remote = actor != me.actor_name
        with source.order:
            if self._sources.get(me.instance_name) is not sources:  # nothing else reports that
                raise StatusError(f"{me} ended while it was subscribed to")
            if remote:
                source.remote[actor] = max(number, source.remote.get(actor, number))
            sequence = source.sequence
        if remote:
            self._mailbox.transport.offer(me.instance_name, channel)
            self._mailbox.watch(actor)
        if self.on_subscriber is not None:
            self.on_subscriber(me.instance_name, channel)
        return sequence

    def remove_subscriber(self, request: Request) -> None:
        """Wait for an emission in progress, and forget the actor, unless it has subscribed again since."""
        (_, name), actor, (channel, number) = request.target, request.source[0], request.content
        source = self._sources.get(name, {}).get(channel)
        if source is not None:
            with source.order:
                if actor in source.remote and source.remote[actor] <= number:
                    del source.remote[actor]

    def _all(self) -> list[Source]:
        return [source for sources in list(self._sources.values()) for source in sources.values()]
