"""The decisions of a `LatestValue`: which member gets a value next, and what its answer means.

There is no lock, clock or I/O here. All methods need the roster's lock.
"""

from __future__ import annotations

from collections.abc import Callable, Container
from functools import partial

from roleml.core.actor.senders import member as events
from roleml.core.actor.senders.member import (
    FAILING,
    LACKING,
    STANDINGS,
    Copy,
    Delivery,
    Event,
    Member,
    Uptake,
)
from roleml.core.actor.senders.outlet import Identity, identity_in
from roleml.core.actor.senders.roster import Listener, Roster, nth_or_last
from roleml.core.context import RoleInstanceID
from roleml.messaging.requests import Pending

#: The first pauses before a member that has failed to take the latest value is offered it again.
OFFER_PAUSES_S = (1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 300.0)
#: After this many failures in a row at outdated values, no job waits for a member to try the next value.
MOST_LATE_FAILURES = 3


class Recipients(Listener):
    """The members of one `LatestValue`. `cancel` gets the tasks that are no longer wanted.

    Dicts serve as ordered sets, so that the same seed gives the same run.
    """

    def __init__(self, roster: Roster, title: str, cancel: Callable[[Pending], object]) -> None:
        self.title = title
        self._roster = roster
        self._cancel_task = cancel
        roster.values.append(self)
        #: counts the published values
        self.version = 0
        self.is_large = False
        #: the members whose next delivery may begin
        self.due: dict[RoleInstanceID, None] = {}
        #: the members whose state is in `LACKING`. Only they delay `flush`, and the end of a run
        self.lacking: dict[RoleInstanceID, None] = {}

    def members_in(self, states: Container[Uptake]) -> list[RoleInstanceID]:
        members = self._roster.members.values()
        return [member.id for member in members if member.copies[self.title].state in states]

    def deliveries(self, states: Container[Uptake] = Uptake) -> list[Delivery]:
        """Return the deliveries that are on their way to members in these states."""
        copies = (member.copies[self.title] for member in self._roster.members.values())
        return [copy.delivery for copy in copies if copy.delivery is not None and copy.state in states]

    def _apply(self, member: Member, event: Event[Uptake]) -> None:
        """Change a member's state, and all that follows from it. No other method does."""
        copy = member.copies[self.title]
        old = copy.state
        new = copy.state = event.get(old, old)
        if new in LACKING:
            self.lacking[member.id] = None
        else:
            self.lacking.pop(member.id, None)
            self.due.pop(member.id, None)
        if STANDINGS[new] is not STANDINGS[old]:
            self._roster.rank(member)

    # deliveries

    def record_version(self, version: int, *, is_large: bool) -> None:
        """Let all members get a new value."""
        self.version = version
        self.is_large = is_large
        for member in self._roster.members.values():
            member.copies[self.title].offers = 0
            if member.is_admitted:
                self._apply(member, events.PUBLISHED)
                self._offer(member)
            else:
                self.cut_off(member)

    def _offer(self, member: Member) -> None:
        """Let an admitted member get the latest value, unless a delivery is on its way."""
        if member.is_admitted and member.copies[self.title].delivery is None:
            if self.is_large and member.id in self.lacking:
                self._apply(member, events.LARGE_VALUE_DUE)
            self.due[member.id] = None

    def begin_delivery(self, member_id: RoleInstanceID) -> Delivery:
        """Return the delivery of the latest value to a member that is due."""
        del self.due[member_id]
        member = self._roster.members[member_id]
        copy = member.copies[self.title]
        delivery = copy.delivery = Delivery(member_id, self.version, self.is_large, member.identity.process)
        if delivery.process in (copy.process_of_base, ""):  # unknown for a simulated member that was dormant
            delivery.base = copy.base
        return delivery

    def record_arrival(self, delivery: Delivery) -> None:
        """Record that a large value has arrived, so that a job would no longer wait behind it."""
        if delivery.is_open and delivery.member in self.lacking:
            self._apply(self._roster.members[delivery.member], events.LARGE_VALUE_ARRIVED)

    def repeat(self, delivery: Delivery) -> None:
        """Give up a delivery that has not reached its handler, so that its member is due again."""
        if delivery.is_open:
            self._offer(self._end(delivery))

    def record_refusal(self, delivery: Delivery) -> None:
        """Record that the task of an open delivery was declined or lost."""
        member = self._end(delivery)
        if delivery.version_at_return:  # the roster has later news
            self._offer(member)
        else:
            self._roster.pause(member.id)

    def record_answer(self, delivery: Delivery, task: Pending) -> None:
        """Record that the handler of an open delivery has returned or failed."""
        member, answering = self._end(delivery), identity_in(task)
        copy = member.copies[self.title]
        has_taken = task.error is None
        copy.version, copy.holder = (delivery.version, answering) if has_taken else (0, None)
        if not member.is_admitted:
            return
        if not delivery.version_at_return and member.identity == Identity(answering.process, role_mark=0):
            member.identity = answering
        is_from_present_role = not delivery.version_at_return or _is_present(member, answering)
        if is_from_present_role and delivery.version >= delivery.version_at_return:  # else it stays unproven
            self._apply(member, _record_attempt(copy, task, is_latest=delivery.version == self.version))
        if not has_taken:
            self._roster.end_rests_if_all_fail()
        if copy.state in FAILING:
            pause_s = nth_or_last(OFFER_PAUSES_S, copy.offers)
            copy.offers += 1
            self._roster.after(pause_s, partial(self._offer_again, member, task))
        elif copy.state in LACKING:
            if self.is_large:  # otherwise, a member that never catches up would never work
                for pool in self._roster.pools:
                    pool.fill_slots()
            self._offer(member)

    def _offer_again(self, member: Member, failure: Pending) -> None:
        if member.copies[self.title].failure is failure:
            self._offer(member)

    def _end(self, delivery: Delivery) -> Member:
        delivery.is_open = False
        member = self._roster.members[delivery.member]
        member.copies[self.title].delivery = None
        self._roster.changed.notify_all()
        return member

    def _cancel(self, delivery: Delivery) -> None:
        self._end(delivery)
        if delivery.task is not None:
            self._cancel_task(delivery.task)

    # news from the roster

    def admit(self, member: Member) -> None:
        copy = member.copies[self.title]
        copy.failure, copy.offers, copy.late_failures = None, 0, 0
        delivery = copy.delivery
        has_latest = copy.version == self.version and _is_present(member, copy.holder)
        if not self.version or (has_latest and delivery is None):
            self._apply(member, events.ADMITTED_WITH_VALUE)
            return
        if delivery is not None:
            delivery.version_at_return = self.version
            if delivery.process != member.identity.process and delivery.version < self.version:
                self._cancel(delivery)
        self._apply(member, events.ADMITTED_WITHOUT_VALUE)
        self._offer(member)

    def suspend(self, member: Member) -> None:
        self._apply(member, events.SUSPENDED)

    def cut_off(self, member: Member) -> None:
        """Cancel the delivery to a lost member if there is a newer value, unless that wastes a download."""
        delivery = member.copies[self.title].delivery
        if delivery is not None and delivery.version < self.version and not delivery.is_large:
            self._cancel(delivery)

    def drop(self, member: Member) -> None:
        if (delivery := member.copies[self.title].delivery) is not None:
            self._cancel(delivery)


def _record_attempt(copy: Copy, task: Pending, *, is_latest: bool) -> Event[Uptake]:
    """Record whether a member has taken a value, and return the event for that."""
    has_taken, has_failed_before = task.error is None, copy.failure is not None
    copy.failure = None if has_taken else task
    copy.late_failures = 0 if has_taken or is_latest else copy.late_failures + 1
    if has_taken:
        return events.TOOK_LATEST if is_latest else events.TOOK_OLDER
    if is_latest:
        return events.FAILED_LATEST_IN_A_ROW if has_failed_before else events.FAILED_LATEST
    return events.FAILED_OLDER if copy.late_failures < MOST_LATE_FAILURES else events.FAILED_OLDER_IN_A_ROW


def _is_present(member: Member, identity: Identity | None) -> bool:
    """Return True if an identity certainly belongs to the role object that a member has now."""
    return identity is not None and identity.role_mark != 0 and identity == member.identity
