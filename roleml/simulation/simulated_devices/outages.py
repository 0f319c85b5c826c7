"""The outages of a device with `outages: visible`, which other actors see as changes of its presence."""

from __future__ import annotations

import math
from collections.abc import Iterable
from functools import partial

from roleml.core.role.base import Role
from roleml.messaging.transport import Presence, Transport
from roleml.simulation.simulated_devices.availability import Availability
from roleml.simulation.simulated_devices.timeline import Timeline

#: The time until a broker notices a silent connection: two heartbeats of RoleML's default interval.
DETECTION_S = 16.0


def leave_out_offline_clients(roles: Iterable[Role]) -> None:
    """Keep coordinators from waiting for offline clients only because they save checkpoints.

    That default serves clients that restart. With visible outages, it would change what a run measures.
    """
    for role in roles:
        if hasattr(role, "wait_for_lost"):  # other roles must run without NumPy, which this import needs
            from roleml.library.rounds.coordinating import BaseCoordinator

            if isinstance(role, BaseCoordinator) and role.wait_for_lost is None:
                role.wait_for_lost = False


class VisibleOutages:
    """The announcer of a device's outages and returns. An outage shorter than `DETECTION_S` stays unseen."""

    def __init__(self, transport: Transport, online: Availability, timeline: Timeline) -> None:
        self._transport = transport
        self._online = online
        self._timeline = timeline
        self._is_down = False
        self._is_stopped = False

    def start(self) -> None:
        """Begin to announce the device's outages. If it is offline already, announce that without delay."""
        now_s = self._timeline.now_s
        if self._online.next_online(now_s) > now_s:
            self._disconnect(now_s)
        else:
            self._connect(now_s)

    def stop(self) -> None:
        """Announce nothing further, since the actor has stopped or crashed."""
        self._is_stopped = True

    def announce_outage_again(self) -> None:
        """Announce a current outage again, so that a new call of a service fails as with a real broker."""
        if self._is_down:
            self._timeline.at(0.0, self._announce_outage)

    def _announce_outage(self) -> None:
        """Tell the other actors that this one is disconnected, if that is still true."""
        if self._is_down and self._timeline.runs and not self._is_stopped:
            self._transport.announce(Presence.DISCONNECTED)

    def _disconnect(self, time_s: float) -> None:
        """Announce that the device is offline at `time_s`, and schedule its return."""
        if self._is_stopped or not self._timeline.runs:
            return
        self._is_down = True
        self._announce_outage()
        back_s = self._online.next_online(time_s)
        self._timeline.at(back_s, partial(self._connect, back_s))

    def _connect(self, time_s: float) -> None:
        """Announce the device's return at `time_s`, if it was seen offline, and schedule its next outage."""
        if self._is_stopped:
            return
        if self._is_down:
            self._is_down = False
            self._transport.announce(Presence.READY)
        if not self._timeline.runs:
            return
        end_s = self._online.interval(time_s)[1]
        if end_s == math.inf:
            return
        back_s = self._online.next_online(end_s)
        if back_s > end_s + DETECTION_S:
            self._timeline.at(end_s + DETECTION_S, partial(self._disconnect, end_s))
        else:
            self._timeline.at(back_s, partial(self._connect, back_s))
