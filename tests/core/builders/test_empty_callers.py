"""The key `callers` without a value."""

from __future__ import annotations

from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.builders.role import RoleBuilder


@pytest.mark.parametrize(
    ("given", "warns"), [({"callers": None}, True), ({"callers": []}, False), ({}, False)]
)
def test_callers_without_a_value_get_a_warning(given: Any, warns: bool) -> None:
    warnings = RoleBuilder("r", {"class": rml.Role, **given}).warnings
    assert ["lets everybody call" in str(each) for each in warnings] == [True] * warns
