"""A caller keeps the order of its calls itself, but only for a callee of an earlier release."""

from __future__ import annotations

from unittest.mock import Mock

import pytest

from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.presence import Incarnation
from roleml.messaging.requests import Pending
from roleml.messaging.task_order import wait_until_accepted


def answer(incarnation: str | None, roles: list[str]) -> Pending:
    question = Pending("1", Kind.CONTROL, ("a", ""), ("b", ""), "in-service")
    if incarnation is None:
        question.fail(MsgConnectionError("offline"))
    else:
        question.callee = Incarnation(incarnation)
        question.succeed(lambda: roles)
    return question


@pytest.mark.parametrize(
    ("incarnation", "roles", "waits"), [("", ["role"], 3), ("", [], 0), ("new", ["role"], 0), (None, [], 0)]
)
def test_it_waits_while_an_old_callee_in_service_has_not_accepted_the_task(incarnation, roles, waits):
    task = Mock(**{"wait.side_effect": [False, False, True]})
    wait_until_accepted(task, lambda: answer(incarnation, roles))
    assert task.wait.call_count == waits
