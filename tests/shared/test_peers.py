"""Machines that manage each other need the same major release."""

from __future__ import annotations

import pytest

import roleml
from roleml.shared.peers import too_old


@pytest.mark.parametrize("version", [roleml.__version__, "2.0.0", "2.13.1+gabc1234", "", "unknown"])
def test_the_same_major_release_and_an_unknown_one_are_admitted(version):
    assert too_old("north", version) == ""


@pytest.mark.parametrize(
    ("version", "refusal"),
    [
        ("1.5.0+gabc1234", "north runs RoleML 1.5.0; upgrade it to 2.0 or later"),
        ("0.4.0.dev0", "north runs RoleML 0.4.0.dev0; upgrade it to 2.0 or later"),
        ("10.2.0", "north runs RoleML 10.2.0; upgrade this machine to 10.0 or later"),
    ],
)
def test_the_older_side_is_asked_to_upgrade(version, refusal):
    assert too_old("north", version) == refusal
