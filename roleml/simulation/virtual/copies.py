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

from roleml.messaging.codec.classes import register_dataclass, register_named_tuple, row_of_class
from roleml.shared.code_pickler import CodePickler
from roleml.shared.named import Named, for_pickling
from roleml.shared.signatures import explaining_annotation_errors


class Copies:
    """A pickler for one round trip to the child, after which copied classes are the originals again.

    The caller uses `pack` and `unpack_answer`. The child has its own instance for `unpack` and `pack_answer`.
    """

    def __init__(self) -> None:
        self._classes: list[type] = []

    def pack(self, value: Any) -> bytes:
        """Pickle a value for the child, with copies of the classes that the child cannot import."""
        file = io.BytesIO()
        pickler = _Pickler(file)
        with explaining_annotation_errors():
            pickler.dump(value)
        self._classes = list(pickler.copied)
        pickler.dump([_CopiedClass.of(each) for each in self._classes])  # it refers to the first part
        return file.getvalue()

    def unpack(self, pickled: bytes) -> Any:
        """Unpickle the bytes of `pack` in the child, and register the copied classes as the caller has."""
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

        file = io.BytesIO()
        Pickler(file).dump(value)
        return file.getvalue()

    def unpack_answer(self, pickled: bytes) -> Any:
        """Unpickle the bytes of `pack_answer` at the caller. Its objects get the caller's own classes."""
        classes = self._classes

        class Unpickler(pickle.Unpickler):
            def persistent_load(self, number: int) -> type:
                return classes[number]

        return Unpickler(io.BytesIO(pickled)).load()


class _Pickler(CodePickler):
    """A pickler that also copies the source lines of code, and lists the classes it copies."""

    def __init__(self, file: io.BytesIO) -> None:
        super().__init__(file)
        #: the classes that cannot be imported
        self.copied: list[type] = []

    def reducer_override(self, each: Any) -> Any:
        """Pickle a user's object in an option (`Named`) with its value, and code with its source lines.

        Each class that is pickled by value is added to `copied`.
        """
        if isinstance(each, Named):  # it would use a pickler of its own
            return Named, (str(each), for_pickling(each.value))
        if isinstance(each, CodeType):
            return _load_code, (marshal.dumps(each), linecache.getlines(each.co_filename))
        reduced = super().reducer_override(each)
        if isinstance(each, type) and reduced is not NotImplemented and each.__module__ != "builtins":
            self.copied.append(each)
        return reduced


def _load_code(marshalled: bytes, lines: list[str]) -> CodeType:
    """Unmarshal code, and cache its source lines, so that tracebacks show even those of a notebook."""
    code: CodeType = marshal.loads(marshalled)
    if lines and not linecache.getlines(code.co_filename):
        linecache.cache[code.co_filename] = (sum(map(len, lines)), None, lines, code.co_filename)
    return code


class _CopiedClass(NamedTuple):
    """A copied class, with the facts that cloudpickle loses: its full name and its registrations."""

    kind: type
    qualified_name: str
    is_in_main: bool
    register: Callable[[Any], object] | None

    @classmethod
    def of(cls, kind: type) -> _CopiedClass:
        """Collect the facts about a class, in the caller's process."""
        register = register_dataclass if is_dataclass(kind) else register_named_tuple
        is_registered = row_of_class(kind) is not None and not issubclass(kind, Enum)
        is_in_main = vars(sys.modules["__main__"]).get(kind.__qualname__) is kind
        return cls(kind, kind.__qualname__, is_in_main, register if is_registered else None)

    def install(self) -> type:
        """Restore the class's name, its place in `__main__` and its codec entry in the child. Return it."""
        self.kind.__qualname__ = self.qualified_name
        if self.is_in_main:
            vars(sys.modules["__main__"]).setdefault(self.qualified_name, self.kind)
        if self.register is not None:
            self.register(self.kind)
        return self.kind
