"""Findings about bindings and exchanges that somebody has added or removed."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import Any

from roleml.messaging.filters import OPAQUE
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.diagnostics import Finding
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.errors import RESTORE_EXCHANGE
from roleml.messaging.rabbitmq.headers import stamps_in
from roleml.messaging.rabbitmq.topology import CALL, PRESENCE, Endpoint
from roleml.monitoring.survey import Survey

_INBOX = re.compile(r"q\.(?P<actor>[^.]+)\.@inbox")
_HIDES = "so calls to a missing actor, role or channel fail late, and tasks for an unknown actor wait"

Row = Mapping[str, Any]


def routing_findings(api: ManagementAPI, vhost: str, survey: Survey) -> Iterator[Finding]:
    """Yield the routes that hide missing callees, and those that connected actors lack."""
    consumers = _consumers(api, vhost)
    exchanges = {each["name"]: each for each in api.get("exchanges", vhost)}
    bindings = api.get("bindings", vhost)
    yield from _foreign_bindings(bindings)
    if CALL in exchanges:
        yield from _alternate_exchange(exchanges[CALL], api.get("policies", vhost))
    process_queues = _process_queues(consumers, bindings)
    deleted = [name for name in (CALL, PRESENCE) if process_queues and name not in exchanges]
    for name in deleted:
        yield Finding("error", "routing", f"the exchange {name} was deleted", RESTORE_EXCHANGE)
    if process_queues and not deleted:
        routes = _Routes(bindings, survey)
        for actor, queue in sorted(process_queues.items()):
            for lack in routes.missing_for(actor, queue):
                first = queue.split(".")[1]
                remedy = f"close the connection '{first} consume' in the management UI, to bind again"
                yield Finding("warning", "routing", f"{actor} lacks {lack}", remedy)


def _consumers(api: ManagementAPI, vhost: str) -> list[Row]:
    """Return the consumers. A broker without statistics refuses to list them."""
    return [] if api.get("overview").get("disable_stats") else list(api.get("consumers", vhost))


def _foreign_bindings(bindings: list[Row]) -> Iterator[Finding]:
    for binding in bindings:
        key, destination = binding["routing_key"], binding["destination"]
        is_ours = destination.startswith(("q.", "x.")) and {"*", "#"}.isdisjoint(key.split("."))
        if binding["source"] == CALL and not is_ours:
            yield Finding(
                "warning",
                "routing",
                f"the {binding['destination_type']} {destination} is bound to {CALL} with {key!r}, {_HIDES}",
                "remove the binding; to watch the traffic, use RabbitMQ's firehose: rabbitmqctl trace_on",
            )


def _alternate_exchange(exchange: Row, policies: list[Row]) -> Iterator[Finding]:
    alternate = exchange["arguments"].get("alternate-exchange")
    remedy = f"delete {CALL}, {RESTORE_EXCHANGE}"
    for policy in policies:
        if alternate is None and policy["name"] == exchange.get("policy"):
            alternate = policy["definition"].get("alternate-exchange")
            remedy = f"remove alternate-exchange from the policy {policy['name']!r}, or exclude {CALL}"
    if alternate is not None:
        yield Finding(
            "warning", "routing", f"{CALL} has the alternate exchange {alternate}, {_HIDES}", remedy
        )


def _process_queues(consumers: list[Row], bindings: list[Row]) -> dict[str, str]:
    """Return the queue of each connected actor's process. Unlike consumers, bindings are never outdated."""
    existing = {each["destination"] for each in bindings}  # the default exchange binds each queue
    by_connection = defaultdict(list)
    for consumer in consumers:
        connection = (consumer.get("channel_details") or {}).get("connection_name")
        if connection and consumer["queue"]["name"] in existing:
            by_connection[connection].append(consumer["queue"]["name"])
    found = {}
    for queues in by_connection.values():
        actors = [match["actor"] for match in map(_INBOX.fullmatch, queues) if match]
        for queue in queues:
            if ".@process." in queue:
                found.update(dict.fromkeys(actors, queue))
    return found


class _Routes:
    """The bindings of a vhost, for a comparison with the reports of its actors."""

    def __init__(self, bindings: list[Row], survey: Survey) -> None:
        self._reports = survey.reports
        #: the events with a subscriber in another actor; only these have exchanges
        self._subscribed = {
            (each["source"], each["channel"])
            for actor, report in survey.reports.items()
            for each in report.get("subscriptions", ())
            if not each["source"].startswith(f"{actor}/")
        }
        self._bound = {
            (each["source"], each["routing_key"], each["destination"])
            for each in bindings
            if OPAQUE not in stamps_in(each["arguments"] or {})  # this one alone passes no usual event
        }

    def missing_for(self, actor: str, process_queue: str) -> Iterator[str]:
        """Describe each binding that a connected actor needs, and does not have."""
        key, name_exchange = topology.process_key(actor), topology.name_exchange(actor)
        on_cluster = {(CALL, key, name_exchange), (name_exchange, process_queue, process_queue)}
        if (CALL, key, process_queue) not in self._bound and not on_cluster <= self._bound:
            yield f"the binding {key} of {CALL}, so it counts as offline"
        roles = self._ready_roles(actor)
        endpoints = {name: Endpoint(role["services"], role["tasks"]) for name, role in roles.items()}
        for queue, key in topology.request_routes(actor, endpoints):
            if (CALL, key, queue) not in self._bound:
                yield f"the binding {key} of {CALL}, so these messages do not reach it"
        for name, role in roles.items():
            for channel in role.get("events", ()):
                yield from self._missing_filter((actor, name), channel)
        subscriptions = self._reports.get(actor, {}).get("subscriptions", ())
        for source, channel in sorted({(each["source"], each["channel"]) for each in subscriptions}):
            source_actor, _, source_role = source.partition("/")
            if source_actor != actor and source_role in self._ready_roles(source_actor):
                yield from self._missing_subscription((source_actor, source_role), channel, process_queue)

    def _ready_roles(self, actor: str) -> dict[str, Row]:
        roles = self._reports.get(actor, {}).get("roles", {})
        return {name: role for name, role in roles.items() if role["status"] == "READY"}

    def _missing_filter(self, source: tuple[str, str], channel: str) -> Iterator[str]:
        exchange, where = topology.event_exchange(source, channel), topology.filter_exchange(source, channel)
        if ("/".join(source), channel) in self._subscribed and (exchange, "", where) not in self._bound:
            yield f"the binding from {exchange} to {where}, so subscribers with conditions get no events"

    def _missing_subscription(self, source: tuple[str, str], channel: str, queue: str) -> Iterator[str]:
        exchange, where = topology.event_exchange(source, channel), topology.filter_exchange(source, channel)
        if self._bound.isdisjoint([(exchange, "", queue), (where, "", queue)]):
            yield f"its binding to {exchange}, so it gets none of these events"
        if (PRESENCE, topology.presence_binding(source[0]).key, queue) not in self._bound:
            yield f"its binding to {PRESENCE} for {source[0]}, so it would miss a restart of that actor"
