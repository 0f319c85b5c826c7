"""The parts of an actor, and the function that connects them with each other."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from roleml.core.actor.calls import Calls
from roleml.core.actor.checkpoints import Checkpoints
from roleml.core.actor.elements import Elements
from roleml.core.actor.error_translation import describe
from roleml.core.actor.event_dispatch import EventDispatch
from roleml.core.actor.event_sources import EventSources
from roleml.core.actor.event_subscribers import LEAVE, Events
from roleml.core.actor.failures import Failures
from roleml.core.actor.group.calls import GroupCalls, GroupMode
from roleml.core.actor.handler_stats import HandlerStats
from roleml.core.actor.handshakes import Handshakes
from roleml.core.actor.incoming_calls import PARAMETERS, IncomingCalls
from roleml.core.actor.kept_payloads import KEEP
from roleml.core.actor.members import Members
from roleml.core.actor.missed_events import MissedEvents
from roleml.core.actor.reports import REPORT, Inquiry, Reports
from roleml.core.actor.runnables import Runnables
from roleml.core.actor.senders.declaration import Senders
from roleml.core.actor.senders.outlet import Outlet
from roleml.core.actor.starting import Starting
from roleml.core.actor.status import RoleStatusManager
from roleml.core.context import Context
from roleml.core.role.base import Role
from roleml.core.role.exceptions import ChannelNotFoundError
from roleml.core.role.types import Message
from roleml.messaging.account import ACCOUNT
from roleml.messaging.codec import Codec
from roleml.messaging.envelope import IN_SERVICE, Kind
from roleml.messaging.mailbox import EXPLAIN, Mailbox
from roleml.messaging.server import Job, Request
from roleml.messaging.signing import Seals
from roleml.messaging.transport import open_transport
from roleml.shared.executors import Started, shared_pool
from roleml.shared.forks import renew_locks


@dataclass(frozen=True)
class Parts:
    """The parts of one actor. Each uses only those above it, and none knows the actor."""

    mailbox: Mailbox
    #: the hosted roles by name, in the order added
    roles: dict[str, Role]
    statuses: RoleStatusManager
    stats: HandlerStats
    failures: Failures
    elements: Elements
    checkpoints: Checkpoints
    starting: Starting
    incoming_calls: IncomingCalls
    calls: Calls
    group_calls: GroupCalls
    senders: Senders
    event_dispatch: EventDispatch
    events: Events
    event_sources: EventSources
    members: Members
    runnables: Runnables
    handshakes: Handshakes
    reports: Reports
    inquiry: Inquiry

    def reset_after_fork(self, *, is_copy: bool) -> None:
        """Make sure that nothing in a forked child waits for a thread of the parent.

        Args:
            is_copy: True if the parent has started the actor. Otherwise, the child may start it.
        """
        self.mailbox.reset_after_fork()
        renew_locks(self.statuses, self.stats, self.failures, self.members)
        for control in self.statuses.ctrls.values():
            control.reset_after_fork()
        self.elements.reset_after_fork()
        self.checkpoints.reset_after_fork(is_copy=is_copy)
        self.starting.reset_after_fork()
        self.incoming_calls.is_copy = is_copy
        self.senders.reset_after_fork(is_copy=is_copy)
        self.event_dispatch.reset_after_fork()
        self.events.reset_after_fork()
        self.event_sources.reset_after_fork(is_copy=is_copy)


def make_mailbox(
    name: str,
    broker: str,
    *,
    allow_pickle: bool | None,
    pickle_key_file: str | os.PathLike[str] | None,
    tracing: bool,
) -> Mailbox:
    """Return the mailbox of an actor, not yet connected. `BaseActor` describes the arguments."""
    in_process = broker.startswith(("embedded:", "disabled:"))
    if allow_pickle is None:
        allow_pickle = broker.startswith("embedded:")
    seals = Seals.of_file(pickle_key_file) if allow_pickle and not in_process else None
    codec = Codec(allow_pickle=allow_pickle, usual=Message)
    mailbox = Mailbox(open_transport(broker, name), codec, shared_pool(), seals)
    mailbox.server.describe = describe
    if tracing:
        from roleml.core.actor.tracing import OpenTelemetryTracing

        mailbox.server.tracing = OpenTelemetryTracing()
        mailbox.account.is_active = True
    return mailbox


def wire(
    ctx: Context,
    mailbox: Mailbox,
    report: Callable[[], object],
    *,
    collective: GroupMode,
    log_remote: bool,
    checkpoint: str | os.PathLike[str] | None,
    resume: bool,
) -> Parts:
    """Make the parts of an actor, and let them listen to its mailbox and its relationships.

    Other actors get the result of ``report``, which a subclass of the actor may extend.
    """
    name = ctx.profile.name
    folder = None if checkpoint is None else os.path.join(ctx.workdir, checkpoint)
    roles: dict[str, Role] = {}
    parts = Parts(
        mailbox,
        roles,
        statuses := RoleStatusManager(f"actor {name}"),
        stats := HandlerStats(ctx),
        failures := Failures(),
        elements := Elements(ctx.workdir, f"{ctx.seed}/{ctx.profile.name}" if ctx.seeded else None),
        checkpoints := Checkpoints(folder, name, roles, elements, resume=resume),
        starting := Starting(ctx, mailbox, statuses),
        incoming := IncomingCalls(ctx, mailbox, statuses, stats, checkpoints, failures),
        calls := Calls(ctx, mailbox, starting, incoming.role_names, failures),
        GroupCalls(calls, mailbox, collective),
        senders := Senders(partial(Outlet, mailbox, starting, calls)),
        dispatch := EventDispatch(ctx, mailbox, statuses, stats, failures),
        events := Events(ctx, mailbox, statuses, dispatch, MissedEvents(ctx, roles), failures),
        sources := EventSources(ctx, mailbox, statuses, events),
        members := Members(ctx, mailbox, dispatch, events, sources, senders),
        runnables := Runnables(ctx, mailbox, stats, failures, starting.wait, senders),
        Handshakes(ctx, mailbox),
        Reports(
            ctx,
            mailbox,
            statuses,
            events,
            sources,
            stats,
            roles,
            log_remote,
            time.monotonic(),
            runnables=runnables,
            dispatch=dispatch,
            starting=starting,
            senders=senders,
        ),
        Inquiry(name, mailbox),
    )
    controls: dict[str, Callable[[Request], Any]] = {
        "subscribe": sources.add_subscriber,
        "unsubscribe": sources.remove_subscriber,
        LEAVE: sources.take_leave,
        "discontinue": events.discontinue,
        EXPLAIN: incoming.explain,
        PARAMETERS: incoming.describe,
        KEEP: incoming.keep_payload,
        REPORT: lambda _: report(),
        ACCOUNT: lambda request: mailbox.account.export(*request.content),
        IN_SERVICE: starting.answer,
        **parts.handshakes.controls(),
    }
    mailbox.server.accept[Kind.CONTROL] = partial(_accept_control, name, controls)
    mailbox.on_presence(members.presence_changed)
    mailbox.on_presence(starting.presence_changed)
    mailbox.transport.forgive(checkpoints.survived)
    ctx.relationships.add_listener(members.relationship_changed)
    ctx.relationships.add_listener(starting.relationship_changed)
    return parts


def _accept_control(actor: str, controls: Mapping[str, Callable[[Request], Any]], request: Request) -> Job:
    control = controls.get(request.channel)
    if control is None:
        raise ChannelNotFoundError(f"actor {actor} does not know how to {request.channel!r}")

    def job(started: Started) -> Any:
        started()
        return control(request)

    return job
