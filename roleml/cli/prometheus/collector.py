"""The metrics of an application for Prometheus, collected at each scrape."""

from __future__ import annotations

import logging
import re
import threading
import time
from collections.abc import Iterator, Mapping
from typing import Any

from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector
from prometheus_client.samples import Sample

from roleml.core.actor.handler_stats import BUCKETS_S
from roleml.messaging.exceptions import MsgConnectionError
from roleml.monitoring.problems import (
    SHOWN_AFTER_S,
    certificates,
    has_other_version,
    run_errors,
    running_handlers,
    tasks_without_role,
    waits,
)
from roleml.monitoring.survey import Survey, Surveyor
from roleml.shared.printable import LONGEST_NAME, printable, shortened

logger = logging.getLogger("roleml.cli")

#: Lone surrogates, which UTF-8 cannot encode, and control characters other than tabs and line breaks.
_UNFIT_FOR_LABELS = re.compile(r"[\ud800-\udfff\x00-\x08\x0b-\x1f\x7f-\x9f]")


class CleaningCollector(Collector):
    """A wrapper that makes a collector's metrics valid, since one bad sample would fail the whole scrape.

    Labels are escaped and shortened, and samples without a number are dropped. Of the series that then have
    the same labels, gauges give their maximum, and counters and histograms their sum.
    """

    def __init__(self, collector: Collector) -> None:
        self._collector = collector

    def describe(self) -> Iterator[Metric]:
        """Return no metrics in advance, so that the exporter can start before their source."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        for family in self._collector.collect():
            family.samples = _clean_samples(family)
            yield family


def _clean_samples(family: Metric) -> list[Sample]:
    series: dict[tuple[str, ...], Sample] = {}
    for sample in family.samples:
        try:
            value = float(sample.value)
        except TypeError, ValueError, OverflowError:
            continue
        labels = {name: _clean_label(text) for name, text in sample.labels.items()}
        key = (sample.name, *labels.values())
        if key in series:
            earlier = series[key].value
            value = max(earlier, value) if family.type == "gauge" else earlier + value
        series[key] = sample._replace(labels=labels, value=value)
    return list(series.values())


def _clean_label(text: str) -> str:
    escaped = _UNFIT_FOR_LABELS.sub(lambda found: printable(found[0]), text)
    return shortened(escaped, LONGEST_NAME)


class ApplicationCollector(Collector):
    """A collector that requests data from all actors and from the management API at each scrape."""

    def __init__(self, surveyor: Surveyor, timeout_s: float) -> None:
        self._surveyor = surveyor
        self._timeout_s = timeout_s
        self._failure: str | None = None
        self._one_at_a_time = threading.Lock()

    def describe(self) -> Iterator[Metric]:
        """Return no metrics in advance, so that the exporter can start before the actors."""
        return iter(())

    def collect(self) -> Iterator[Metric]:
        began_s = time.monotonic()
        survey = self._look()
        if survey is not None:
            yield from families(survey)
        yield GaugeMetricFamily(
            "roleml_survey_failed",
            "1 if the actors are unknown, since the broker does not answer.",
            survey is None,
        )
        took = GaugeMetricFamily("roleml_survey_seconds", "Duration of the survey of all actors.")
        took.add_metric([], time.monotonic() - began_s)
        yield took

    def _look(self) -> Survey | None:
        """Return a survey, or None. A cause is logged once, not at each scrape."""
        with self._one_at_a_time:
            try:
                survey = self._surveyor.look(self._timeout_s)
            except MsgConnectionError as error:
                if str(error) != self._failure:
                    logger.warning("no metrics of actors: %s", error)
                self._failure = str(error)
                return None
            self._failure = None
            return survey


def families(survey: Survey) -> Iterator[Metric]:
    """Yield the metrics of all actors. Offline actors have only a few metrics, but are still included."""
    yield from _of_the_broker(survey)
    yield from _of_actors(survey.reports)
    yield from _of_roles(survey.reports)
    yield from _of_subscribers(survey.reports)
    yield from _of_progress(survey.reports)
    yield from _of_waits(survey)
    yield from _of_problems(survey)


def _of_the_broker(survey: Survey) -> Iterator[Metric]:
    online = GaugeMetricFamily(
        "roleml_actor_online",
        "1 if the actor is online, 0 if it is silent or offline.",
        labels=["actor"],
    )
    waiting = GaugeMetricFamily(
        "roleml_queue_waiting",
        "Backlog: requests that no process has received.",
        labels=["actor", "role", "kind"],
    )
    running = GaugeMetricFamily(
        "roleml_tasks_unfinished", "Tasks that were received and are not finished.", labels=["actor", "role"]
    )
    aside = GaugeMetricFamily(
        "roleml_tasks_dead_lettered",
        "Dead-lettered tasks, each of which killed the actor three times.",
        labels=["actor"],
    )
    for name, sight in survey.actors.items():
        online.add_metric([name], sight.presence in ("online", "connected"))
        if survey.without_queues is None:
            numbers = [(aside, [name], sight.dead_lettered)]
            for role, backlog in sight.backlogs.items():
                numbers += [
                    (waiting, [name, role, "service"], backlog.services),
                    (waiting, [name, role, "task"], backlog.tasks),
                    (running, [name, role], backlog.running),
                ]
            for family, labels, number in numbers:
                if number is not None:  # the broker does not tell it
                    family.add_metric(labels, number)
    alarm = GaugeMetricFamily(
        "roleml_broker_alarm", "1 if the broker lacks this resource, so nobody can send.", labels=["resource"]
    )
    if survey.without_queues is None:
        for resource in sorted({"disk", "memory", *survey.short_of}):
            alarm.add_metric([resource], resource in survey.short_of)
    unawaited = GaugeMetricFamily(
        "roleml_queue_unawaited",
        "Messages for an absent role that no running caller awaits, such as cancelled tasks.",
        labels=["actor", "role"],
    )
    for target, number in survey.unawaited.items():
        unawaited.add_metric(target.split("/"), number)
    yield from (online, waiting, unawaited, running, aside, alarm)


def _of_actors(reports: Mapping[str, Mapping[str, Any]]) -> Iterator[Metric]:
    up = GaugeMetricFamily(
        "roleml_actor_up_seconds", "Time since the actor started.", labels=["actor", "version"]
    )
    messages = CounterMetricFamily("roleml_sent_messages", "Messages sent to the broker.", labels=["actor"])
    nbytes = CounterMetricFamily(
        "roleml_sent_bytes", "Bytes sent to the broker, without headers.", labels=["actor"]
    )
    links = CounterMetricFamily(
        "roleml_link_bytes", "Bytes sent to each receiver, without events.", labels=["actor", "target"]
    )
    calls = CounterMetricFamily(
        "roleml_calls", "Calls of services and tasks.", labels=["actor", "role", "target", "channel"]
    )
    unanswered = GaugeMetricFamily("roleml_calls_unanswered", "Pending requests.", labels=["actor"])
    oldest = GaugeMetricFamily(
        "roleml_calls_unanswered_seconds", "Age of the oldest pending request.", labels=["actor"]
    )
    arriving = GaugeMetricFamily(
        "roleml_arriving_bytes", "Bytes received of incomplete payloads.", labels=["actor"]
    )
    rejected = CounterMetricFamily(
        "roleml_rejected_messages", "Rejected messages.", labels=["actor", "reason"]
    )
    redelivered = CounterMetricFamily("roleml_redelivered_messages", "Redeliveries.", labels=["actor"])
    for name, report in reports.items():
        up.add_metric([name, report["version"]], report["up_s"])
        messages.add_metric([name], report["sent"]["messages"])
        nbytes.add_metric([name], report["sent"]["nbytes"])
        for target, number in report["links"].items():
            links.add_metric([name, target], number)
        for call in report["calls"]:
            calls.add_metric([name, call["role"], call["target"], call["channel"]], call["number"])
        unanswered.add_metric([name], report["waiting"])
        oldest.add_metric([name], max((each["for_s"] for each in report["waiting_for"]), default=0.0))
        arriving.add_metric([name], sum(each["nbytes"] for each in report["arriving"]))
        for reason, number in report["rejected"].items():
            rejected.add_metric([name, reason], number)
        redelivered.add_metric([name], report["redelivered"])
    yield from (
        up, messages, nbytes, links, calls, unanswered, oldest, arriving, rejected, redelivered
    )  # fmt: skip


def _of_roles(reports: Mapping[str, Mapping[str, Any]]) -> Iterator[Metric]:
    ready = GaugeMetricFamily("roleml_role_ready", "1 if the role is ready.", labels=["actor", "role"])
    executing = GaugeMetricFamily("roleml_executing", "Running handlers.", labels=["actor", "role"])
    failures = CounterMetricFamily(
        "roleml_failures", "Errors raised by handlers and run().", labels=["actor", "role"]
    )
    emitted = CounterMetricFamily(
        "roleml_emitted_events", "Events emitted.", labels=["actor", "role", "channel"]
    )
    handling = HistogramMetricFamily(
        "roleml_handling_seconds",
        "Duration of handlers of services, tasks and events that returned.",
        labels=["actor", "role", "channel"],
    )
    for name, report in reports.items():
        for role_name, role in report["roles"].items():
            ready.add_metric([name, role_name], role["status"] == "READY")
            executing.add_metric([name, role_name], role["executing"])
            failures.add_metric([name, role_name], role["failures"])
            for channel, number in role["events"].items():
                emitted.add_metric([name, role_name, channel], number)
            for channel, durations in role["durations"].items():
                total, buckets = 0, []
                for limit, number in zip((*map(str, BUCKETS_S), "+Inf"), durations["buckets"], strict=True):
                    total += number
                    buckets.append((limit, total))
                handling.add_metric([name, role_name, channel], buckets, durations["seconds"])
    yield from (ready, executing, failures, emitted, handling)


def _of_subscribers(reports: Mapping[str, Mapping[str, Any]]) -> Iterator[Metric]:
    waiting = GaugeMetricFamily(
        "roleml_events_waiting",
        "Backlog: events in the subscriber's process whose handlers have not begun.",
        labels=["actor", "role"],
    )
    missed = CounterMetricFamily(
        "roleml_missed_events",
        "Events that a subscriber is known to have missed.",
        labels=["actor", "role", "source", "channel"],
    )
    for name, report in reports.items():
        for role in report["roles"]:
            waiting.add_metric([name, role], report.get("events_waiting", {}).get(role, 0))
        # A counter that first appears above 0 shows no increase, so each subscription has one.
        numbers = {
            (each["role"], each["source"], each["channel"]): each.get("number", 0)
            for each in (*report["subscriptions"], *report.get("missed_events", ()))
        }
        for labels, number in numbers.items():
            missed.add_metric([name, *labels], number)
    yield from (waiting, missed)


def _of_progress(reports: Mapping[str, Mapping[str, Any]]) -> Iterator[Metric]:
    of_role = ["actor", "role"]
    done = GaugeMetricFamily("roleml_rounds_done", "Completed rounds of a coordinator's run.", labels=of_role)
    planned = GaugeMetricFamily("roleml_rounds_planned", "Rounds of a coordinator's run.", labels=of_role)
    scores = GaugeMetricFamily(
        "roleml_score", "Latest value of a metric of a coordinator's model.", labels=[*of_role, "metric"]
    )
    for actor, report in reports.items():
        for role, progress in report.get("progress", {}).items():
            done.add_metric([actor, role], progress["rounds_done"])
            planned.add_metric([actor, role], progress["rounds"])
            for metric, value in progress["scores"].items():
                scores.add_metric([actor, role, metric], value)
    yield from (done, planned, scores)


def _of_waits(survey: Survey) -> Iterator[Metric]:
    duration = GaugeMetricFamily(
        "roleml_wait_seconds",
        "Duration of a wait that has a reason, once it has lasted a few seconds.",
        labels=["actor", "role", "reason"],
    )
    stalled = GaugeMetricFamily(
        "roleml_run_stalled", "1 if a run has lacked its quorum for a minute.", labels=["actor", "role"]
    )
    longest_s: dict[tuple[str, str, str], float] = {}  # several threads may wait for the same reason
    is_stalled = {
        (actor, role): False
        for actor, report in survey.reports.items()
        for role in report.get("progress", ())
    }
    for wait in waits(survey):
        if wait.for_s >= SHOWN_AFTER_S:  # each short wait would make a new time series
            labels = (wait.actor, wait.role, wait.reason)
            longest_s[labels] = max(wait.for_s, longest_s.get(labels, 0.0))
        if wait.is_stalled:
            is_stalled[wait.actor, wait.role] = True
    for labels, for_s in longest_s.items():
        duration.add_metric(labels, for_s)
    for role, value in is_stalled.items():
        stalled.add_metric(role, value)
    yield from (duration, stalled)


def _of_problems(survey: Survey) -> Iterator[Metric]:
    orphaned = GaugeMetricFamily(
        "roleml_tasks_without_role",
        "Tasks for a role that its actor does not have.",
        labels=["actor", "role"],
    )
    for labels, number in tasks_without_role(survey).items():
        if number is not None:
            orphaned.add_metric(labels, number)
    failed = GaugeMetricFamily(
        "roleml_run_failed", "1 if run() of the role has failed.", labels=["actor", "role"]
    )
    for labels, error in run_errors(survey).items():
        failed.add_metric(labels, error is not None)
    of_channel = ["actor", "role", "channel"]
    age = GaugeMetricFamily(
        "roleml_handler_running_seconds", "Age of the oldest running handler.", labels=of_channel
    )
    slow = GaugeMetricFamily(
        "roleml_handler_slow", "1 if a running handler takes ten times its usual time.", labels=of_channel
    )
    for each in running_handlers(survey):
        age.add_metric([each.actor, each.role, each.channel], each.for_s)
        slow.add_metric([each.actor, each.role, each.channel], each.is_slow)
    clock = GaugeMetricFamily(
        "roleml_clock_offset_seconds", "The actor's clock minus the exporter's clock.", labels=["actor"]
    )
    differs = GaugeMetricFamily(
        "roleml_version_differs",
        "1 if the actor runs another version or build than the exporter.",
        labels=["actor"],
    )
    for name, sight in survey.actors.items():
        if sight.unreadable is not None:
            differs.add_metric([name], 1)
        elif sight.report is not None:
            differs.add_metric([name], has_other_version(sight.report))
            if "clock_ahead_s" in sight.report:
                clock.add_metric([name], sight.report["clock_ahead_s"])
    yield from (orphaned, failed, age, slow, clock, differs, certificate_family(certificates(survey)))


def certificate_family(ends: Mapping[str, float]) -> Metric:
    """Return the time left for each certificate, given its end in seconds since 1970 by holder."""
    left = GaugeMetricFamily(
        "roleml_certificate_remaining_seconds", "Time until a certificate expires.", labels=["holder"]
    )
    for holder, end in ends.items():
        left.add_metric([holder], end - time.time())
    return left
