"""Declarations of a role's channels: services, tasks, events, and handlers of other roles' events."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from numbers import Integral
from types import AsyncGeneratorType, CoroutineType, FunctionType, GeneratorType
from typing import Any, Literal, Self, get_args, overload

from roleml.core.context import RoleInstanceID
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Args, EventSubscriptionMode, Message, Payloads
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean

#: A change of a member of a relationship; see :class:`MemberHandler`.
MemberChange = Literal["joined", "left", "lost", "back"]

#: attribute of a decorated method that holds its declaration
MARK = "__roleml_channel__"
#: attribute of a decorated method that holds the declarations which an upper decorator has replaced
REPLACED_MARKS = "__roleml_replaced_channels__"
#: attribute of a handler that passes the entries of a message to its method
EXPANDS = "__roleml_expands__"
#: attribute of a role class with expanded overrides that holds `roleml.core.role.overrides.are_values`
ARE_VALUES = "__roleml_are_values__"
#: The arg with the round of a run. An expanded handler only gets it in `**options`, so none has to know it.
ROUND_HINT = "rml_round"


class ChannelType(Enum):
    SERVICE = "service"
    TASK = "task"
    EVENT = "event"
    EVENT_HANDLER = "event_handler"


@dataclass(frozen=True)
class HandlerProperties:
    """The declaration of a service or task, which the decorator attaches to the method."""

    type: ChannelType
    channel_name: str
    checkpoint: bool = False
    #: the method behind an expanded handler
    expanded: Callable[..., Any] | None = field(default=None, compare=False)
    self_contained: bool = False
    #: the number of its tasks that a role runs concurrently; None for any number
    concurrency: int | None = None

    @functools.cached_property
    def parameters(self) -> frozenset[str] | None:
        """The names that the handler accepts in args and payloads; None if it accepts any."""
        return None if self.expanded is None else accepted_names(self.expanded)


def _everyone(_: RoleInstanceID) -> bool:
    return True


@dataclass(frozen=True)
class EventHandlerProperties:
    """The declaration of an event handler: whose events it handles, and under which conditions."""

    relationship: str
    channel_name: str
    conditions: Mapping[str, Any] = field(default_factory=dict)
    mode: EventSubscriptionMode = "forever"
    extra_filter: Callable[[RoleInstanceID], bool] = _everyone
    one_at_a_time: bool = False


@dataclass(frozen=True)
class MemberHandlerProperties:
    """The declaration of a member handler: the relationship it follows, and the changes it handles."""

    relationship: str
    changes: frozenset[MemberChange]
    initial: bool = True
    reconnections: bool = False


@dataclass(frozen=True)
class attribute:  # noqa: N801  # reads as a word in a declaration: conditions={'group': attribute('group')}
    """Placeholder in a condition for the role instance's own attribute, read when the role is added."""

    name: str


class HandlerDecorator:
    """Base of the decorators that turn a method into a message handler.

    A handler is called as ``handler(self, caller, args, payloads)``. With ``expand=True`` it gets the
    contents of both as keyword arguments instead: ``method(self, caller, **args, **payloads)``. A key that is
    missing, unexpected or in both parts is then a ``TypeError`` of the handler. If the method's signature
    does not allow such a call, its declaration raises ``TypeError``.

    An expanded handler can also be called with its own signature, by ``super()`` or in a test. Only a call
    with exactly two mappings after the caller, and no keywords, is interpreted as ``args`` and ``payloads``.

    An override without a decorator is expanded like its parent, unless it takes the message's two dicts: see
    "Subclass a role" in the manual. If it is expanded, it can pass any values to ``super()``. Two mappings
    that cannot be its message are values.
    """

    def __init__(self, *, expand: bool = False) -> None:
        self.expand = expand

    def __call__[Handler: Callable[..., Any]](self, method: Handler) -> Handler:
        if self.expand:
            _check_function(method, 2, "(self, caller, **args, **payloads)", partial=True)
        else:
            hint = "; with expand=True, it gets the contents of both as keyword arguments"
            _check_function(method, 4, "(self, caller, args, payloads)", hint)
        return self._mark(self._expanding(method) if self.expand else method)

    def _expanding[Handler: Callable[..., Any]](self, method: Handler) -> Handler:
        return expanding(method)

    def _mark[Handler: Callable[..., Any]](self, handler: Handler) -> Handler:
        return handler


def _check_function(method: Any, number: int, called: str, hint: str = "", *, partial: bool = False) -> None:
    """Raise ``TypeError`` unless `method` is a function that accepts `number` positional arguments.

    With `partial`, it may require further arguments.
    """
    if inspect.ismethod(method):
        raise TypeError(
            f"{method.__qualname__} is a bound method; decorate the function in the class body instead"
        )
    if not callable(method):
        raise TypeError(f"a handler must be a function, not {type(method).__name__}")
    reject_async(method)
    if not isinstance(method, FunctionType):
        return
    # Check the function's own signature: the wrapper that a decorator returns must accept the call itself.
    signature = signature_of(method, follow_wrapped=False)
    bind = signature.bind_partial if partial else signature.bind
    try:
        bind(*[None] * number)
    except TypeError as e:
        raise TypeError(f"{method.__qualname__}{signature} cannot be called as {called}: {e}{hint}") from None


def reject_async(method: Any) -> None:
    """Raise ``TypeError`` for an async function, whose body no caller would run."""
    if inspect.iscoroutinefunction(method) or inspect.isasyncgenfunction(method):
        raise TypeError(
            f"{_title(method)} is an async function; write it without 'async': it runs in a thread of its "
            "own, where it may block, or call asyncio.run()"
        )


def reject_deferred(method: Any) -> None:
    """Raise ``TypeError`` for an async function or a generator. Use it if nobody gets the method's result."""
    reject_async(method)
    if inspect.isgeneratorfunction(method):
        raise TypeError(
            f"{_title(method)} is a generator, so its body would never run; write it without 'yield'"
        )


def reject_deferred_result(result: object) -> None:
    """Raise ``TypeError`` if a method whose result nobody gets has returned a coroutine or a generator.

    This finds what `reject_deferred` cannot see, such as an async function behind a decorator.
    """
    if isinstance(result, CoroutineType | AsyncGeneratorType):
        if isinstance(result, CoroutineType):
            result.close()
        raise TypeError(
            f"{result.__qualname__} is an async function, and nobody awaits it; write it without 'async', or "
            "call it with asyncio.run()"
        )
    if isinstance(result, GeneratorType) and inspect.getgeneratorstate(result) == inspect.GEN_CREATED:
        raise TypeError(
            f"{result.__qualname__} is a generator, so its body has not run; write it without 'yield'"
        )


def _title(method: Any) -> str:
    return getattr(method, "__qualname__", None) or repr(method)


def accepted_names(method: Callable[..., Any]) -> frozenset[str] | None:
    """Return the names of the keyword arguments that a method accepts after the caller; None if any.

    A decorator's wrapper with `**keywords` accepts what the wrapped method does.
    """
    names: set[str] = set()
    while isinstance(method, FunctionType):
        parameters = list(signature_of(method, follow_wrapped=False).parameters.values())
        names |= {each.name for each in parameters[2:] if each.kind is each.POSITIONAL_OR_KEYWORD}
        names |= {each.name for each in parameters if each.kind is each.KEYWORD_ONLY}
        if all(each.kind is not each.VAR_KEYWORD for each in parameters):
            return frozenset(names)
        method = getattr(method, "__wrapped__", None)  # type: ignore[assignment]  # ends the loop
    return None


def expanding[Handler: Callable[..., Any]](
    method: Handler, accepted: frozenset[str] | None = None
) -> Handler:
    """Return the handler for a method. It leaves out names that are not in `accepted`, if that is given."""
    takes_any_name = accepted_names(method) is None

    @functools.wraps(method)
    def handler(*given: Any, **keywords: Any) -> Any:
        if len(given) == 4 and not keywords:
            self, caller, args, payloads = given
            if isinstance(args, Mapping) and isinstance(payloads, Mapping):
                are_values = getattr(type(self), ARE_VALUES, None)
                if are_values is not None and are_values(self, method, args, payloads):
                    return method(*given)
                if accepted is not None and not (accepted.issuperset(args) and accepted.issuperset(payloads)):
                    args = {name: value for name, value in args.items() if name in accepted}
                    payloads = {name: value for name, value in payloads.items() if name in accepted}
                if ROUND_HINT in args and not takes_any_name:
                    args = {name: value for name, value in args.items() if name != ROUND_HINT}
                return method(self, caller, **args, **payloads)
        return method(*given, **keywords)

    setattr(handler, EXPANDS, True)
    return handler  # type: ignore[return-value]  # replaces the method, with the signature of a handler


def _set_mark(handler: Callable[..., Any], mark: object) -> None:
    if hasattr(handler, MARK):
        setattr(handler, REPLACED_MARKS, (*getattr(handler, REPLACED_MARKS, ()), getattr(handler, MARK)))
    setattr(handler, MARK, mark)


class _ChannelDecorator(HandlerDecorator):
    def __init__(
        self,
        type: ChannelType,
        channel_name: str | None,
        *,
        expand: bool,
        checkpoint: bool,
        self_contained: bool = False,
        concurrency: int | None = None,
    ) -> None:
        super().__init__(expand=expand)
        self.type = type
        self.channel_name = channel_name
        self.checkpoint = checkpoint
        self.self_contained = self_contained
        self.concurrency = concurrency

    def _mark[Handler: Callable[..., Any]](self, handler: Handler) -> Handler:
        name = to_standardized_name(self.channel_name or handler.__name__)
        method = getattr(handler, "__wrapped__", None) if self.expand else None
        properties = HandlerProperties(
            self.type, name, self.checkpoint, method, self.self_contained, self.concurrency
        )
        _set_mark(handler, properties)
        return handler


def _declare(
    type: ChannelType,
    channel_name: str | Callable[..., Any] | None,
    name: str | None,
    expand: bool,
    checkpoint: bool,
    self_contained: bool = False,
    concurrency: int | None = None,
) -> Any:
    if callable(channel_name):
        decorator = _ChannelDecorator(type, None, expand=False, checkpoint=False, concurrency=concurrency)
        return decorator(channel_name)
    if channel_name is not None and name is not None:
        raise TypeError(f"the channel has two names, {channel_name!r} and {name!r}; give one")
    return _ChannelDecorator(
        type,
        channel_name or name,
        expand=expand,
        checkpoint=checkpoint,
        self_contained=self_contained,
        concurrency=concurrency,
    )


@overload
def Service[Handler: Callable[..., Any]](channel_name: Handler, /) -> Handler: ...
@overload
def Service(
    channel_name: str | None = None,
    *,
    name: str | None = None,
    expand: bool = False,
    checkpoint: bool = False,
) -> HandlerDecorator: ...
def Service(  # noqa: N802  # a declaration, written like EventHandler
    channel_name: str | Callable[..., Any] | None = None,
    *,
    name: str | None = None,
    expand: bool = False,
    checkpoint: bool = False,
) -> Any:
    """Declare a service: a synchronous call, whose caller waits for the handler's return value.

    Use it as ``@Service``, ``@Service()`` or ``@Service('name', expand=True)``. By default the channel has
    the name of the method, with hyphens for underscores. Calls may run in parallel; the role does its own
    locking.

    With `checkpoint=True`, an actor that keeps checkpoints saves one after the handler and before the reply.
    """
    return _declare(ChannelType.SERVICE, channel_name, name, expand, checkpoint)


@overload
def Task[Handler: Callable[..., Any]](channel_name: Handler, /) -> Handler: ...
@overload
def Task(
    channel_name: str | None = None,
    *,
    name: str | None = None,
    expand: bool = False,
    checkpoint: bool = False,
    self_contained: bool = False,
    concurrency: int | None = None,
) -> HandlerDecorator: ...
def Task(  # noqa: N802
    channel_name: str | Callable[..., Any] | None = None,
    *,
    name: str | None = None,
    expand: bool = False,
    checkpoint: bool = False,
    self_contained: bool = False,
    concurrency: int | None = None,
) -> Any:
    """Declare a task: an asynchronous call, whose caller gets a
    :class:`~roleml.core.role.types.TaskInvocation` as soon as the call is accepted.

    Otherwise like :func:`Service`. A checkpoint includes the result. If the task is redelivered, to this
    process or to a later one that resumes, it does not run again.

    The task fails as lost if the role has restarted without the effects of its caller's service calls. With
    `self_contained=True`, it does not: it needs no earlier calls, or deals with their loss itself.

    With `concurrency=N`, a role runs at most N tasks of this channel at a time, whoever calls them. Further
    ones wait in order, without a thread, and on disk if they are many. They can be cancelled, and delay no
    other channel. By default, there is no limit, so handlers may wait for each other.
    """
    return _declare(
        ChannelType.TASK,
        channel_name,
        name,
        expand,
        checkpoint,
        self_contained,
        _checked_concurrency(concurrency),
    )


def _checked_concurrency(concurrency: Any) -> int | None:
    if concurrency is None:
        return None
    text = f"the concurrency of a task is {concurrency!r}; write a whole number from 1, or None for no limit"
    if isinstance(concurrency, bool) or not isinstance(concurrency, Integral):
        raise TypeError(text)
    if concurrency < 1:
        raise ValueError(text)
    return int(concurrency)


class EventHandler(HandlerDecorator):
    """Subscribe a method to an event of every member of a relationship, including later members.

    With ``expand=True``, the method gets only those parts of the event that it accepts. So an event can have
    more in a later version without breaking its subscribers.

    Args:
        relationship: the relationship to listen to; if it has no members, the local role of that name.
        channel_name: the event channel of those roles.
        expand: see :class:`HandlerDecorator`.
        conditions: only handle messages whose args meet all of these, e.g. ``{'loss__lt': 0.5}``.
        mode: ``'once'`` ends the subscription with the first matching message.
        extra_filter: only subscribe to members for which this returns true.
        one_at_a_time: let the role's next event from the same member wait until the method has returned. By
            default, the handlers begin in the order of the events, and may overlap.
    """

    def __init__(
        self,
        relationship: str,
        channel_name: str,
        *,
        expand: bool = False,
        conditions: Mapping[str, Any] | None = None,
        mode: EventSubscriptionMode = "forever",
        extra_filter: Callable[[RoleInstanceID], bool] = _everyone,
        one_at_a_time: bool = False,
    ) -> None:
        super().__init__(expand=expand)
        if not isinstance(relationship, str):
            raise TypeError(
                "EventHandler needs the name of a relationship and of a channel: "
                "@EventHandler('trainer', 'done')"
            )
        if mode not in get_args(EventSubscriptionMode):
            raise ValueError(f"unknown subscription mode {mode!r}; expected 'once' or 'forever'")
        if not isinstance(conditions or {}, Mapping):
            raise TypeError(
                f"conditions map names to values, such as {{'loss__lt': 0.5}}; these are {conditions!r}"
            )
        self.properties = EventHandlerProperties(
            relationship,
            to_standardized_name(channel_name),
            dict(conditions or {}),
            mode,
            extra_filter,
            one_at_a_time,
        )

    def _expanding[Handler: Callable[..., Any]](self, method: Handler) -> Handler:
        return expanding(method, accepted_names(method))

    def _mark[Handler: Callable[..., Any]](self, handler: Handler) -> Handler:
        _set_mark(handler, self.properties)
        return handler


class MemberHandler:
    """Call a method when members of a relationship change: ``method(self, member, change)``.

    ``change`` is one of

    - ``"joined"``: the role is a member. Reported for each member when this role starts, and for later ones.
      If the member is in service, the handler can call it.
    - ``"left"``: the role is no longer a member.
    - ``"lost"``: the member's actor has stopped, died or was cut off. Also reported right after ``"joined"``
      if the member is not in service yet.
    - ``"back"``: the member is in service again, perhaps in a new process without the state of the first.

    Changes of one member, and its events for this role, are handled in the order in which they happened. An
    event that the member emitted before it was lost comes before ``"lost"``, and ``"back"`` comes before its
    new events. The next change or event of that member waits until the method returns. So start tasks in it,
    but do not wait for them.

    Args:
        relationship: the relationship whose members to follow.
        changes: the changes to handle, such as ``"lost", "back"``; all of them by default.
        initial: with False, ``"joined"`` may be left out for members that are in service when this role
            starts. That saves time with very many members.
        reconnections: with True, ``"back"`` is also reported for each member in service whenever this actor
            has reconnected to its broker. The members may have counted this actor as lost meanwhile.
    """

    def __init__(
        self, relationship: str, *changes: MemberChange, initial: bool = True, reconnections: bool = False
    ) -> None:
        if not isinstance(relationship, str):
            raise TypeError("MemberHandler needs the name of a relationship: @MemberHandler('trainer')")
        known = get_args(MemberChange)
        for change in changes:
            if change not in known:
                raise ValueError(
                    f"unknown change {change!r} of a member{did_you_mean(str(change), known)}; "
                    f"it is one of {', '.join(known)}"
                )
        self.properties = MemberHandlerProperties(
            relationship, frozenset(changes or known), initial, reconnections
        )

    def __call__[Handler: Callable[..., Any]](self, method: Handler) -> Handler:
        _check_function(method, 3, "(self, member, change)")
        _set_mark(method, self.properties)
        return method


class Event:
    """Declaration of an event channel. On a role that was added to an actor, the attribute emits events.

    By default the channel has the name of the attribute, with hyphens for underscores.
    """

    def __init__(self, channel_name: str | None = None) -> None:
        self.channel_name = to_standardized_name(channel_name) if channel_name else ""
        self._role: Any = None

    def __set_name__(self, owner: type, name: str) -> None:
        if not self.channel_name:
            self.channel_name = to_standardized_name(name)

    def __get__(self, instance: object | None, owner: type) -> Self:
        if instance is None:
            return self
        emitter = object.__new__(type(self))  # a copy, made for each emission
        emitter.channel_name, emitter._role = self.channel_name, instance
        return emitter

    def emit(
        self, args: Args | None = None, payloads: Payloads | None = None, *, message: Message | None = None
    ) -> None:
        """Publish to all subscribers; return when every delivery is on its way, without waiting for handlers.

        While the role is paused, this blocks. If a subscriber cannot be reached, that is logged and never
        raised.

        Raises:
            RuntimeError: the role was not added to an actor.
            TypeError: a part of the message does not map names to values.
            CallerError: the content cannot be sent, and a role of another actor listens. Nobody gets it then.
            HandlerError: the role is not open (not started yet, or ending).
            NoSuchEventError: the role has no such channel.
        """
        if self._role is None:
            raise RuntimeError(
                f"event {self.channel_name!r} has no role to emit from; emit through a role instance: "
                f"self.{self.channel_name.replace('-', '_')}.emit(...)"
            )
        if message is None:
            message = Message(args or {}, payloads or {})
        role = self._role
        (role._base or role.base).emit(role._name, self.channel_name, message)
