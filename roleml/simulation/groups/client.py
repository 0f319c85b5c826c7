"""A simulated client without an actor: its roles and their elements, which a group trainer calls directly."""

from __future__ import annotations

import copy
import os
import time
import uuid
from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple, TypeVar, cast

from roleml.core.actor.callers import Callers, require_allowed
from roleml.core.actor.calls import find_handler, run_handler
from roleml.core.actor.checkpoints import Checkpoints
from roleml.core.actor.elements import Elements
from roleml.core.actor.handler_stats import HandlerStats
from roleml.core.actor.idempotency import TaskName
from roleml.core.actor.reports import Report, describe_failure, describe_role
from roleml.core.builders.errors import placed
from roleml.core.builders.role import RoleBuilder
from roleml.core.context import ActorProfile, Context, Relationships, RoleInstanceID, as_instance
from roleml.core.role.base import Role, RoleHost
from roleml.core.role.elements import ElementImplementation
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Args, Message, MessageHandler, Payloads
from roleml.library.compat import declared
from roleml.messaging.cancellation import current_cancellation
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.shared.accounting.payloads import payload_bytes
from roleml.simulation.groups.lending import Borrower, Lender

T = TypeVar("T")


class Call(NamedTuple):
    """A task for one client. Other calls may have the same `message`."""

    caller: RoleInstanceID
    target: RoleInstanceID
    channel: str
    key: str
    message: Message
    #: the size of the payloads
    nbytes: int


@dataclass(frozen=True)
class Surroundings:
    """The things that all clients of a group share."""

    #: runs a handler of a client, as `BaseActor.pace_with` describes
    pace: Callable[[Any, Request, Callable[[], Any]], Any]
    #: gets each event, with its source and channel
    emitted: Callable[[RoleInstanceID, str, Message], object]
    #: by the name of the role
    lenders: dict[str, Lender] = field(default_factory=dict)


class Client:
    """The host of one client's roles. They answer tasks and emit events, and call nobody.

    `like` is the context of an actor with the same folders and seed.

    Raises:
        ConfigError, CheckpointError: as for an actor with this configuration.
    """

    def __init__(self, config: Mapping[str, Any], like: Context, surroundings: Surroundings) -> None:
        self.profile = ActorProfile(name := config["name"])
        members = {key: map(as_instance, each) for key, each in config["relationships"].items()}
        relationships = Relationships(members, config.get("relationship_links"))
        self.ctx = like._replace(profile=self.profile, relationships=relationships)
        self.roles: dict[str, Role] = {}
        self._surroundings = surroundings
        self._callers: dict[str, Callers] = {}
        self._borrowers: dict[str, Borrower] = {}
        self._stats = HandlerStats(self.ctx)
        self._events: Counter[tuple[str, str]] = Counter()
        #: by caller, role and channel: the number of calls, and the bytes of the requests and of the answers
        self._traffic: dict[tuple[RoleInstanceID, str, str], list[int]] = {}
        self._elements = Elements(like.workdir, f"{like.seed}/{name}" if like.seeded else None)
        folder = config.get("checkpoint") and os.path.join(like.workdir, config["checkpoint"])
        self._checkpoints = Checkpoints(
            folder, name, self.roles, self._elements, resume=bool(config.get("resume"))
        )
        with self.ctx.activate():
            self._checkpoints.start()
            for role_name, spec in config["roles"].items():
                self._add_role(RoleBuilder(role_name, spec, path=("roles", role_name), checked=True))

    def _add_role(self, builder: RoleBuilder) -> None:
        builder.build()
        name, role = builder.name, builder.role
        assert role is not None
        role.attach(name, cast("RoleHost", self))
        self.roles[name] = role
        if builder.callers is not None:
            self._callers[name] = Callers(builder.callers)
        self._elements.add_role(name, role)
        for element, impl in builder.impls.items():
            with placed(builder.impl_paths[element], None):
                self._elements.implement(name, element, impl)
        self._elements.apply_defaults(name)
        self._checkpoints.restore(name)
        model = self._elements.find(name, "model")
        # a checkpoint has the client's own model, and an own `apply_update` may read the old weights
        if model is not None and not self._checkpoints.enabled and declared(role, "only_sets_params"):
            declaration = getattr(type(role), type(role).elements["model"])
            complete = builder.impls.get("model", ElementImplementation()).with_defaults(declaration)
            lender = self._surroundings.lenders.setdefault(name, Lender(complete))
            if lender.serves(complete):
                self._borrowers[name] = Borrower(lender, role, model)

    def serve(self, call: Call) -> tuple[Any, int]:
        """Run a task, and return its result with its size. Raises what the caller would get from an actor."""
        name = call.target.instance_name
        if (role := self.roles.get(name)) is None:
            raise CallerError(f"actor {self.profile.name} hosts no role named {name!r}")
        handler = find_handler(role, call.channel, "task")
        if name in self._callers:
            require_allowed(self.ctx, self._callers[name], call.caller, call.target, call.channel)
        task_id = uuid.uuid4().hex if self._checkpoints.enabled or call.key else ""
        request = Request(
            Kind.TASK, call.caller, call.target, call.channel, None, "", task_id, call.key,
            current_cancellation.get(),
        )  # fmt: skip
        traffic = self._traffic.setdefault((call.caller, name, call.channel), [0, 0, 0])
        traffic[0] += 1
        traffic[1] += call.nbytes

        if (borrower := self._borrowers.get(name)) is None:
            message = _own_copy(call.message, shares_update=False)
        else:
            handler, message = partial(_with_model, borrower, handler), call.message
        work = partial(run_handler, self._stats, self._checkpoints, request, handler, call.caller, message)
        value = self._surroundings.pace(self, request, work)
        traffic[2] += (nbytes := payload_bytes(value))
        return value, nbytes

    def role_that_runs(self, call: Call) -> Role | None:
        """Return the role of a call, or None if the task has run before. Raises CallerError like `serve`."""
        name = call.target.instance_name
        if name in self._callers:
            require_allowed(self.ctx, self._callers[name], call.caller, call.target, call.channel)
        is_done = self._checkpoints.has_done(TaskName(call.caller, name, call.channel, call.key))
        return None if is_done else self.roles.get(name)

    def lender_for(self, call: Call) -> Lender | None:
        """Return the lender whose model a task will get, if that is certain."""
        borrower = self._borrowers.get(call.target.instance_name)
        return None if borrower is None else borrower.lender_for(call.message)

    def with_model(self, call: Call, look: Callable[[], T]) -> T:
        """Call a function while a role has the model for a task, which has not begun yet."""
        name = call.target.instance_name
        request = Request(Kind.SERVICE, call.caller, call.target, call.channel, None, "", "", call.key, None)
        borrower = self._borrowers.get(name)
        work = look if borrower is None else partial(borrower.run, call.message, lambda _: look())
        with self.roles[name].quiescent():
            found: T = self._surroundings.pace(self, request, work)
        return found

    @property
    def borrowers(self) -> Mapping[str, Borrower]:
        """By the name of the role, if that may borrow models."""
        return self._borrowers

    def close(self) -> None:
        self._checkpoints.close()

    def report(self, of_group: Report) -> Report:
        """Describe this client like an actor. `received` has the calls, for the reports of the callers."""
        received = [
            {"caller": caller, "role": role, "channel": channel, "number": number, "nbytes": nbytes}
            for (caller, role, channel), (number, nbytes, _) in self._traffic.copy().items()
        ]
        links = Counter[str]()
        for (caller, _, _), (_, _, answered) in self._traffic.copy().items():
            links[caller.actor_name] += answered
        roles = {}
        for name, role in self.roles.items():
            events = {channel: self._events[name, channel] for channel in type(role).events}
            executing = len(self._stats.running(name))
            roles[name] = describe_role(name, role, self._stats, "READY", executing) | {"events": events}
        members = self.ctx.relationships.all_relationships()
        return {
            **of_group,
            "actor": self.profile.name,
            "roles": roles,
            "running": {name: self._stats.running(name) for name in self.roles},
            "relationships": {name: sorted(map(str, each)) for name, each in members.items()},
            "sent": {"messages": sum(each["number"] for each in received), "nbytes": links.total()},
            "links": dict(links),
            "last_failure": describe_failure(self._stats, time.monotonic()),
            "received": received,
        }

    # for its roles: see `RoleHost`

    @property
    def keeps_checkpoints(self) -> bool:
        return self._checkpoints.enabled

    def save_checkpoint(self) -> None:
        self._checkpoints.save()

    def emit(self, name: str, channel_name: str, message: Message) -> None:
        self._events[name, channel_name] += 1
        self._surroundings.emitted(RoleInstanceID(self.profile.name, name), channel_name, message)


def _with_model(
    borrower: Borrower, handler: MessageHandler, caller: RoleInstanceID, args: Args, payloads: Payloads
) -> Any:
    message = Message(args, payloads)
    return borrower.run(message, lambda is_lent: handler(caller, *_own_copy(message, shares_update=is_lent)))


def _own_copy(message: Message, *, shares_update: bool) -> Message:
    """Return a message that a client may change. A borrowed model only reads the arrays in `update`."""
    args, payloads = copy.deepcopy(message.args), dict(message.payloads)
    if not shares_update or args.get("updates"):
        return Message(args, copy.deepcopy(payloads))
    update = dict(payloads.pop("update"))
    return Message(args, {**(payloads and copy.deepcopy(payloads)), "update": update})
