"""Status reports in which the clients of a group appear as if they were actors."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Collection
from typing import Any

from roleml.core.actor.reports import Report, describe_failure, describe_role
from roleml.simulation.groups.roster import ClientRecord


def client_report(client: ClientRecord, group_report: Report) -> Report:
    """Return the report that a client's actor would give. The facts about the process are its group's.

    The additional key `received` has the calls of the client, until `replace_group_calls` moves them.
    """
    received = []
    sent_bytes: Counter[str] = Counter()
    answer_count = 0
    for (caller, role_name, channel), traffic in client.traffic.copy().items():
        target = f"{client.ctx.profile.name}/{role_name}"
        call = {"role": caller.instance_name, "target": target, "channel": channel, "number": traffic.calls}
        received.append((caller.actor_name, call, traffic.request_bytes))
        sent_bytes[caller.actor_name] += traffic.answer_bytes
        answer_count += traffic.calls
    relationships = client.ctx.relationships.all_relationships()
    return {
        **group_report,
        "actor": client.ctx.profile.name,
        "roles": {name: _describe_workload(client, name) for name in client.workloads},
        "running": {name: client.stats.running(name) for name in client.workloads},
        "relationships": {name: sorted(map(str, members)) for name, members in relationships.items()},
        "sent": {"messages": answer_count, "nbytes": sent_bytes.total()},
        "links": dict(sent_bytes),
        "last_failure": describe_failure(client.stats, time.monotonic()),
        "received": received,
    }


def _describe_workload(client: ClientRecord, role_name: str) -> dict[str, Any]:
    """Return a report's entry for one of the client's roles."""
    workload = client.workloads[role_name]
    role_class = workload.blueprint.role_class
    running_count = len(client.stats.running(role_name))
    entry = describe_role(role_name, role_class, client.stats, "READY", running_count)
    entry["events"] = dict(workload.event_counts)
    return entry


def replace_group_calls(reports: dict[str, Report], groups: Collection[str]) -> None:
    """Change the reports of callers, so that they list calls of single clients and none of the `groups`."""
    for report in reports.values():
        report["calls"] = [call for call in report["calls"] if call["target"].split("/")[0] not in groups]
        report["links"] = {name: nbytes for name, nbytes in report["links"].items() if name not in groups}
    for client_name, report in reports.items():
        for caller_name, call, request_bytes in report.pop("received", ()):
            caller = reports.get(caller_name)
            if caller is not None:
                caller["calls"].append(call)
                caller["links"][client_name] = caller["links"].get(client_name, 0) + request_bytes
