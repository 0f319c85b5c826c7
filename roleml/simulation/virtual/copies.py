"""The copying of objects to the process with the virtual clock, and back.

Only cloudpickle can copy the classes and functions of a notebook or script. By itself, it forgets where their
code stands, and overwrites the attributes of a class that comes back.
"""

from __future__ import annotations

import io
import linecache
import marshal
import pickle
import sys
from collections.abc import Callable
from dataclasses import is_dataclass
from enum import Enum
from types import CodeType
from typing import Any, NamedTuple

import cloudpickle

from roleml.messaging.codec.classes import register_dataclass, register_named_tuple, row_of_class
from roleml.shared.named import Named, for_pickling


class Copies:
    """The classes that have been copied. The caller packs and unpacks first and last, the process between."""

    def __init__(self) -> None:
        self._classes: list[type] = []

    def pack(self, value: Any) -> bytes:
        """Pickle a value for the process."""
        pickler = _Pickler(file := io.BytesIO())
        pickler.dump(value)
        self._classes = list(pickler.copied)
        pickler.dump([_Class.of(each) for each in self._classes])  # it refers to the first part
        return file.getvalue()

    def unpack(self, pickled: bytes) -> Any:
        """Return the value of `pack`, and make its classes known as they are at the caller."""
        unpickler = pickle.Unpickler(io.BytesIO(pickled))
        value = unpickler.load()
        self._classes = [each.install() for each in unpickler.load()]
        return value

    def pack_answer(self, value: Any) -> bytes:
        """Pickle a value for the caller, with only a number for each class that came from there."""
        numbers = {id(each): number for number, each in enumerate(self._classes)}

        class Pickler(_Pickler):
            def persistent_id(self, each: Any) -> int | None:
                return numbers.get(id(each))

        Pickler(file := io.BytesIO()).dump(value)
        return file.getvalue()

    def unpack_answer(self, pickled: bytes) -> Any:
        """Return the value of `pack_answer`, with the original classes."""
        classes = self._classes

        class Unpickler(pickle.Unpickler):
            def persistent_load(self, number: int) -> type:
                return classes[number]

        return Unpickler(io.BytesIO(pickled)).load()


class _Pickler(cloudpickle.Pickler):  # type: ignore[misc]  # it has no types
    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file)
        #: the classes that cannot be imported
        self.copied: list[type] = []

    def reducer_override(self, each: Any) -> Any:
        if isinstance(each, Named):  # it would use a pickler of its own
            return Named, (str(each), for_pickling(each.value))
        if isinstance(each, CodeType):
            return _code, (marshal.dumps(each), linecache.getlines(each.co_filename))
        reduced = super().reducer_override(each)
        if isinstance(each, type) and reduced is not NotImplemented and each.__module__ != "builtins":
            self.copied.append(each)
        return reduced


def _code(marshalled: bytes, lines: list[str]) -> CodeType:
    """Return code whose lines tracebacks and debuggers find, even if it is in a cell of a notebook."""
    code: CodeType = marshal.loads(marshalled)
    if lines and not linecache.getlines(code.co_filename):
        linecache.cache[code.co_filename] = (sum(map(len, lines)), None, lines, code.co_filename)
    return code


class _Class(NamedTuple):
    """A class, and what its copy lacks."""

    kind: type
    qualified_name: str
    is_in_main: bool
    register: Callable[[Any], object] | None

    @classmethod
    def of(cls, kind: type) -> _Class:
        register = register_dataclass if is_dataclass(kind) else register_named_tuple
        is_registered = row_of_class(kind) is not None and not issubclass(kind, Enum)
        is_in_main = vars(sys.modules["__main__"]).get(kind.__qualname__) is kind
        return cls(kind, kind.__qualname__, is_in_main, register if is_registered else None)

    def install(self) -> type:
        self.kind.__qualname__ = self.qualified_name
        if self.is_in_main:
            vars(sys.modules["__main__"]).setdefault(self.qualified_name, self.kind)
        if self.register is not None:
            self.register(self.kind)
        return self.kind
