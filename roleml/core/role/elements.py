"""Declarations of a role's workloads, and descriptions of where an actor gets them from.

An `Element` in the body of a role class says "this role works on an object of this type". For one role
instance, an `ElementImplementation` provides that object or the way to construct it.
`roleml.core.actor.elements` joins the two into the object that the role finds under its attribute.
"""

from __future__ import annotations

import enum
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from os import PathLike
from typing import IO, TYPE_CHECKING, Annotated, Any, Literal, NoReturn, overload

from roleml.shared.types import type_name

#: mode in which a file is opened for a serializer or deserializer
FileMode = Literal["binary", "text"]


class ConstructStrategy(enum.Enum):
    """The moment at which the object of an element is constructed."""

    ONCE = "once"
    """At the first call; later calls return the same object."""
    ONCE_EAGER = "once_eager"
    """When the element is implemented, which is before the role starts."""
    EVERY_CALL = "every_call"
    """At each call, which returns a new object."""
    DEFAULT = ONCE
    """The same as `ONCE`."""


class InitializeStrategy(enum.Enum):
    """The moment at which the initializer of an element runs."""

    ONCE = "once"
    """Once per object, before it is first returned."""
    EVERY_CALL = "every_call"
    """At each call, even if the object is not new."""
    DEFAULT = ONCE
    """The same as `ONCE`."""


@dataclass(frozen=True, eq=False)
class Element[T]:
    """A workload of a role, declared as a class attribute. The role calls it to get an object of type `cls`.

    `cls` is anything `isinstance` understands (a class, an abstract class, a runtime-checkable protocol, a
    union, `typing.Iterable` ...); it is never used to construct the object. The defaults apply unless the
    configuration of the role instance overrides them. A default constructor takes precedence over a default
    object.

    On a role instance, the attribute remains this declaration until the element is implemented. Until then,
    calling it or using any member except `implemented` raises RuntimeError.
    """

    cls: Any
    default_impl: Any = None
    default_constructor: Callable[..., Any] | None = None
    default_construct_strategy: ConstructStrategy = ConstructStrategy.DEFAULT
    default_constructor_args: Mapping[str, Any] | None = None
    default_initializer: Callable[[Any], Any] | None = None
    default_initialize_strategy: InitializeStrategy = InitializeStrategy.DEFAULT
    default_serializer: Callable[[Any, IO[Any]], Any] | None = None
    default_serializer_mode: FileMode = "binary"
    default_deserializer: Callable[[IO[Any]], Any] | None = None
    default_deserializer_mode: FileMode = "binary"
    default_destructor: Callable[[Any], Any] | None = None
    optional: bool = False
    type_check: bool = False
    #: location of the declaration, such as `Trainer.model`; for error messages
    declared_as: str = field(default="", init=False, repr=False)

    if TYPE_CHECKING:
        # A parameter of type `type[T]` alone refuses abstract classes and protocols, which are common here.
        # The second overload is for values that are not classes.
        # begin of the overloads: written by `make schema`
        @overload
        def __init__(
            self,
            cls: type[T] | Callable[..., T],
            default_impl: Any = ...,
            default_constructor: Callable[..., Any] | None = ...,
            default_construct_strategy: ConstructStrategy = ...,
            default_constructor_args: Mapping[str, Any] | None = ...,
            default_initializer: Callable[[Any], Any] | None = ...,
            default_initialize_strategy: InitializeStrategy = ...,
            default_serializer: Callable[[Any, IO[Any]], Any] | None = ...,
            default_serializer_mode: FileMode = ...,
            default_deserializer: Callable[[IO[Any]], Any] | None = ...,
            default_deserializer_mode: FileMode = ...,
            default_destructor: Callable[[Any], Any] | None = ...,
            optional: bool = ...,
            type_check: bool = ...,
        ) -> None: ...
        @overload
        def __init__(
            self: Element[Any],
            cls: Any,
            default_impl: Any = ...,
            default_constructor: Callable[..., Any] | None = ...,
            default_construct_strategy: ConstructStrategy = ...,
            default_constructor_args: Mapping[str, Any] | None = ...,
            default_initializer: Callable[[Any], Any] | None = ...,
            default_initialize_strategy: InitializeStrategy = ...,
            default_serializer: Callable[[Any, IO[Any]], Any] | None = ...,
            default_serializer_mode: FileMode = ...,
            default_deserializer: Callable[[IO[Any]], Any] | None = ...,
            default_deserializer_mode: FileMode = ...,
            default_destructor: Callable[[Any], Any] | None = ...,
            optional: bool = ...,
            type_check: bool = ...,
        ) -> None: ...
        # end of the overloads
        def __init__(self, *args: Any, **kwargs: Any) -> None: ...

    def __post_init__(self) -> None:
        for name, kind in (
            ("default_construct_strategy", ConstructStrategy),
            ("default_initialize_strategy", InitializeStrategy),
        ):
            if not isinstance(getattr(self, name), kind):
                raise TypeError(
                    f"{name} is {getattr(self, name)!r}; it is one of "
                    f"{', '.join(f'{kind.__name__}.{each}' for each in kind.__members__)}"
                )

    def __set_name__(self, owner: type, name: str) -> None:
        object.__setattr__(self, "declared_as", f"{owner.__qualname__}.{name}")

    def __call__(self, *args: Any, **kwargs: Any) -> T:
        """Return the workload object. Arguments go to its constructor, if this call constructs one."""
        self._refuse()

    @property
    def implemented(self) -> bool:
        """True if a call can return an object."""
        return False

    @property
    def serializable(self) -> bool:
        """True if the element has a serializer."""
        self._refuse()

    @property
    def deserializable(self) -> bool:
        """True if the element has a deserializer."""
        self._refuse()

    def construct(self, *args: Any, **kwargs: Any) -> T:
        """Replace the object by a newly constructed one, and return it."""
        self._refuse()

    def reset(self) -> None:
        """Destruct the object and forget it."""
        self._refuse()

    def serialize(self, file: IO[Any] | None = None) -> None:
        """Write the object to `file`, or to the configured destination."""
        self._refuse()

    def deserialize(self, file: IO[Any] | None = None) -> T:
        """Replace the object by one read from `file`, or from the configured source, and return it."""
        self._refuse()

    def _refuse(self) -> NoReturn:
        what = f"element {self.declared_as}" if self.declared_as else "this element"
        raise RuntimeError(
            f"{what} of type {type_name(self.cls)} is not implemented: name a class, a constructor or "
            "an object for it under 'impl' of the role's configuration, or give the declaration a default"
        )


class Factory[T](Element[T]):
    """An `Element` that returns a new object at each call, unless its configuration says otherwise."""

    default_construct_strategy: ConstructStrategy = ConstructStrategy.EVERY_CALL


# Not as a decorator: type checkers would then replace the overloads by an __init__ that infers nothing.
dataclass(frozen=True, eq=False)(Factory)


@dataclass(frozen=True)
class ElementImplementation:
    """The source of one element's object, for one role instance. Unset fields fall back to the declaration.

    The fields define the keys of an element in a configuration, where `cls` is called `class`. With `object`,
    `Any` or None as `cls`, the declared type stays. Relative paths start at the actor's working directory.
    """

    cls: Annotated[Any, "the class of the object; also makes the object if there is no 'constructor'"] = (
        object
    )
    impl: Annotated[Any, "the object itself, or its dotted name"] = None
    constructor: Annotated[Callable[..., Any] | None, "a class or function that makes the object"] = None
    construct_strategy: Annotated[
        ConstructStrategy | None,
        "when to make the object: at the first call, before the role starts, or at every call",
    ] = None
    constructor_args: Annotated[
        Mapping[str, Any], "keyword arguments of the constructor; they replace all declared ones"
    ] = field(default_factory=dict)
    initializer: Annotated[
        Callable[[Any], Any] | None,
        "called with the object before it is first used; 'self' means its method initialize()",
    ] = None
    initialize_strategy: Annotated[
        InitializeStrategy | None, "when to initialize the object: once, or at every call"
    ] = None
    serializer: Annotated[
        Callable[[Any, IO[Any]], Any] | None,
        "called with the object and a file to write it to; 'self' means its method serialize(file)",
    ] = None
    serializer_destination: Annotated[
        str | PathLike[str] | None, "the file to write the object to when the role terminates"
    ] = None
    serializer_mode: Annotated[
        FileMode | None, "how to open that file; the serializer 'json' needs 'text'"
    ] = None
    deserializer: Annotated[Callable[[IO[Any]], Any] | None, "called with a file to read the object from"] = (
        None
    )
    deserializer_source: Annotated[
        str | PathLike[str] | None, "the file to read the object from before the role starts"
    ] = None
    deserializer_mode: Annotated[
        FileMode | None, "how to open that file; the deserializer 'json' needs 'text'"
    ] = None
    destructor: Annotated[
        Callable[[Any], Any] | None, "called with the object when it is replaced or the role terminates"
    ] = None

    @property
    def narrowed(self) -> bool:
        """True if `cls` is narrower than the declared type."""
        return self.cls is not object and self.cls is not Any and self.cls is not None

    @property
    def reads_source(self) -> bool:
        """True if there is a file to read the object from, and a deserializer for it."""
        return self.deserializer is not None and bool(self.deserializer_source)

    @property
    def provides_object(self) -> bool:
        """True if there is an object, or a way to read or construct one."""
        return self.impl is not None or self.reads_source or self.constructor is not None or self.narrowed

    def with_arguments(self, constructor_args: Mapping[str, Any]) -> ElementImplementation:
        """Return a copy with other arguments. This is quicker than `replace`."""
        duplicate = object.__new__(type(self))
        vars(duplicate).update(vars(self), constructor_args=constructor_args)
        return duplicate

    def with_defaults(self, declaration: Element[Any]) -> ElementImplementation:
        """Return a copy in which each unset option `x` has the value `default_x` of the declaration.

        `cls` takes precedence over the declared constructor. The declared object is the last resort.
        """
        values: dict[str, Any] = {
            name: getattr(declaration, f"default_{name}", None)
            for name, value in vars(self).items()
            if value is None and name != "impl"
        }
        values["constructor_args"] = dict(self.constructor_args or declaration.default_constructor_args or {})
        if self.constructor is None and self.narrowed:
            values["constructor"] = self.cls
        complete = type(self)(**vars(self) | values)
        return complete if complete.provides_object else replace(complete, impl=declaration.default_impl)
