"""The hub's memory of its last answers to sites and users. No I/O, no clock, and no lock.

It decides who gets a notice, and lets the next answer have only the changes. Each answer has a random
revision, which the next question names. After a lost answer or a restart, the revisions differ, and the
answer is whole.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass, replace

from roleml.hub.common.messages import FOLLOW_S, CheckIn, Orders, RunChanges, RunView
from roleml.hub.common.order_changes import encode_changes, is_same_assignment

#: The answer to a user is forgotten after this time without a further question.
FORGET_S = 6 * FOLLOW_S
_DURATION = re.compile(r" for \d.*")


class SiteAudience:
    """The last orders of each site."""

    def __init__(self) -> None:
        self._sent: dict[str, Orders] = {}
        #: the sites that have not checked in since their last notice
        self._notified: set[str] = set()

    def __contains__(self, name: str) -> bool:
        return name in self._sent

    def answer(self, name: str, told: CheckIn, current: Orders, key_fingerprint: str) -> Orders:
        """Return the part of the `current` orders that a site lacks, given the fingerprint of their keys."""
        known = self._sent.get(name)
        self.forget(name)
        if not told.key:
            current = replace(current, keys=None)
        current = self._sent[name] = replace(current, revision=_new_revision())
        if known is not None and known.revision == told.revision:
            return encode_changes(known, current)
        if told.keys_seen == key_fingerprint:
            return replace(current, keys=None)
        return current

    def take_outdated(
        self, orders_of: Callable[[str], Orders], keys: Mapping[str, str], among: Set[str] | None = None
    ) -> list[str]:
        """Return the sites whose orders or keys have changed, each only once until it checks in.

        With `among`, no other site is looked at.
        """
        outdated = []
        names = self._sent.keys() if among is None else self._sent.keys() & among
        for name in names - self._notified:
            sent = self._sent[name]
            orders = orders_of(name)
            runs = orders.runs
            has_runs = len(runs) == len(sent.runs) and all(
                map(is_same_assignment, runs, sent.runs, strict=True)
            )
            if not has_runs or sent.keys not in (None, keys) or sent.offers != orders.offers:
                outdated.append(name)
        self._notified.update(outdated)
        return outdated

    def take_if_unnotified(self, name: str) -> bool:
        """Return True if a site has had orders, but only once until it checks in again."""
        if name not in self._sent or name in self._notified:
            return False
        self._notified.add(name)
        return True

    def forget(self, name: str) -> None:
        self._sent.pop(name, None)
        self._notified.discard(name)


@dataclass
class _SentView:
    session: str
    view: RunView
    time: float
    is_notified: bool = False


class UserAudience:
    """The last views of the runs that users follow."""

    def __init__(self) -> None:
        self._sent: dict[tuple[str, str], _SentView] = {}

    def answer(self, session: str, revision: str, view: RunView, now: float) -> RunChanges:
        """Return the fields of a view that differ from the session's view with that `revision`."""
        sent = self._sent.pop((session, revision), None)
        fields = dict(vars(view))
        if sent is not None:
            fields = {name: value for name, value in fields.items() if value != getattr(sent.view, name)}
        changes = RunChanges(fields, _new_revision())
        self._sent[session, changes.revision] = _SentView(session, view, now)
        return changes

    def take_outdated(self, view_of: Callable[[int], RunView | None], now: float) -> set[str]:
        """Return the sessions whose runs have changed or are deleted, each only once until it asks again."""
        self._sent = {key: sent for key, sent in self._sent.items() if now - sent.time < FORGET_S}
        outdated = set()
        for sent in self._sent.values():
            if sent.is_notified:
                continue
            view = view_of(sent.view.number)
            if view is None or _without_durations(view) != _without_durations(sent.view):
                sent.is_notified = True
                outdated.add(sent.session)
        return outdated

    def forget(self, session: str) -> None:
        self._sent = {key: sent for key, sent in self._sent.items() if sent.session != session}


def _without_durations(view: RunView) -> RunView:
    """Remove the parts of a view that change only because time passes."""
    waiting = {name: _DURATION.sub(" for", text) for name, text in view.waiting.items()}
    return replace(view, seconds=0.0, waiting=waiting)


def _new_revision() -> str:
    return secrets.token_hex(8)
