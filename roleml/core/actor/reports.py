"""Status reports of actors: their roles, their activity, and their last failure.

Every actor answers requests for a report, on every transport. No role is needed for that. A report holds
names, states and numbers, the text of the last error, and the reasons of waits. It never holds args, payloads
or elements. The processes of a hub's runs report neither reasons nor progress, which has scores.
"""

from __future__ import annotations

import os
import socket
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from typing import Any, Literal

import roleml
from roleml.core.actor.activity import describe_waits, progress_of
from roleml.core.actor.event_dispatch import EventDispatch
from roleml.core.actor.event_sources import EventSources
from roleml.core.actor.event_subscribers import Events
from roleml.core.actor.handler_stats import BUCKETS_S, HandlerStats
from roleml.core.actor.runnables import Runnables
from roleml.core.actor.senders.declaration import Senders
from roleml.core.actor.starting import Starting
from roleml.core.actor.status import RoleStatusManager
from roleml.core.actor.subscriptions import Subscription
from roleml.core.context import Context
from roleml.core.role.base import Role
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import DecodeError, MessagingError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.progress import TransferProgress
from roleml.messaging.requests import Pending
from roleml.shared.build import build_id
from roleml.shared.certificates import first_end
from roleml.shared.interfaces import Runnable
from roleml.shared.running_passes import public_passes

#: The number of pending requests that a report lists, the oldest ones first.
MOST_WAITING = 50
#: The control that asks for a report.
REPORT = "report"

Report = dict[str, Any]


@dataclass(frozen=True)
class Reports:
    """The source of reports about one actor."""

    ctx: Context
    mailbox: Mailbox
    statuses: RoleStatusManager
    events: Events
    sources: EventSources
    stats: HandlerStats
    roles: Mapping[str, Role]
    log_remote: bool
    since_s: float
    build: str = field(default_factory=build_id)  # at the start, since an update may replace the files
    runnables: Runnables = field(kw_only=True)
    dispatch: EventDispatch = field(kw_only=True)
    starting: Starting = field(kw_only=True)
    senders: Senders = field(kw_only=True)

    def make(self) -> Report:
        """Describe the state of the actor in JSON types. Ages and durations are in seconds.

        The report has the status of each role, the requests that it handled, outgoing calls, pending
        requests, incoming payloads, rejected messages, the last failure, the reasons of waits, and the
        progress of coordinators. Every actor of the same broker may request it. It contains no args, payloads
        or elements.
        """
        now, received, sent = time.monotonic(), self.mailbox.transport.stats(), self.mailbox.stats.sent
        waiting = self.mailbox.unanswered
        passes = public_passes(self.ctx.profile.name)
        unless_empty = {
            "passes": [each._asdict() for each in passes],
            "events_waiting": dict(Counter(job.role for job in self.dispatch.backlog())),
            "awaited_tasks": dict(
                Counter("/".join(each.target) for each in waiting if each.kind is Kind.TASK)
            ),
            "missed_events": self.events.losses.counts(),
            "unaccepted_subscriptions": [
                {**_describe_subscription(each), "is_refused": each.is_refused}
                for each in self.events.unaccepted()[:MOST_WAITING]
            ],
            "missing_members": self.starting.missing()[:MOST_WAITING],
            "removed": self.mailbox.removals.names(),
            "leaving": [each._asdict() for each in received.leaving],
            "published_bytes": received.published_bytes,
            **(self._activity() if self.mailbox.transport.reveals_activity else {}),
        }
        return {
            "actor": self.ctx.profile.name,
            "version": roleml.__version__,
            "build": self.build,
            "time": time.time(),
            "certificate_ends_at": first_end(self.mailbox.transport.certificate_file),
            "host": socket.gethostname(),
            "pid": os.getpid(),
            "up_s": now - self.since_s,
            "log_remote": self.log_remote,
            "has_account": True,
            "roles": {name: told for name in list(self.roles) if (told := self._role(name))},
            "running": {name: self.stats.running(name) for name in list(self.roles)},
            **{key: value for key, value in unless_empty.items() if value},
            "relationships": {
                name: sorted(map(str, self.ctx.relationships.optional_members(name)))
                for name in self.ctx.relationships.all_relationships()
            },
            "subscriptions": [_describe_subscription(each) for each in self.events.subscriptions()],
            "calls": [
                {
                    "role": call.source,
                    "target": "/".join(call.target),
                    "channel": call.channel,
                    "number": number,
                }
                for call, number in self.mailbox.stats.calls.items()
            ],
            "waiting": len(waiting),
            "waiting_for": [
                {
                    "kind": pending.kind.value,
                    "role": pending.source[1],
                    "target": str(pending),
                    "accepted": pending.accepted,
                    "is_queued": self.mailbox.is_queued(pending),
                    "for_s": now - pending.since,
                }
                for pending in waiting[:MOST_WAITING]
            ],
            "sent": sent._asdict(),
            "links": dict(self.mailbox.stats.links),
            "arriving": [each._asdict() for each in received.downloads or received.arriving],
            "rejected": dict(received.rejected),
            "redelivered": received.redelivered,
            "last_failure": describe_failure(self.stats, now),
        }

    def _activity(self) -> dict[str, Any]:
        progress = {name: progress_of(role) for name, role in list(self.roles.items())}
        waits = describe_waits(self.ctx, self.stats, self.runnables) + self.senders.describe_waits()
        waits.sort(key=lambda each: not each["lacks_quorum"])
        return {
            "waits": waits[:MOST_WAITING],
            "progress": {name: each for name, each in progress.items() if each is not None},
        }

    def _role(self, name: str) -> dict[str, Any] | None:
        control, role = self.statuses.ctrls.get(name), self.roles.get(name)
        if control is None or role is None:  # it has just ended
            return None
        return {
            **describe_role(name, type(role), self.stats, str(control.status.name), control.executing),
            "events": self.sources.emitted(name),
            **({"run": self.runnables.describe(name)} if isinstance(role, Runnable) else {}),
        }


def describe_role(
    name: str, cls: type[Role], stats: HandlerStats, status: str, executing: int
) -> dict[str, Any]:
    """Return the entry of a role in a report, without its events."""
    done, failures = stats.of(name)
    return {
        "class": f"{cls.__module__}.{cls.__qualname__}",
        "status": status,
        "executing": executing,
        "handled": done,
        "failures": failures,
        "durations": stats.durations(name),
        "services": sorted(cls.services),
        "tasks": sorted(cls.tasks),
    }


def _describe_subscription(subscription: Subscription) -> dict[str, str]:
    source, channel = subscription.origin
    return {"role": subscription.subscriber, "source": str(source), "channel": channel}


def describe_failure(stats: HandlerStats, now: float) -> dict[str, Any] | None:
    """Return the entry `last_failure` of a report."""
    if (last := stats.last_failure) is None:
        return None
    return {"where": last.where, "type": last.error_type, "text": last.text, "ago_s": now - last.at_s}


def transfers_in(report: Mapping[str, Any], key: Literal["arriving", "leaving"]) -> list[TransferProgress]:
    """Return the large payloads that are on their way to or from the actor of a report."""
    return [
        TransferProgress(**{name: each[name] for name in TransferProgress._fields if name in each})
        for each in report.get(key, ())
    ]


class Inquiry:
    """A client for the reports of other actors. An actor that still owes a report is not asked again."""

    def __init__(self, name: str, mailbox: Mailbox) -> None:
        self._me = (name, "")
        self._mailbox = mailbox
        self._asked: dict[str, Pending] = {}

    def ask(
        self, actors: Collection[str], timeout_s: float = 5.0
    ) -> dict[str, Report | MessagingError | None]:
        """Return for each actor its report, an error if it is offline, or ``None`` if it does not answer.

        This waits up to ``timeout_s`` for all of them together. An actor that was silent gets no new request
        before it has answered the first.

        A report with a ``time`` also gets ``clock_ahead_s``: the smallest difference from this clock that
        explains this time. So a slow answer is not mistaken for a wrong clock.
        """
        requests = self._asked.copy()  # another thread may take the same answers meanwhile
        new = [name for name in actors if name not in requests]
        targets = [(name, "") for name in new]
        sent = dict(zip(new, self._mailbox.post(Kind.CONTROL, self._me, targets, REPORT, None), strict=True))
        requests |= sent
        self._asked |= sent
        deadline_s = time.monotonic() + timeout_s
        return {name: self._answer(name, requests[name], deadline_s - time.monotonic()) for name in actors}

    def _answer(self, name: str, pending: Pending, timeout_s: float) -> Report | MessagingError | None:
        if not pending.wait(max(timeout_s, 0)):
            return None
        if self._asked.get(name) is pending:
            self._asked.pop(name, None)
        try:
            report = _checked(name, pending.value())
        except MessagingError as e:
            return e
        if "time" in report:
            answered = time.time()
            asked = answered - (time.monotonic() - pending.since)
            report["clock_ahead_s"] = report["time"] - min(max(report["time"], asked), answered)
        return report


Check = Callable[[Any], bool]


def _text(value: Any) -> bool:
    return isinstance(value, str)


def _number(value: Any) -> bool:
    return isinstance(value, int | float) and abs(value) <= sys.float_info.max


def _list(item: Check) -> Check:
    return lambda value: isinstance(value, list | tuple) and all(map(item, value))


def _mapping(item: Check) -> Check:
    return lambda value: isinstance(value, Mapping) and all(_text(key) and item(value[key]) for key in value)


def _record(**fields: Check) -> Check:
    return lambda value: isinstance(value, Mapping) and not _wrong(value, fields)


def _or_none(check: Check) -> Check:
    return lambda value: value is None or check(value)


def _wrong(record: Mapping[str, Any], fields: Mapping[str, Check]) -> list[str]:
    return [name for name, check in fields.items() if name not in record or not check(record[name])]


def _buckets(value: Any) -> bool:
    return _list(_number)(value) and len(value) == len(BUCKETS_S) + 1


_ROLE = {
    "class": _text,
    "status": _text,
    "executing": _number,
    "handled": _number,
    "failures": _number,
    "durations": _mapping(_record(number=_number, seconds=_number, buckets=_buckets)),
    "services": _list(_text),
    "tasks": _list(_text),
    "events": _mapping(_number),
}
_RUN = _or_none(_record(error=_or_none(_text)))


def _role(value: Any) -> bool:
    return _record(**_ROLE)(value) and _RUN(value.get("run"))


def _transfer(value: Any) -> bool:
    has_sizes = _record(source=_text, nbytes=_number, total=_or_none(_number))(value)
    return has_sizes and all(_number(value.get(name, 0)) for name in TransferProgress._field_defaults)


#: The fields of a report, as `Reports.make` writes them.
_FIELDS = {
    "actor": _text,
    "version": _text,
    "host": _text,
    "pid": _number,
    "up_s": _number,
    "log_remote": _number,
    "roles": _mapping(_role),
    "relationships": _mapping(_list(_text)),
    "subscriptions": _list(_record(role=_text, source=_text, channel=_text)),
    "calls": _list(_record(role=_text, target=_text, channel=_text, number=_number)),
    "waiting": _number,
    "waiting_for": _list(_record(kind=_text, target=_text, accepted=_number, for_s=_number)),
    "sent": _record(messages=_number, nbytes=_number),
    "links": _mapping(_number),
    "arriving": _list(_transfer),
    "rejected": _mapping(_number),
    "redelivered": _number,
    "last_failure": _or_none(_record(where=_text, type=_text, text=_text, ago_s=_number)),
}
#: The fields that another implementation may omit.
_OPTIONAL = {
    "build": _text,
    "implementation": _text,  # of an actor that is not RoleML; its version is that of the protocol
    "has_account": _number,
    "time": _number,
    "clock_ahead_s": _number,
    "certificate_ends_at": _or_none(_number),
    "running": _mapping(_mapping(_number)),
    "events_waiting": _mapping(_number),
    "awaited_tasks": _mapping(_number),
    "missed_events": _list(_record(role=_text, source=_text, channel=_text, number=_number, exact=_number)),
    "unaccepted_subscriptions": _list(_record(role=_text, source=_text, channel=_text, is_refused=_number)),
    "missing_members": _list(_text),
    "removed": _list(_text),
    "leaving": _list(_transfer),
    "published_bytes": _number,
    "waits": _list(_record(role=_text, channel=_text, reason=_text, for_s=_number, lacks_quorum=_number)),
    "progress": _mapping(_record(rounds_done=_number, rounds=_number, scores=_mapping(_number))),
}


def _checked(name: str, report: Any) -> Report:
    """Return the report if its fields are valid: another actor may send anything. Raises DecodeError."""
    wrong = _wrong(report, _FIELDS) if isinstance(report, dict) else list(_FIELDS)
    wrong = wrong or [field for field in _wrong(report, _OPTIONAL) if field in report]
    if not wrong and report["actor"] != name:
        wrong = ["actor"]
    if wrong:
        raise DecodeError(
            f"the report of actor {name} cannot be read: {', '.join(wrong)} missing or wrong; "
            "does it run the same version of RoleML?"
        )
    checked: Report = report
    return checked
