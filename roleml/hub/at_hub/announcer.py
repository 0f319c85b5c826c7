"""The hub's choice of the sites and users that get a notice, because their last answers are outdated."""

from __future__ import annotations

from functools import cache

from roleml.hub.at_hub.audience import SiteAudience, UserAudience
from roleml.hub.at_hub.hub_state import HubState
from roleml.hub.at_hub.idle_sites import IdleSites
from roleml.hub.at_hub.views import run_view
from roleml.hub.common.messages import RunView
from roleml.hub.site_rules.settings import HubSettings


class Announcer:
    """The last answers that sites and users have got. The attributes need the hub's lock."""

    def __init__(self, hub: HubState) -> None:
        self._hub = hub
        self.sites = SiteAudience()
        self.idle_sites = IdleSites(hub.schedule.members)
        self.users = UserAudience()
        #: the keys at the last search for sites that need a notice
        self._announced_keys: dict[str, str] = {}

    def take_outdated(self, settings: HubSettings, *, has_news: bool) -> list[str]:
        """Return the sessions and the sites that need a notice. `has_news` comes from the schedule."""
        schedule = self._hub.schedule
        now = self._hub.now()

        @cache
        def view_of(number: int) -> RunView | None:
            ticket = schedule.tickets.get(number)
            return None if ticket is None else run_view(schedule, ticket, now)

        with self._hub.lock:
            keys, _ = self._hub.keys.offer(settings)
            names = [name for name in schedule.witnesses if self.sites.take_if_unnotified(name)]
            if has_news or keys is not self._announced_keys:
                among = schedule.take_changed_orders()
                if self._hub.deliveries.take_new_offers() or keys is not self._announced_keys:
                    among = None
                self._announced_keys = keys
                names += self.sites.take_outdated(self._hub.orders_of, keys, among)
            names += self._hub.deliveries.call_waiting_sites(now)
            names += self.idle_sites.unanswered(now)
            names = [name for name in names if schedule.members[name].online]
            self.idle_sites.record_notices(names, now)
            sessions = self.users.take_outdated(view_of, now)
        return [*sessions, *names]

    def forget_session(self, session: str) -> None:
        with self._hub.lock:
            self.users.forget(session)
