from __future__ import annotations

from typing import Any, Protocol, runtime_checkable

import pytest

from roleml.shared.types import is_instance, is_subclass


@runtime_checkable
class Named(Protocol):
    name: str


@runtime_checkable
class Closes(Protocol):
    def close(self) -> None: ...


class File:
    def __init__(self, name: str | None = None) -> None:
        if name is not None:
            self.name = name

    def close(self) -> None: ...


@pytest.mark.parametrize(
    ("value", "expected", "result"),
    [
        (File(), Closes, True),
        (object(), Closes, False),
        (File("data"), Named, True),
        (File(), Named, False),  # the previous object has the same class, but matches
        ([1], list[int], True),
        ({}, Closes | None, False),
        (None, Closes | None, True),
    ],
)
def test_an_object_is_compared_with_protocols_generics_and_unions(
    value: Any, expected: Any, result: bool
) -> None:
    assert [is_instance(value, expected) for _ in range(2)] == [result, result]


@pytest.mark.parametrize(
    ("cls", "expected", "result"),
    [
        (bool, (str, int), True),
        (bool, (str, bytes), False),
        (list, (str, list[int]), True),
        (list, list[int] | None, True),
        (dict, list[int] | None, False),
        (File, Named, None),
        (File, (Named, Closes), True),
        (File, (Named, int), None),
        (bool | int, int, True),
        (bool | str, int, False),
        (str, Any, True),
    ],
)
def test_a_class_is_compared_with_each_member_of_a_union(
    cls: Any, expected: Any, result: bool | None
) -> None:
    assert is_subclass(cls, expected) is result


def test_a_class_stays_undecided_after_one_of_its_objects_was_checked() -> None:
    """Otherwise, only the first role of a process could have such an element."""

    class Own(File):
        pass

    assert is_subclass(Own, Named) is None
    assert is_instance(Own("data"), Named)
    assert is_subclass(Own, Named) is None
