"""The key `callers` without a value, as YAML gives it if the only entry of its list is commented out."""

from __future__ import annotations

from typing import Any

import pytest

import roleml.essentials as rml
from roleml.core.builders.errors import ConfigError
from roleml.core.builders.role import RoleBuilder
from roleml.library.conductor.types import validate_run_spec_template

ROLE = {"class": rml.Role, "callers": None}


@pytest.mark.parametrize(
    "check",
    [
        lambda: RoleBuilder("role", ROLE),
        lambda: rml.ActorBuilder().load_config({"name": "actor", "roles": {"role": ROLE}}),
        lambda: validate_run_spec_template({"roles": {".*": {"role": ROLE}}}),
    ],
)
def test_callers_without_a_value_are_rejected(check: Any) -> None:
    with pytest.raises(ConfigError, match=r"'callers' is empty; write \[\] to admit nobody"):
        check()


@pytest.mark.parametrize(("given", "callers"), [({"callers": []}, []), ({}, None)])
def test_an_empty_list_and_a_missing_key_keep_their_meaning(given: Any, callers: Any) -> None:
    assert RoleBuilder("role", {"class": rml.Role, **given}).callers == callers
