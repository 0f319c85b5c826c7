"""Findings from the management API: current and imminent problems."""

from __future__ import annotations

import math
import re
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin.cleanup import connected_actors, connected_processes, leftovers
from roleml.messaging.rabbitmq.admin.diagnostics import Finding
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.chunks import LARGEST_BYTES
from roleml.messaging.rabbitmq.topology import TASKS_EXPIRES_S
from roleml.monitoring.problems import has_other_version, tasks_without_role, version_of, version_skew
from roleml.monitoring.routing import routing_findings
from roleml.monitoring.stored_tasks import awaited_tasks, describe_unawaited
from roleml.monitoring.survey import Survey
from roleml.shared.units import ago, counted

#: The share of a node's file descriptors that may be in use without a warning.
FULL = 0.8
_QUEUE = re.compile(r"q\.(?P<actor>[^.]+)\.(?P<role>[^.]+)\.(?P<kind>services|tasks)")
#: queues whose messages must not be lost
_SAMPLES = ("q.actor.role.services", "q.actor.role.tasks", "q.actor.@inbox")
_DEAD = re.compile(r"q\.(?P<actor>[^.]+)\.@dead")


def findings(api: ManagementAPI, vhost: str, survey: Survey | None = None) -> Iterator[Finding]:
    """Yield findings about nodes, queues and connections. Without the plugin, yield a warning about that.

    The `problems` of a ``survey`` are not repeated.
    """
    survey = survey or Survey({}, None, 0.0)
    looks: list[Callable[[ManagementAPI, str], Iterator[Finding]]] = [
        _nodes,
        _policies,
        partial(routing_findings, survey=survey),
        partial(_queues, survey=survey),
        _leftovers,
        partial(_versions, survey=survey),
    ]
    for look in looks:
        try:
            yield from look(api, vhost)
        except MsgConnectionError as e:
            yield Finding(
                "warning",
                "management",
                f"cannot check nodes, queues and connections: {e}",
                "run 'rabbitmq-plugins enable rabbitmq_management', or name its URL with --management",
            )
            return


def silent_actors(survey: Survey) -> Iterator[Finding]:
    """Yield a warning for each connected actor that has not sent its report."""
    for name, sight in survey.actors.items():
        if sight.presence == "silent":
            remedy = "check whether its process is frozen, or its machine overloaded; if it hangs, restart it"
            yield Finding("warning", "handlers", f"{name} is connected, but does not reply", remedy)


def _nodes(api: ManagementAPI, vhost: str) -> Iterator[Finding]:
    alarms = api.alarms()
    for resource in alarms:
        yield Finding(
            "error",
            "alarm",
            f"the broker is short of {resource}",
            f"free {resource} on its host; until then, the broker does not accept messages",
        )
    for node in api.get("nodes"):
        name, well = node["name"], not alarms
        if not node.get("running", True):
            remedy = "start it, or remove it from the cluster"
            yield Finding("warning", "node", f"{name} is not running", remedy)
            continue
        if "mem_used" not in node:  # then nothing else is known either, such as lost connections of nodes
            is_off = api.get("overview").get("disable_stats")
            yield Finding(
                "warning",
                "statistics",
                f"{name} has no statistics: its limits, its connections to other nodes and the backlog of "
                "actors are unknown",
                "remove management_agent.disable_metrics_collector from its configuration; of the images of "
                "RabbitMQ, use one that ends with -management"
                if is_off
                else "repeat this in 10 seconds, as a node that has just started has none yet",
            )
            continue
        used, total = node.get("fd_used") or 0, node.get("fd_total") or 0
        if total and used > FULL * total:
            well = False
            yield Finding(
                "warning",
                "limits",
                f"{name} uses {used} of {total} file descriptors",
                "raise LimitNOFILE of the service, or put more actors into each process",
            )
        if node.get("partitions"):
            well = False
            parts = ", ".join(node["partitions"])
            remedy = "fix the network, then restart one side"
            yield Finding("error", "cluster", f"{name} has no connection to {parts}", remedy)
        if well:
            yield Finding("ok", "node", f"{name} is healthy")


def _policies(api: ManagementAPI, vhost: str) -> Iterator[Finding]:
    """Look for policies that lose messages. Only the one with the highest priority applies to a queue."""
    policies = sorted(api.get("policies", vhost), key=lambda policy: policy.get("priority", 0), reverse=True)
    names = [each["name"] for each in api.get("queues", vhost, columns=("name",))] if policies else []
    queues = [name for name in names if _QUEUE.fullmatch(name) or name.endswith(".@inbox")]
    applied = {
        policy["name"]: policy["definition"]
        for queue in (*_SAMPLES, *queues)
        for policy in [each for each in policies if _applies(each, queue)][:1]
    }
    for name, definition in applied.items():
        drops = definition.get("overflow", "drop-head") == "drop-head"
        if "message-ttl" in definition or (drops and {"max-length", "max-length-bytes"} & set(definition)):
            yield Finding(
                "warning",
                "limits",
                f"the policy {name!r} drops messages of actors, such as tasks, whose calls then fail",
                "remove message-ttl from it, and set overflow to reject-publish; or exclude queues that "
                "begin with 'q.'",
            )
        most_bytes = definition.get("max-length-bytes", math.inf)
        if not drops and (definition.get("max-length") == 0 or most_bytes < LARGEST_BYTES):
            yield Finding(
                "warning",
                "limits",
                f"the policy {name!r} makes even empty queues refuse messages, so calls fail or wait",
                "raise its max-length or max-length-bytes, so that a queue can hold your largest payloads",
            )
        if definition.get("expires", math.inf) < TASKS_EXPIRES_S * 1000:
            yield Finding(
                "warning",
                "limits",
                f"the policy {name!r} has 'expires': it deletes the queues and tasks of an actor that is "
                f"offline for {ago(definition['expires'] / 1000)}",
                "remove expires from it, or exclude queues that begin with 'q.'",
            )


def _applies(policy: dict[str, Any], queue: str) -> bool:
    try:
        return policy.get("apply-to") != "exchanges" and re.search(policy["pattern"], queue) is not None
    except re.error:  # RabbitMQ's expressions have a few more features
        return False


def _queues(api: ManagementAPI, vhost: str, survey: Survey) -> Iterator[Finding]:
    waiting, unknown, alarms = 0, set[str](), api.alarms()
    connected, missing = connected_actors(api, vhost), tasks_without_role(survey)
    awaited = awaited_tasks(survey.reports)
    has_unasked_callers = bool(connected) and not survey.reports
    for queue in api.get("queues", vhost):
        name, ready = queue["name"], queue.get("messages_ready")
        match = _DEAD.fullmatch(name) or _QUEUE.fullmatch(name)
        if ready is None and match is not None and match["actor"] not in connected:
            unknown.add(match["actor"])
        if (match := _DEAD.fullmatch(name)) and ready:
            yield Finding(
                "warning",
                "tasks",
                f"{ready} tasks of actor {match['actor']} are dead-lettered: each killed its actor three "
                "times",
                f"examine them in the queue {name}, fix the role, and purge the queue",
            )
        match = _QUEUE.fullmatch(name)
        if match is None or not ready or queue.get("consumers"):
            continue
        actor, target = match["actor"], f"{match['actor']}/{match['role']}"
        waiting += 1
        if match["kind"] == "services":
            backlog = counted(ready, "service call")
        elif has_unasked_callers:
            backlog = f"{counted(ready, 'message')} (tasks or cancellations)"
        else:
            tasks = min(ready, awaited[target])
            if tasks < ready:
                yield Finding("ok", "consumers", describe_unawaited(target, ready - tasks))
            if not tasks:
                continue
            backlog = counted(tasks, "task")
        if missing.get((actor, match["role"])):  # `problems` reports it
            continue
        yield Finding(
            "warning",
            "consumers",
            f"{target} has a backlog of {backlog}, but no consumer",
            f"actor {actor} is connected, but this role is not in service: deploy or start the role"
            if actor in connected
            else f"end the alarm first: actor {actor} cannot connect until then"
            if alarms
            else f"start actor {actor}; if it will not return: roleml broker forget --force {actor}",
        )
    if unknown:
        yield Finding(
            "warning",
            "consumers",
            f"it is unknown whether requests wait for {', '.join(sorted(unknown))}: the broker has not "
            "counted them",
            "repeat this in 10 seconds, as a broker counts new queues late; without statistics, it never "
            "does",
        )
    elif not waiting:
        yield Finding("ok", "consumers", "no messages are waiting for an offline process")


def _leftovers(api: ManagementAPI, vhost: str) -> Iterator[Finding]:
    queues = api.get("queues", vhost, columns=("name", "messages_ready"))
    filled = {queue["name"] for queue in queues if queue.get("messages_ready")}
    for actor, left in leftovers(api, vhost).items():
        if left.exchanges and not left.connected:
            force = "--force " if filled.intersection(left.task_queues) else ""  # also for cancelled tasks
            yield Finding(
                "warning",
                "leftovers",
                f"actor {actor} is not connected, but {len(left.exchanges)} of its event exchanges remain",
                f"start it; if it will not return: roleml broker forget {force}{actor}",
            )


def _versions(api: ManagementAPI, vhost: str, survey: Survey) -> Iterator[Finding]:
    """Compare the versions of the processes that have sent no report. `problems` compares the others."""
    processes = connected_processes(api, vhost)
    known = {name for name, sight in survey.actors.items() if sight.report or sight.unreadable}
    yield from version_skew({name: told for name, told in processes.items() if name not in known})
    told = [*processes.values(), *survey.reports.values()]
    if not told and (connected := connected_actors(api, vhost)):
        text = (
            f"the versions of {len(connected)} actors are unknown, as the broker does not list their "
            "connections"
        )
        yield Finding("ok", "versions", text)
    elif not any(map(has_other_version, told)):
        own = [report for report in survey.reports.values() if "implementation" not in report]
        reporting = {(report["host"], report["pid"]) for report in own}
        number = len(reporting or processes)
        text = f"{number} processes are connected, all running RoleML {version_of()}"
        if number == 1:
            text = f"1 process is connected, running RoleML {version_of()}"
        elif not number:
            text = "no RoleML process is connected"
        if others := len(survey.reports) - len(own):
            text += f", besides {others} of other implementations"
        yield Finding("ok", "versions", text)
