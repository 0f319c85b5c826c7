"""The subscriptions of one declared event handler. `Members` decides when they begin and end.

If a member does not exist yet, or its actor has left or was lost, the subscription begins as soon as its
actor announces that it is ready. A member that lacks the event is asked again at each such announcement.
If only the member's role has ended, there is no new subscription until the relationship changes.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from dataclasses import dataclass, replace

from roleml.core.actor.event_subscribers import Events
from roleml.core.actor.subscriptions import ChannelID
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import EventHandlerProperties, attribute
from roleml.core.role.exceptions import NoSuchRoleError, RoleInteractionError
from roleml.core.status import StatusError
from roleml.shared.overlapping import for_each_overlapping

logger = logging.getLogger("roleml.managers.event")


@dataclass(eq=False)
class AutoSubscription:
    """One ``@EventHandler`` of a hosted role."""

    events: Events
    role: Role
    name: str
    #: the name of the method
    tag: str
    properties: EventHandlerProperties
    #: whether several members are asked at a time, since each answer crosses a network
    overlaps: bool = False
    ended: bool = False
    #: the local role used in place of a relationship without members; changes of the relationship do not
    #: affect it
    namesake: RoleInstanceID | None = None

    def subscribe(self, members: Collection[RoleInstanceID]) -> None:
        """Subscribe to the members that the filter accepts, and wait for their answers. Errors are logged."""
        wanted = (member for member in members if not self.ended and self._wants(member))
        if self.overlaps:
            for_each_overlapping(self._subscribe_to, dict.fromkeys(wanted))
        else:
            for member in wanted:
                self._subscribe_to(member)

    def _subscribe_to(self, member: RoleInstanceID) -> None:
        if self.ended:  # while it waited for earlier members
            return
        channel = self.properties.channel_name
        try:
            self.events.subscribe(
                self.name,
                member,
                channel,
                getattr(self.role, self.tag),
                conditions=self.properties.conditions,
                mode=self.properties.mode,
                one_at_a_time=self.properties.one_at_a_time,
                tag=self.tag,
            )
        except (RoleInteractionError, NoSuchRoleError, StatusError, ValueError, TypeError) as e:
            if not self.ended:
                logger.error("%s cannot subscribe to %s of %s: %s", self.name, channel, member, e)
                self.events.record_failure(self.name, self.tag, ChannelID(member, channel), e)

    def unsubscribe(self, members: Collection[RoleInstanceID]) -> None:
        for member in members:
            if member != self.namesake:
                self.events.unfollow(self.name, self.tag, ChannelID(member, self.properties.channel_name))

    def _wants(self, member: RoleInstanceID) -> bool:
        try:
            with self.role.ctx.activate():
                return member == self.namesake or self.properties.extra_filter(member)
        except Exception as e:
            logger.exception("extra_filter of %s.%s failed for %s", self.name, self.tag, member)
            self.events.record_failure(self.name, self.tag, member, e)
            return False


def auto_subscriptions(name: str, role: Role, events: Events, *, overlaps: bool) -> list[AutoSubscription]:
    """Return one for each declared event handler of the role whose conditions have values."""
    subscriptions = []
    for tag, properties in type(role).event_handlers.items():
        channel = properties.channel_name
        try:
            resolved = _resolve(role, properties)
        except AttributeError as e:
            logger.error("role %s will not receive %s, because of a condition: %s", name, channel, e)
            events.record_failure(name, tag, channel, e)
        else:
            subscriptions.append(AutoSubscription(events, role, name, tag, resolved, overlaps))
    return subscriptions


def _resolve(role: Role, properties: EventHandlerProperties) -> EventHandlerProperties:
    """Replace ``attribute(...)`` in the conditions by this instance's values, or raise AttributeError."""
    conditions = properties.conditions.items()
    values = {k: getattr(role, v.name) if isinstance(v, attribute) else v for k, v in conditions}
    return replace(properties, conditions=values)
