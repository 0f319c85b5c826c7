"""One client's part of a group's task: a call of a handler of its trainer role."""

from __future__ import annotations

import copy
import uuid
from collections.abc import Callable, Mapping
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, NamedTuple

from roleml.core.actor.callers import require_allowed
from roleml.core.actor.idempotency import TaskName
from roleml.core.actor.incoming_calls import missing_channel_error, record_failure
from roleml.core.context import RoleInstanceID
from roleml.core.role.declarations import declarations_of
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Message
from roleml.library.declarations import declared
from roleml.shared.accounting.payloads import payload_bytes
from roleml.simulation.groups.roster import ClientRecord
from roleml.simulation.groups.workload import Workload

#: Returns a context in which the simulation counts a client as busy, and keeps its model in memory.
MarkBusy = Callable[[Workload], AbstractContextManager[None]]

_IMMUTABLE_TYPES = frozenset({type(None), bool, int, float, str})


class ClientTask(NamedTuple):
    """A task for one client. The tasks of other clients may have the same `message`."""

    caller: RoleInstanceID
    target: RoleInstanceID
    channel: str
    #: see `Role.call_task`
    key: str
    message: Message
    request_bytes: int


def workload_for(client: ClientRecord, task: ClientTask) -> Workload:
    """Return the workload that a task addresses. Raises CallerError if it is missing, or bars the caller."""
    actor_name, role_name = task.target
    workload = client.workloads.get(role_name)
    if workload is None:
        raise CallerError(f"actor {actor_name} hosts no role named {role_name!r}")
    callers = workload.blueprint.callers
    if callers is not None:
        require_allowed(client.ctx, callers, task.caller, task.target, task.channel)
    return workload


def has_stored_answer(client: ClientRecord, task: ClientTask) -> bool:
    """Return True if the client's checkpoint has the answer to a task, which then does not run again."""
    name = TaskName(task.caller, task.target.instance_name, task.channel, task.key)
    return client.checkpoints is not None and client.checkpoints.has_done(name)


def run_task(
    client: ClientRecord, task: ClientTask, mark_busy: MarkBusy, shortcut: Callable[[], Any] | None = None
) -> tuple[Any, int]:
    """Return a client's answer to a task, and its payload bytes. Raises what the client's actor would.

    A `shortcut` returns the answer in place of the role's handler.
    """
    workload = workload_for(client, task)
    role_name = task.target.instance_name
    role_class = workload.blueprint.role_class
    method_name = role_class.tasks.get(task.channel)
    if method_name is None:
        raise missing_channel_error(role_class, task.target, task.channel, "task")
    traffic = client.traffic[task.caller, role_name, task.channel]
    traffic.calls += 1
    traffic.request_bytes += task.request_bytes
    with (
        mark_busy(workload),
        workload.role.lock,
        client.stats.handling(role_name, task.channel, task.message) as began_s,
    ):
        try:
            if shortcut is None:
                answer = _call_method(client, workload, method_name, task)
            else:
                answer = shortcut()
        except (Exception, SystemExit) as error:  # the user's code may raise anything
            raise record_failure(client.stats, task.target, task.channel, error) from error
        client.stats.done(role_name, task.channel, began_s)
    answer_bytes = payload_bytes(answer)
    traffic.answer_bytes += answer_bytes
    return answer, answer_bytes


def _call_method(client: ClientRecord, workload: Workload, method_name: str, task: ClientTask) -> Any:
    """Call a role's handler with a borrowed model, or with its own model and then save a checkpoint."""
    handler = getattr(workload.role, method_name)

    def call(has_borrowed_model: bool) -> Any:
        message = _private_copy(task.message, shares_arrays=has_borrowed_model)
        return handler(task.caller, message.args, message.payloads)

    role_name = task.target.instance_name
    if role_name in client.borrowers:
        is_test = method_name == "evaluate" and declared(workload.role, "evaluates_as_usual")
        return client.borrowers[role_name].run_with_model(task.message, call, is_test=is_test)
    if client.checkpoints is not None:
        saves = declarations_of(type(workload.role)).of(method_name).checkpoint
        if saves or task.key:
            task_id = uuid.uuid4().hex
            name = TaskName(task.caller, role_name, task.channel, task.key or task_id)
            work = partial(call, has_borrowed_model=False)
            return client.checkpoints.serve(role_name, work, save=saves, task=name, task_id=task_id)
    return call(has_borrowed_model=False)


def _private_copy(message: Message, *, shares_arrays: bool) -> Message:
    """Return a message that a client may change.

    With `shares_arrays`, the arrays in the payload `update` are copied only if steps for updates get them.
    """
    args = _deep_copy(message.args)
    if not shares_arrays or args.get("updates") or "update" not in message.payloads:
        return Message(args, _deep_copy(message.payloads))
    payloads = _deep_copy({**message.payloads, "update": None})
    payloads["update"] = dict(message.payloads["update"])
    return Message(args, payloads)


def _deep_copy(values: Mapping[str, Any]) -> dict[str, Any]:
    if _IMMUTABLE_TYPES.issuperset(map(type, values.values())):
        return dict(values)
    return copy.deepcopy(dict(values))
