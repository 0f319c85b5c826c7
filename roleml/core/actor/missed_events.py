"""The warnings and the counts of events that an actor's roles have not got."""

from __future__ import annotations

import logging
import threading
from collections.abc import Mapping
from typing import Any

from roleml.core.actor.event_gaps import Certainty, Gap
from roleml.core.actor.subscriptions import ChannelID, Inlet, Inlets, Subscription
from roleml.core.context import Context
from roleml.core.role.base import Role
from roleml.shared.units import counted

logger = logging.getLogger("roleml.managers.event")

#: The number of lost actors whose ended subscriptions are remembered.
MOST_ENDED = 1000


class MissedEvents:
    """The reporter of missed events, and of subscriptions that have ended with their source."""

    def __init__(self, ctx: Context, roles: Mapping[str, Role]) -> None:
        self._ctx = ctx
        self._roles = roles
        self._lock = threading.Lock()
        #: the roles that are starting from a checkpoint
        self.resuming: set[str] = set()
        #: by role and channel: the events that were certainly missed, and whether there may be more
        self._missed: dict[tuple[str, ChannelID], tuple[int, bool]] = {}
        #: by lost actor: the role and the channel of each `Role.subscribe` that has ended with it
        self.ended: dict[str, list[tuple[str, ChannelID]]] = {}

    def concerned(self, inlet: Inlet) -> list[Subscription]:
        """Return the subscriptions to a channel whose roles are told of missed events."""
        if inlet.origin.is_status:
            return []
        return [each for each in inlet.all() if not each.ended and self._needs_all_events(each.subscriber)]

    def _needs_all_events(self, name: str) -> bool:
        role = self._roles.get(name)
        return role is not None and not role.tolerates_missed_events

    def tolerates_missing_channels(self, name: str) -> bool:
        """Return True if a role subscribes without knowing whether its sources have the event."""
        role = self._roles.get(name)
        return role is not None and role.tolerates_missing_channels

    def needs_first_events(self, inlet: Inlet) -> bool:
        """Return True if the source of a channel has to wait for this actor before its first event."""
        if inlet.discontinued or inlet.origin.is_status:
            return False
        roles = (self._roles.get(each.subscriber) for each in inlet.all() if each.tag)
        return any(role.needs_first_events for role in roles if role is not None)

    def report(self, inlet: Inlet, gap: Gap, role: str | None = None) -> None:
        """Warn the subscribers of a channel, or only `role`, of a gap, unless that is empty, and count it."""
        concerned = self.concerned(inlet) if gap else []
        subscriptions = [each for each in concerned if role in (None, each.subscriber)]
        for name in dict.fromkeys(each.subscriber for each in subscriptions):
            # Nobody knows whether the missed events would have met a condition.
            wants_all = any(not each.conditions for each in subscriptions if each.subscriber == name)
            number = gap.number if wants_all else 0
            is_exact = wants_all and gap.certainty is Certainty.EXACT
            with self._lock:
                before, was_exact = self._missed.get((name, inlet.origin), (0, True))
                self._missed[name, inlet.origin] = (before + number, was_exact and is_exact)
            text = (
                "%s of %s; events are not stored for an absent subscriber, so use a task for what must arrive"
            )
            self._log(logging.WARNING, name, text, describe_missed(number, is_exact=is_exact), inlet.origin)

    def counts(self) -> list[dict[str, Any]]:
        """Return the entry `missed_events` of the actor's report."""
        with self._lock:
            return [
                {"role": name, "source": str(source), "channel": channel, "number": number, "exact": is_exact}
                for (name, (source, channel)), (number, is_exact) in self._missed.items()
            ]

    def forget_role(self, name: str) -> None:
        """Drop the counts of a role that has ended."""
        with self._lock:
            self._missed = {key: count for key, count in self._missed.items() if key[0] != name}

    def forget_source(self, actor: str) -> None:
        """Drop the counts and the ended subscriptions of an actor that is gone for good."""
        with self._lock:
            self.ended.pop(actor, None)
            self._missed = {
                (name, origin): count
                for (name, origin), count in self._missed.items()
                if origin.source.actor_name != actor
            }

    def report_end(self, inlet: Inlet) -> None:
        """Log each `Role.subscribe` that ends with a lost source. That is normal at the end of a run."""
        actor = inlet.origin.source.actor_name
        for each in self.concerned(inlet):
            if each.active and not each.tag:
                text = "is no longer subscribed to %s, since %s has stopped or was lost"
                self._log(logging.INFO, each.subscriber, text, inlet.origin, actor)
                with self._lock:
                    self.ended.setdefault(actor, []).append((each.subscriber, inlet.origin))
                    if len(self.ended) > MOST_ENDED:
                        del self.ended[next(iter(self.ended))]

    def report_return(self, actor: str, inlets: Inlets) -> None:
        """Warn of subscriptions that ended with an actor that is back, unless their role handles "back"."""
        with self._lock:
            ended = self.ended.pop(actor, [])
        for name, origin in ended:
            role, inlet = self._roles.get(name), inlets.find(origin)
            if role is None or (inlet is not None and inlet.of(name)):
                continue
            if not any("back" in each.changes for each in type(role).member_handlers.values()):
                text = (
                    "gets no events of %s, since its subscription ended when %s left; subscribe again, or "
                    "declare an @EventHandler, which does that by itself"
                )
                self._log(logging.WARNING, name, text, origin, actor)

    def _log(self, level: int, name: str, text: str, *args: object) -> None:
        with self._ctx.activate():
            logger.log(level, "%s/%s %s", self._ctx.profile.name, name, text % args)


def describe_missed(number: int, *, is_exact: bool) -> str:
    """Return words such as "has missed at least 3 events"."""
    if not number:
        return "may have missed events"
    return f"has missed {'' if is_exact else 'at least '}{counted(number, 'event')}"
