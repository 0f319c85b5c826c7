"""The base class of all roles."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterable, Mapping
from contextlib import AbstractContextManager, nullcontext
from typing import Any, ClassVar, Protocol, cast

from roleml.core.context import ActorProfile, Context, RoleInstanceID
from roleml.core.role.channels import (
    EventHandlerProperties,
    MemberHandlerProperties,
)
from roleml.core.role.declarations import Declarations, publish_registries
from roleml.core.role.exceptions import CallerError
from roleml.core.role.mistakes import check_class, check_instance
from roleml.core.role.proxies import Proxy
from roleml.core.role.types import (
    Args,
    ErrorHandlingStrategy,
    EventSubscriptionMode,
    Message,
    Payloads,
    TaskInvocation,
)

#: limit for the key of a task, which travels in a header
MAX_KEY_BYTES = 200


class RoleHost(Protocol):
    """The part of an actor that its roles may use. The first argument names the acting role."""

    exit_code: int | None
    """The exit code of the actor's program, if a role ends it."""

    @property
    def ctx(self) -> Context: ...
    @property
    def profile(self) -> ActorProfile: ...
    def call(self, name: str, target: str | RoleInstanceID, channel_name: str, message: Message) -> Any: ...
    def call_task(
        self,
        name: str,
        target: str | RoleInstanceID,
        channel_name: str,
        message: Message,
        key: str = "",
        *,
        wait: bool = True,
    ) -> TaskInvocation: ...
    @property
    def call_group(self) -> Callable[..., list[tuple[RoleInstanceID, Any]]]: ...
    @property
    def call_task_group(self) -> Callable[..., dict[RoleInstanceID, TaskInvocation]]: ...
    def subscribe(
        self,
        name: str,
        target: RoleInstanceID,
        channel_name: str,
        handler: Callable[[RoleInstanceID, Args, Payloads], Any],
        *,
        conditions: Mapping[str, Any] | None = None,
        mode: EventSubscriptionMode = "forever",
        one_at_a_time: bool = False,
    ) -> object: ...
    def unsubscribe(self, name: str, target: RoleInstanceID, channel_name: str) -> None: ...
    def emit(self, name: str, channel_name: str, message: Message) -> None: ...
    def parameters(
        self,
        name: str,
        targets: Iterable[str | RoleInstanceID],
        channel_name: str,
        timeout_s: float | None = None,
    ) -> list[frozenset[str] | Exception | None]: ...
    def reports_of(self, actors: Collection[str], timeout_s: float = 5.0) -> Mapping[str, Any]: ...
    def unconfirmed(self, name: str, relationship: str) -> set[RoleInstanceID]: ...
    @property
    def keeps_checkpoints(self) -> bool: ...
    def save_checkpoint(self) -> None: ...


class Role:
    """One responsibility of a distributed-learning architecture.

    A subclass declares in its body: channels (``@Service``, ``@Task``, ``Event``, ``@EventHandler``),
    handlers for changes of members (``@MemberHandler``) and workloads (``Element``, ``Factory``). It talks to
    other roles with the methods below. It inherits the declarations of all its parents, including those that
    are not roles, and may override them. The runtime adds no locking: handlers of one role run in parallel.

    A *target* is either a role instance id or the name of a relationship of this actor. A relationship name
    selects its smallest member. If the relationship has no members, the local role of that name is the
    target.
    """

    services: ClassVar[dict[str, str]] = {}
    tasks: ClassVar[dict[str, str]] = {}
    events: ClassVar[dict[str, str]] = {}
    elements: ClassVar[dict[str, str]] = {}
    subscriptions: ClassVar[set[str]] = set()
    plugin_attributes: ClassVar[dict[str, list[str]]] = {}
    #: attribute name -> declaration, for the attributes in ``subscriptions``
    event_handlers: ClassVar[dict[str, EventHandlerProperties]] = {}
    #: attribute name -> declaration, for the methods that handle changes of members
    member_handlers: ClassVar[dict[str, MemberHandlerProperties]] = {}
    #: True if the constructor of this very class only sets attributes, without global random numbers. A
    #: simulation with many such roles then makes each one when it is first called.
    made_on_demand: ClassVar[bool] = False
    #: elements that are made with the random numbers of another one, which is written as `actor/role.element`
    _seeded_like: ClassVar[Mapping[str, str]] = {}
    #: see `roleml.core.role.channels.ARE_VALUES`
    __roleml_are_values__: ClassVar[Callable[..., bool] | None] = None

    # class-level defaults, so that a subclass may omit super().__init__()
    #: The option `rounds` in the role's configuration. If it has grown since a checkpoint, tasks run again.
    configured_rounds: int | None = None
    #: With True, this role is not warned of events that it has missed while it was away.
    tolerates_missed_events: bool = False
    #: With True, it is not an error if a source lacks an event to which this role's declared handlers listen.
    tolerates_missing_channels: bool = False
    #: With False, the first event of a source does not wait for this role's declared handlers.
    needs_first_events: bool = True
    _name: str = ""
    _base: RoleHost | None = None
    _logger: logging.Logger = logging.getLogger()

    def __init__(self, **kwargs: Any) -> None:
        pass

    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        table = Declarations(cls)
        check_class(cls, table)
        publish_registries(cls, table)

    @property
    def name(self) -> str:
        """The instance name; empty until the role is added to an actor."""
        return self._name

    @property
    def base(self) -> RoleHost:
        """The hosting actor. Raises ``RuntimeError`` before the role is added to one."""
        if self._base is None:
            raise RuntimeError(
                f"role not initialized: this {type(self).__name__} has not been added to an actor yet"
            )
        return self._base

    @property
    def ctx(self) -> Context:
        """The hosting actor's context: relationships, contacts, seed, folders."""
        return self.base.ctx

    @property
    def profile(self) -> ActorProfile:
        """The actor's profile, which has its name."""
        return self.base.profile

    @property
    def id(self) -> RoleInstanceID:
        """The id by which other roles address this instance."""
        return RoleInstanceID(self.profile.name, self._name)

    @property
    def logger(self) -> logging.Logger:
        """``roleml.roles.NAME``; the root logger until the role is added to an actor."""
        return self._logger

    def attach(self, name: str, base: RoleHost) -> None:
        """Make this the role ``name`` of the actor ``base``. Called by the actor, once.

        Raises:
            RuntimeError: this object is already a role of an actor, or has its own attribute `_base`.
            TypeError: its ``run()`` or a handler is ``async``, or a generator whose body would never run.
        """
        check_instance(self, name)
        if self._base is not None:
            raise RuntimeError(f"this {type(self).__name__} is already the role {self._name!r} of an actor")
        self._name = name
        self._base = base
        self._logger = logging.getLogger(f"roleml.roles.{name}")

    def quiescent(self) -> AbstractContextManager[Any]:
        """Return a context manager that keeps other handlers from changing this role and its elements.

        The runtime enters it to save a checkpoint of the role, and to run handlers with ``checkpoint=True``.
        The default prevents nothing. A role whose handlers take a lock returns that lock, which must be an
        ``RLock``.
        """
        return nullcontext()

    def require(self, condition: Any, message: str = "handler assertion failed") -> None:
        """Blame the caller unless ``condition`` holds. For use in handlers.

        Raises:
            CallerError: always raised at the caller, with ``message``.
        """
        if not condition:
            raise CallerError(message)

    def call(
        self,
        target: str | RoleInstanceID,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
    ) -> Any:
        """Call a service and wait for its return value. ``message`` replaces ``args`` and ``payloads``.

        The handler runs at most once per call, even if connections fail. The call has no timeout: it waits
        until the handler returns or its actor is lost.

        Raises:
            CallerError: the target role does not exist, its handler blames this call, or the content cannot
                be sent.
            ChannelNotFoundError: the target role has no such service.
            HandlerError: the handler failed, the role is not open, or its actor is not (or no longer)
                running.
            TypeError: ``target`` is neither a name nor a role instance, or ``channel_name`` is not a string.
        """
        return (self._base or self.base).call(
            self._name, target, channel_name, message or Message(args or {}, payloads or {})
        )

    def call_task(
        self,
        target: str | RoleInstanceID,
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message: Message | None = None,
        key: str = "",
        wait: bool = True,
    ) -> TaskInvocation:
        """Call a task and return as soon as it is accepted. The invocation delivers the result.

        RabbitMQ accepts a task by storing it. Delivery is then at least once: an actor that is switched off
        runs the task when it is back, and if a process dies during a task, the next one runs it again. On
        other brokers, the target accepts the task, and delivery is at most once.

        With ``wait=False`` this returns at once, and the invocation delivers all errors.

        Calls with the same ``key`` from the same role to the same channel of the same target are one task. A
        caller that was restarted thus gets the result of its earlier call. This works while that task still
        runs. If the other actor makes checkpoints, it also works afterwards, until the caller's next task on
        the same channel is done. A task that failed runs again.

        Raises:
            CallerError: there is no such role, or the content cannot be sent.
            ChannelNotFoundError: the role has no such task.
            HandlerError: there is no such actor. All other errors come through the invocation, also when the
                role is not open.
            ValueError: ``key`` is longer than 200 bytes.
            TypeError: see :meth:`call`.
        """
        return (self._base or self.base).call_task(
            self._name,
            target,
            channel_name,
            message or Message(args or {}, payloads or {}),
            _checked(key),
            wait=wait,
        )

    def proxy[Interface](
        self, interface: Callable[..., Interface], target: str | RoleInstanceID
    ) -> Interface:
        """Return a typed proxy for a role: ``self.proxy(TrainerAPI, "trainer").train(num_epochs=2)``.

        Proxies help editors and type checkers, and are always optional: see `roleml.core.role.proxies`.
        """
        return cast("Interface", Proxy(self, interface, target))

    def call_group(
        self,
        group: Iterable[RoleInstanceID],
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message_map: Mapping[RoleInstanceID, Message] | None = None,
        message: Message | None = None,
        messages: Iterable[Message] | None = None,
        on_result: Callable[[RoleInstanceID, Any], Any] | None = None,
        on_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST,
    ) -> list[tuple[RoleInstanceID, Any]]:
        """Call one service of every member of ``group`` and wait until each has answered or failed.

        A member gets ``message_map[member]``, else the next of ``messages`` (in group order), else the shared
        message. Shared content is encoded and uploaded once. A member that is in the group twice is called
        once.

        Args:
            on_result: called with each member and its value as they arrive, before this method returns; with
                ``KEEP`` also with errors.
            on_error: how to handle a member that fails.

        Returns:
            Pairs of member and value, in group order.

        Raises:
            CallerError, ChannelNotFoundError, HandlerError: the error of a member (see :meth:`call`), unless
                ``on_error`` says otherwise.
            ValueError: ``messages`` is combined with a shared message or with a member that is in the group
                twice; or ``on_error`` is unknown.
            TypeError: ``group`` is not a collection of role instances, but a name, for example.
            RuntimeError: there are fewer ``messages`` than members, or group calls are disabled on this
                actor.
        """
        return self.base.call_group(
            self._name,
            group,
            channel_name,
            message_map=message_map,
            message=_shared_message(args, payloads, message),
            messages=messages,
            on_result=on_result,
            on_error=on_error,
        )

    def call_task_group(
        self,
        group: Iterable[RoleInstanceID],
        channel_name: str,
        args: Args | None = None,
        payloads: Payloads | None = None,
        *,
        message_map: Mapping[RoleInstanceID, Message] | None = None,
        message: Message | None = None,
        messages: Iterable[Message] | None = None,
        on_call_error: ErrorHandlingStrategy = ErrorHandlingStrategy.RAISE_FIRST,
        on_result: Callable[[RoleInstanceID, TaskInvocation], Any] | None = None,
        key: str = "",
        wait: bool = True,
    ) -> dict[RoleInstanceID, TaskInvocation]:
        """Call one task of every member of ``group``; return when each call is accepted or has failed.

        Messages are assigned as in :meth:`call_group`, and tasks are accepted as in :meth:`call_task`.

        Args:
            on_call_error: how to handle a member for which nobody accepts the task. ``KEEP`` is not supported
                here.
            on_result: called with each member and its finished invocation, successful or not. It may run in
                any thread, and before this method returns.
            key: see :meth:`call_task`; applies to each member.
            wait: ``False`` to return at once. Each member's invocation then delivers all errors.

        Returns:
            The invocation of each accepted task by member, in group order; with ``wait=False``, of all.

        Raises:
            CallerError, ChannelNotFoundError, HandlerError: as in :meth:`call_task`, unless
                ``on_call_error`` says otherwise.
            ValueError: ``on_call_error`` is ``KEEP`` or is combined with ``wait=False``, or ``key`` is longer
                than 200 bytes; also as in :meth:`call_group`.
            TypeError, RuntimeError: see :meth:`call_group`.
        """
        return self.base.call_task_group(
            self._name,
            group,
            channel_name,
            message_map=message_map,
            message=_shared_message(args, payloads, message),
            messages=messages,
            on_call_error=on_call_error,
            on_result=on_result,
            key=_checked(key),
            wait=wait,
        )

    @property
    def keeps_checkpoints(self) -> bool:
        """True if the actor has a folder for checkpoints."""
        return self.base.keeps_checkpoints

    def save_checkpoint(self) -> None:
        """Save the state of all roles and elements of this actor; return when it is on disk.

        An actor that is restarted with ``resume`` continues from the last checkpoint. Without a checkpoint
        folder, this does nothing. Handlers that declare ``checkpoint=True`` need not call it. The caller must
        not hold a lock that a ``state_dict`` of this actor needs.

        Raises:
            CheckpointError: a state cannot be saved, or the file cannot be written.
        """
        self.base.save_checkpoint()

    def subscribe(
        self,
        target: RoleInstanceID,
        channel_name: str,
        handler: Callable[[RoleInstanceID, Args, Payloads], Any],
        *,
        conditions: dict[str, Any] | None = None,
        mode: EventSubscriptionMode = "forever",
        one_at_a_time: bool = False,
    ) -> None:
        """Call ``handler(source, args, payloads)`` for every matching event of ``target`` from now on.

        When this returns, the source has registered the subscription. Subscribing again to the same channel
        replaces the handler. The subscription ends with the source, also when its actor is lost. Only
        ``@EventHandler`` subscribes again by itself.

        With ``one_at_a_time``, this role's next event from ``target`` waits until the handler has returned.

        Raises:
            ValueError: ``conditions`` has an unknown operator, or ``mode`` is unknown.
            TypeError: ``target`` is not a role instance, ``handler`` cannot be called, or ``conditions`` do
                not map names to values.
            NoSuchRoleError, StatusError: this role, or a local source, does not exist or is not open.
            ChannelNotFoundError: the target role has no such event.
            HandlerError: the actor or role of the source does not exist or is not open.
        """
        self.base.subscribe(
            self._name,
            target,
            channel_name,
            handler,
            conditions=conditions,
            mode=mode,
            one_at_a_time=one_at_a_time,
        )

    def unsubscribe(self, target: RoleInstanceID, channel_name: str) -> None:
        """End the subscription to that event, regardless of its handler.

        Raises:
            RuntimeError: there is no such subscription.
            StatusError: this role is not open.
        """
        self.base.unsubscribe(self._name, target, channel_name)


def _checked(key: str) -> str:
    if not isinstance(key, str):
        raise TypeError(f"the key of a task must be a string, not {key!r}")
    if len(key.encode()) > MAX_KEY_BYTES:
        raise ValueError(f"a key has at most {MAX_KEY_BYTES} bytes, not {len(key.encode())}: {key[:40]!r}...")
    return key


def _shared_message(args: Args | None, payloads: Payloads | None, message: Message | None) -> Message | None:
    if message is None and (args is not None or payloads is not None):
        return Message(args or {}, payloads or {})
    return message
