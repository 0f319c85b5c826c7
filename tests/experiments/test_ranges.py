"""The type of a device's option that is a number or a range."""

from __future__ import annotations

from roleml.core.builders.value_types import Number
from roleml.experiments.ranges import NumberOrRange


def test_a_number_and_a_list_look_like_such_an_option() -> None:
    assert list(map(NumberOrRange(Number()).accepts, (1.5, [1, 2], "1", {}))) == [True, True, False, False]
