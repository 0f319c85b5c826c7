"""The records of an actor: promises, deployed relationships, and changes that no checkpoint holds."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest

from roleml.core.actor.deployed import Deployed
from roleml.core.actor.promise import Promise
from roleml.core.actor.unsaved import Unsaved
from roleml.core.context import Relationships, RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import TaskCancelledError

MANAGER, OLD, NEW = (RoleInstanceID(name, "x") for name in ("manager", "old", "new"))


def test_only_an_open_promise_can_be_cancelled() -> None:
    cancelled, kept = Promise("the sum"), Promise()
    kept.set_result(1)
    assert (cancelled.cancel(), cancelled.cancel(), kept.cancel(), kept.result(0)) == (True, False, False, 1)
    with pytest.raises(TaskCancelledError, match="the sum was cancelled"):
        cancelled.result(0)


def test_only_what_a_deployment_added_is_undone() -> None:
    relationships = Relationships({"r": [OLD]}, {"known": "r"})
    deployed = Deployed("me", relationships)
    deployed.add_members(MANAGER, "r", [OLD])
    deployed.link(MANAGER, "known", "r")
    assert not deployed
    deployed.add_members(MANAGER, "r", [OLD, NEW])
    deployed.link(MANAGER, "alias", "r")
    assert deployed
    assert set(relationships.get_relationship_view("alias")) == {OLD, NEW}
    deployed.undo_relationships(MANAGER)
    assert not deployed
    assert set(relationships.get_relationship_view("r")) == {OLD}
    assert set(relationships.names_of("r")) == {"r", "known"}


@pytest.mark.parametrize(
    ("source", "stays"), [("me/own", True), ("me/deployed", False), ("other/own", False)]
)
def test_a_member_that_an_own_role_added_stays_until_that_role_undoes_it(source: str, stays: bool) -> None:
    relationships = Relationships({"r": [OLD]})
    deployed = Deployed("me", relationships)
    deployed.roles.append("deployed")
    deployed.add_members(RoleInstanceID.of(source), "r", [NEW])
    deployed.undo_relationships(MANAGER)
    assert (NEW in relationships.get_relationship_view("r")) is stays
    deployed.undo_relationships(RoleInstanceID.of(source))
    assert NEW not in relationships.get_relationship_view("r")


@pytest.mark.parametrize(
    ("before", "now", "warns"),
    [
        (1.5, float("1.5"), False),
        (1, 2, True),
        (1, 1.0, True),
        (object(), object(), True),
        ({"a": [1]}, {"a": [1]}, False),
        ({"a": 1}, {"a": 2}, True),
        ({"a": 1}, {"a": 1, "b": 1}, True),
        ([1], [1, 1], True),
        ([1], [2], True),
        (deque([1]), deque([1]), False),
        ({1}, {1}, False),
    ],
)
def test_an_unsaved_change_is_warned_of_once(
    before: Any, now: Any, warns: bool, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("WARNING", "roleml.actor")
    role, unsaved = Role(), Unsaved()
    vars(role)["count"] = before
    unsaved.watch("counter", role)
    vars(role)["count"] = now
    for roles in ({}, {"counter": role}, {"counter": role}):
        unsaved.warn(roles)
    assert caplog.text.count("checkpoints do not include count of role counter,") == warns
