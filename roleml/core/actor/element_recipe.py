"""The recipe of an element: how to make, read and write its objects. It holds none of them."""

from __future__ import annotations

import io
import logging
from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass
from os import PathLike
from pathlib import Path
from typing import IO, Any

from roleml.core.actor import rng_state
from roleml.core.role.elements import Element, ElementImplementation, FileMode, InitializeStrategy
from roleml.shared.errors import noted
from roleml.shared.replacing import replacing
from roleml.shared.types import is_instance, is_subclass, type_name

logger = logging.getLogger("roleml.managers.element")


class ShortcutConstructor(ABC):
    """A constructor that can tell when it needs no global random generator. Seeding these takes time."""

    @abstractmethod
    def __call__(self, **arguments: Any) -> Any:
        """Return a new object."""

    @abstractmethod
    def construct_without_generators(self, arguments: Mapping[str, Any]) -> Any:
        """Return the same as a call, or None if that might draw a number from a global generator."""


@dataclass(frozen=True)
class Recipe:
    """The way to make the objects of one element. Its methods run the application's code, without a lock.

    Raises:
        RuntimeError: the options provide no object.
        TypeError: the declaration asks for a type check, and the class in the options fails it.
    """

    #: `role.element`, for error messages
    name: str
    declaration: Element[Any]
    #: the implementation, with the defaults of the declaration
    options: ElementImplementation
    #: the folder at which relative paths start
    workdir: str | PathLike[str] | None = None
    #: the seed of the actor, as `seed/actor`: see `is_seeded`
    seed: str | None = None
    #: `actor/role.element`, if the objects get the random numbers of that element
    seeded_like: str | None = None

    def __post_init__(self) -> None:
        declared = self.declaration.cls
        if self.cls is not declared and is_subclass(self.cls, declared) is False:
            text = f"{type_name(self.cls)} is not a subclass of {type_name(declared)}"
            self._report_wrong_type(f"{text}, which the role declares")
        if not self.options.provides_object:
            raise RuntimeError(
                f"no provider for element {self.name} of type {type_name(declared)}: neither its "
                "implementation nor its declaration has an object, a source to read it from, a class, or a "
                "constructor"
            )

    @property
    def cls(self) -> Any:
        """The narrowest known type of the objects."""
        return self.options.cls if self.options.narrowed else self.declaration.cls

    @property
    def is_seeded(self) -> bool:
        """True if the seed and the `number` of an object decide the global random numbers that make it.

        Only models and data are seeded. Seeded code runs one at a time, and other elements may wait.
        """
        element = self.name.rpartition(".")[2]
        return self.seed is not None and ("model" in element or "data" in element)

    def require_constructor(self) -> Callable[..., Any]:
        """Return the constructor. Raises RuntimeError if there is none."""
        if self.options.constructor is None:
            raise RuntimeError(
                f"element {self.name} cannot be constructed: it has neither a constructor nor a class"
            )
        return self.options.constructor

    def construct(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], number: int) -> Any:
        """Return a new object that is not initialised. Given arguments replace all configured ones."""
        constructor = self.require_constructor()
        arguments = kwargs if args or kwargs else self.options.constructor_args
        made = None
        with noted(f"this constructed the element {self.name}"):
            if isinstance(constructor, ShortcutConstructor) and not args:
                made = constructor.construct_without_generators(arguments)
            if made is None:
                with self._seeded(str(number)):
                    made = constructor(*args, **arguments)
        if made is None:
            raise RuntimeError(f"the constructor of element {self.name} returned None instead of an object")
        return self.checked(made, "the constructed object")

    def construct_again(self, args: tuple[Any, ...], kwargs: Mapping[str, Any], number: int) -> Any:
        """Return a replacement for an object that was in use, without an effect on later random numbers."""
        with rng_state.preserved():
            made = self.construct(args, kwargs, number)
            if self.options.initialize_strategy is InitializeStrategy.ONCE:
                self.initialise(made, number)
        return made

    def initialise(self, obj: Any, number: int | None = None) -> None:
        """Run the initializer. Only its first run on an object has a `number`, and is seeded."""
        if self.options.initializer is not None:
            with nullcontext() if number is None else self._seeded(f"{number}/initializer"):
                self.options.initializer(obj)

    def _seeded(self, step: str) -> AbstractContextManager[None]:
        if not self.is_seeded:
            return nullcontext()
        if self.seeded_like is not None:
            return rng_state.seeded(f"{str(self.seed).partition('/')[0]}/{self.seeded_like}/{step}")
        return rng_state.seeded(f"{self.seed}/{self.name}/{step}")

    def write(self, obj: Any, file: IO[Any] | None) -> None:
        """Write an object to `file`, or replace the configured destination by it."""
        serializer, destination = self.options.serializer, self.options.serializer_destination
        if serializer is None:
            raise RuntimeError(f"element {self.name} has no serializer")
        if obj is None:
            raise RuntimeError(f"element {self.name} has no object to serialize")
        if file is not None:
            serializer(obj, file)
        elif destination:
            path = Path(self.workdir or "", destination)
            path.parent.mkdir(parents=True, exist_ok=True)  # the result of a long run must not be lost
            with (
                replacing(path, same_name=True) as draft,
                _open(draft, "w", self.options.serializer_mode) as opened,
            ):
                serializer(obj, opened)
        else:
            raise RuntimeError(
                f"element {self.name}: no file given, and no serializer_destination configured"
            )

    def read(self, file: IO[Any] | None) -> Any:
        """Return the object in `file`, or in the configured source."""
        deserializer, source = self.options.deserializer, self.options.deserializer_source
        if deserializer is None:
            raise RuntimeError(f"element {self.name} has no deserializer")
        if file is not None:
            found = deserializer(file)
        elif source:
            with _open(Path(self.workdir or "", source), "r", self.options.deserializer_mode) as opened:
                found = deserializer(opened)
        else:
            raise RuntimeError(f"element {self.name}: no file given, and no deserializer_source configured")
        if found is None:
            raise RuntimeError(f"the deserializer of element {self.name} returned None instead of an object")
        return self.checked(found, "the deserialized object")

    def serialized(self, obj: Any) -> str | bytes:
        """Return the content that `write` puts into a file."""
        file = io.BytesIO() if self.options.serializer_mode == "binary" else io.StringIO()
        self.write(obj, file)
        return file.getvalue()

    def as_file(self, content: str | bytes) -> IO[Any]:
        """Open serialized content for the deserializer, which may use another mode than the serializer."""
        if self.options.deserializer_mode == "text":
            return io.StringIO(content if isinstance(content, str) else content.decode("utf-8"))
        return io.BytesIO(content if isinstance(content, bytes) else content.encode("utf-8"))

    def checked(self, obj: Any, origin: str) -> Any:
        """Return `obj`. Raises TypeError if its type is wrong and the declaration asks for a check."""
        for expected in (self.cls, self.declaration.cls):
            if not is_instance(obj, expected):
                self._report_wrong_type(f"{origin} is a {type_name(type(obj))}, not a {type_name(expected)}")
                break
        return obj

    def _report_wrong_type(self, text: str) -> None:
        if self.declaration.type_check:
            raise TypeError(f"element {self.name}: {text}")
        logger.debug("element %s: %s (not checked by the role)", self.name, text)


def _open(path: Path, direction: str, mode: FileMode | None) -> IO[Any]:
    if mode == "text":
        return path.open(direction, encoding="utf-8-sig" if direction == "r" else "utf-8")
    return path.open(f"{direction}b")
