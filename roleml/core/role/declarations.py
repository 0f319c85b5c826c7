"""The table of a role class's declarations: the one place that reads decorators and applies inheritance."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from roleml.core.role.channels import (
    ARE_VALUES,
    EXPANDS,
    MARK,
    ChannelType,
    Event,
    EventHandlerProperties,
    HandlerProperties,
    MemberHandlerProperties,
    accepted_names,
)
from roleml.core.role.elements import Element
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.overrides import Method, are_values, expand_override, make_expandable, takes_entries
from roleml.core.role.types import PluginAttribute

#: The attributes of a role class that list its declarations. The table has attributes of the same names.
REGISTRIES = (
    "services",
    "tasks",
    "events",
    "elements",
    "subscriptions",
    "plugin_attributes",
    "event_handlers",
    "member_handlers",
)
#: the attribute of a role class that caches its table
_TABLE = "__roleml_declarations__"


class HandlerDeclaration(NamedTuple):
    """The options of a handler in one role class, which may have inherited them. See `Task`."""

    #: the class whose body has the decorator
    owner: type | None = None
    checkpoint: bool = False
    concurrency: int | None = None
    self_contained: bool = False
    #: see `MemberHandler`
    initial: bool = True
    #: the names that a service or task accepts in args and payloads; None if it accepts any
    parameters: frozenset[str] | None = None


_UNDECLARED = HandlerDeclaration()


class Declarations:
    """All declarations of a role class, from its body and those of its parents, which need not be roles."""

    def __init__(self, cls: type) -> None:
        self._cls = cls
        #: these four map the name of a channel or element to its attribute
        self.services: dict[str, str] = {}
        self.tasks: dict[str, str] = {}
        self.events: dict[str, str] = {}
        self.elements: dict[str, str] = {}
        #: these three are by attribute
        self.event_handlers: dict[str, EventHandlerProperties] = {}
        self.member_handlers: dict[str, MemberHandlerProperties] = {}
        self._handlers: dict[str, HandlerDeclaration] = {}
        #: for each handler: the declared method, followed by its overrides
        self.methods: dict[str, list[Any]] = {}
        #: for each override that is expanded like its parent: the handler that runs in its place
        self._expansions: dict[Method, Method] = {}
        #: the attributes of each kind of plugin
        self._plugins: dict[str, list[str]] = {}
        for owner in reversed(cls.__mro__):  # from the oldest to the nearest, so that the nearest wins
            for attribute, value in list(vars(owner).items()):
                self._read(owner, attribute, value)
        self.subscriptions = set(self.event_handlers)
        self.plugin_attributes = {kind: names for kind, names in self._plugins.items() if names}

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle an empty cache. Whoever receives a class by value reads its declarations anew."""
        return tuple, ()

    def of(self, attribute: str) -> HandlerDeclaration:
        """Return the options of a handler. One that a program has added to a registry has the defaults."""
        return self._handlers.get(attribute, _UNDECLARED)

    def has_lost_expansion(self, attribute: str) -> bool:
        """Return True if a handler was declared as expanded, but its override gets the two dicts."""
        declared, *overrides = self.methods[attribute]
        if not (overrides and hasattr(declared, EXPANDS)) or hasattr(overrides[-1], EXPANDS):
            return False
        return not any(overrides[-1] is each for each in self._expansions)

    def _read(self, owner: type, attribute: str, value: Any) -> None:
        mark = getattr(value, MARK, None) if callable(value) else None
        if isinstance(mark, HandlerProperties | EventHandlerProperties | MemberHandlerProperties):
            parents = self.methods.get(attribute, [])
            self._forget(attribute)
            self._declare(owner, attribute, mark)
            if parents and value is not parents[0] and getattr(parents[0], MARK) is mark:
                self.methods[attribute] = parents  # an override with functools.wraps has its parent's mark
                self._add_override(owner, attribute, value)
            else:
                self.methods[attribute] = [value]
        elif isinstance(value, Event):
            self._forget(attribute)
            self.events[value.channel_name] = attribute
        elif isinstance(value, Element):
            self._forget(attribute)
            self.elements[to_standardized_name(attribute)] = attribute
        elif isinstance(value, PluginAttribute):
            self._forget(attribute)
            self._plugins.setdefault(value.PLUGIN_NAME, []).append(attribute)
        elif value is None:  # Python's own way to remove an inherited method
            self._forget(attribute)
        elif attribute in self._handlers:  # the promises about the parent's code do not hold for an override
            parent = self._handlers[attribute]
            self._handlers[attribute] = HandlerDeclaration(
                parent.owner, parent.checkpoint, parent.concurrency
            )
            self._add_override(owner, attribute, value)

    def _declare(
        self,
        owner: type,
        attribute: str,
        mark: HandlerProperties | EventHandlerProperties | MemberHandlerProperties,
    ) -> None:
        if isinstance(mark, HandlerProperties):
            self._add_channel(owner, attribute, mark)
        elif isinstance(mark, EventHandlerProperties):
            self.event_handlers[attribute] = mark
            self._handlers[attribute] = HandlerDeclaration(owner)
        else:
            self.member_handlers[attribute] = mark
            self._handlers[attribute] = HandlerDeclaration(owner, initial=mark.initial)

    def _add_channel(self, owner: type, attribute: str, mark: HandlerProperties) -> None:
        registry = self.services if mark.type is ChannelType.SERVICE else self.tasks
        body, other = vars(owner), registry.get(mark.channel_name, "")
        if other in body and body[other] is not body[attribute]:
            raise TypeError(
                f"{self._cls.__qualname__} declares the {mark.type.value} {mark.channel_name!r} "
                f"twice, as {other} and as {attribute}; give one of them another name"
            )
        registry[mark.channel_name] = attribute
        self._handlers[attribute] = HandlerDeclaration(
            owner, mark.checkpoint, mark.concurrency, mark.self_contained, parameters=mark.parameters
        )

    def _add_override(self, owner: type, attribute: str, method: Any) -> None:
        """Record an override without a decorator, and expand it if it has its parent's parameters."""
        parents = self.methods[attribute]
        if hasattr(parents[0], EXPANDS) and takes_entries(method, parents):
            method = make_expandable(method, _expansions_of)
            setattr(owner, attribute, method)  # in its own class, where super() finds it
            setattr(self._cls, ARE_VALUES, are_values)
            is_event_handler = attribute in self.event_handlers
            self._expansions[method] = expand_override(
                attribute, method, parents, is_event_handler=is_event_handler
            )
            self._handlers[attribute] = self._handlers[attribute]._replace(parameters=accepted_names(method))
        parents.append(method)

    def _forget(self, attribute: str) -> None:
        """Drop older declarations under this attribute, which a newer one replaces."""
        for registry in (self.services, self.tasks, self.events, self.elements):
            for channel_name in [key for key, value in registry.items() if value == attribute]:
                del registry[channel_name]
        for by_attribute in (self.event_handlers, self.member_handlers, self._handlers, self.methods):
            by_attribute.pop(attribute, None)
        for names in self._plugins.values():
            if attribute in names:
                names.remove(attribute)


def publish_registries(cls: type, table: Declarations) -> None:
    """Give a new role class its registries."""
    for name in REGISTRIES:
        setattr(cls, name, getattr(table, name))
    setattr(cls, _TABLE, None)  # a class decorator, or cloudpickle, may still add to the class


def declarations_of(cls: type) -> Declarations:
    """Return the table of a role class. It is made when it is first needed."""
    table: Declarations | None = vars(cls).get(_TABLE)
    if not table:
        table = Declarations(cls)
        setattr(cls, _TABLE, table)
    return table


def _expansions_of(cls: type) -> Mapping[Method, Method]:
    """Return the expanded overrides of a class. One that shares a mixin with a role has none."""
    return declarations_of(cls)._expansions if _TABLE in vars(cls) else {}
