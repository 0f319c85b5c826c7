"""The sentences of docs/reference/guarantees.md, as checks of a history.

Each check yields a `Finding` for what has gone wrong, or for an exception that this page allows.
"""

from __future__ import annotations

import itertools
import math
import re
from collections import Counter, defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from tests.faults.histories.history import Call, Entry, History, actor_of
from tests.faults.histories.schedule import ACTORS, BROKER, ENDING_FAULTS
from tests.faults.histories.workload import EVENT_PAUSES_S, KINDS

WARNED = "events are missed, with a warning"
DEAD_SUBSCRIPTION = "a subscription is dead after the faults"
CHUNK_BYTES = 256 * 1024
#: Overlapping handlers may reach their first lines in any order, but not so far apart.
MOST_OVERTAKERS, MOST_LEAD_S = 4, 3.0
#: the limits of an idle process. Its peak may also hold the payloads of running handlers.
MOST_THREADS, MOST_IDLE_MB, MOST_PEAK_MB = 40, 150, 400


class Finding(NamedTuple):
    rule: str
    #: the names of the actors that are involved
    actors: str
    details: str
    is_violation: bool = True


def check(history: History) -> list[Finding]:
    checks = (
        check_calls_end,
        check_runs,
        check_order,
        check_processes,
        check_leftovers,
    )
    if history["code"]:  # the actors return with other code
        checks += (check_outcomes_of_edited_calls, check_events_of_edited_sources)
    else:
        checks += (check_failures, check_concurrency, check_events)
    return [finding for each in checks for finding in each(history)]


# ---- calls


def check_calls_end(history: History) -> Iterator[Finding]:
    """Callers get the outcome, and a stored task outlives its caller."""
    for call in history.calls:
        if history.is_alive(call.request.process):
            if not call.ends:
                yield Finding("a call never ends", call.actors, str(call))
        elif call.is_accepted and not call.starts and not call.is_cancelled:
            if _may_be_lost_with_caller(history, call):
                yield Finding("a large task is lost with both its ends", call.actors, str(call), False)
            else:
                yield Finding("an accepted task never runs", call.actors, str(call))


def _may_be_lost_with_caller(history: History, call: Call) -> bool:
    """Return True if the caller may have held the last copy of a payload when it ended."""
    callee = call.request.callee
    if KINDS[call.request.kind].request_bytes <= CHUNK_BYTES:
        return False
    if history["begin"][0].nodes > 1 and history.faults_of(BROKER):
        return True
    has_restarted = any(
        call.request.time < history.end_time(process) < math.inf for process in history.processes_of(callee)
    )
    # Chunks that are held up at either end make the callee's line seem narrow.
    ends = (actor_of(call.request.process), callee)
    return has_restarted and any(map(history.has_disturbed_link, ends))


def check_runs(history: History) -> Iterator[Finding]:
    """A service runs at most once, and a task at most once in each process."""
    for call in history.calls:
        runs_by_process = Counter(start.process for start in call.starts)
        if len(call.ends) > 1:
            yield Finding("a call has two outcomes", call.actors, str(call))
        if not call.is_task and len(call.starts) > 1:
            yield Finding("a service runs twice", call.actors, str(call))
        elif max(runs_by_process.values(), default=0) > 1:
            yield Finding("a task runs twice in one process", call.actors, str(call))
        elif len(call.starts) > 1:
            yield Finding("a task runs again in the next process", call.actors, str(call), False)


def check_failures(history: History) -> Iterator[Finding]:
    """A task is safe while its caller runs, and a service fails only after a fault."""
    for call in history.calls:
        for end in call.ends:
            if not end.error or call.is_cancelled or end.time > history.end_time(end.process):
                continue
            details = f"{call}: {end.error}"
            deaths = sum(fault.kind in ENDING_FAULTS for fault in history.faults_of(call.request.callee))
            if call.is_task and "dead-lettered" in end.error and deaths >= 3:
                yield Finding("a task is dead-lettered after three deaths", call.actors, details, False)
            elif call.is_task:
                yield Finding("a task fails", call.actors, details)
            elif _has_reason_to_fail(history, call, end):
                yield Finding("a service fails after a fault", call.actors, details, False)
            else:
                yield Finding("a service fails for no reason", call.actors, details)


def _has_reason_to_fail(history: History, service: Call, end: Entry) -> bool:
    if "purged" in end.error:  # its callee has not found the request, which only the broker can lose
        return not service.starts and any(fault.time < end.time for fault in history.faults_of(BROKER))
    return any(map(history.faults_of, (*service.actors, BROKER)))


def check_order(history: History) -> Iterator[Finding]:
    """Calls from one thread start in the order of sending, also in the next process of their callee."""
    lanes = defaultdict(list)
    for call in history.calls:
        has_failed = any(end.error for end in call.ends)  # its request may still arrive, at any time
        if call.request.lane is not None and not (call.is_cancelled or has_failed):
            for start in call.starts:
                # Tasks that wait for their turn count as started, so they have an order of their own.
                key = (call.request.process, call.request.lane, start.process, start.is_limited)
                lanes[key].append((call, start))
    for lane in lanes.values():
        for place, (call, start) in enumerate(lane):
            overtakers = [later for _, later in lane[place + 1 :] if later.time < start.time]
            if overtakers and not _may_overlap(history, start, overtakers):
                details = f"{call} starts after {len(overtakers)} later calls in {start.process}"
                yield Finding("calls start out of order", call.actors, details)


def _may_overlap(history: History, start: Entry, overtakers: list[Entry]) -> bool:
    """Return True if a handler may have begun before these others, and has only logged that late."""
    if start.is_limited or len(overtakers) > MOST_OVERTAKERS:
        return False
    first_time = min(other.time for other in overtakers)
    frozen_s = sum(
        fault.seconds
        for fault in history.faults_of(start.callee)
        if fault.kind == "freeze" and first_time - 1 < fault.time < start.time
    )
    return start.time - first_time - frozen_s < MOST_LEAD_S


def check_concurrency(history: History) -> Iterator[Finding]:
    """With `concurrency=1`, the handlers of a channel never overlap."""
    running: Counter[str] = Counter()
    steps = [entry for entry in history["start"] + history["return"] if entry.is_limited]
    for entry in sorted(steps, key=lambda entry: entry.time):
        running[entry.process] += 1 if entry.what == "start" else -1
        if running[entry.process] > 1:
            yield Finding("limited tasks overlap", entry.callee, f"{entry.id} in {entry.process}")


# ---- events


def check_events(history: History) -> Iterator[Finding]:
    """Events arrive once and in order, or else their subscriber is warned."""
    for source, subscriber in itertools.permutations(ACTORS, 2):
        for channel in EVENT_PAUSES_S:
            yield from _Subscription(history, source, subscriber, channel).check()


class _Subscription:
    """The events of one channel at one subscriber, over all processes of both actors."""

    def __init__(self, history: History, source: str, subscriber: str, channel: str) -> None:
        self._history = history
        self._source = source
        self._subscriber = subscriber
        self._name = f"{source}/node.{channel}"
        self._emitted = [
            event
            for event in history["emit"]
            if (actor_of(event.id), event.channel) == (source, channel) and event.is_wanted
        ]
        self._received = [
            event
            for event in history["receive"]
            if (actor_of(event.id), actor_of(event.process), event.channel) == (source, subscriber, channel)
        ]
        self._arrival_times = {event.id: event.time for event in self._received}
        self._warnings = [
            warning
            for warning in history["warning"]
            if actor_of(warning.process) == subscriber and re.search(f"missed.* {self._name}", warning.text)
        ]

    def _finding(self, rule: str, details: str = "", *, is_violation: bool = True) -> Finding:
        text = f"{self._name} at {self._subscriber} {details}".strip()
        return Finding(rule, self._source + self._subscriber, text, is_violation)

    def check(self) -> Iterator[Finding]:
        places = {event.id: place for place, event in enumerate(self._emitted)}
        order = [places[event.id] for event in self._received if event.id in places]
        if order != sorted(set(order)):
            yield self._finding("events arrive twice or out of order")
        if not all(event.is_wanted for event in self._received):
            yield self._finding("an event arrives against its handler's condition")
        if not any(event.is_last and event.id in self._arrival_times for event in self._emitted):
            yield self._finding(DEAD_SUBSCRIPTION)
        is_disturbed = any(map(self._history.faults_of, (self._source, self._subscriber, BROKER)))
        if self._warnings and not is_disturbed:
            yield self._finding("an undisturbed subscriber is warned")
        warned_events = 0
        for gap in self._gaps():
            later_events = self._emitted[places[gap[-1].id] :]
            later_arrivals = [each for each in later_events if each.id in self._arrival_times]
            finding = self._judge_gap(gap, later_arrivals)
            is_countable = any(each.process == gap[0].process for each in later_arrivals)
            if finding.rule == WARNED and is_countable:
                warned_events += len(gap)
            yield finding
        counts = [re.search(r"has missed (\d+)", warning.text) for warning in self._warnings]
        are_all_exact = None not in counts
        if are_all_exact and sum(int(count[1]) for count in counts) < warned_events:
            yield self._finding("the warnings count too few events", f"lacks {warned_events}")

    def _gaps(self) -> list[list[Entry]]:
        """Return each series of events of one process that have not arrived."""
        series = itertools.groupby(
            self._emitted, lambda event: (event.process, event.id in self._arrival_times)
        )
        return [list(events) for (_, has_arrived), events in series if not has_arrived]

    def _judge_gap(self, gap: list[Entry], later_arrivals: list[Entry]) -> Finding:
        history, first = self._history, gap[0]
        details = f"lacks {len(gap)} from {first.id}"
        if any(warning.time > first.time for warning in self._warnings):
            return self._finding(WARNED, details, is_violation=False)
        subscribers = history.processes_of(self._subscriber)
        has_met_source = any(
            history.start_time(process) < first.time
            and history.end_time(process) > history.start_time(first.process)
            for process in subscribers
        )
        if not has_met_source:
            return self._finding("a new source takes its subscriber for new", details, is_violation=False)
        is_source_back = any(event.process == first.process for event in later_arrivals)
        has_source_ended = not (is_source_back or history.is_alive(first.process))
        has_restarted = any(history.start_time(each) > first.time for each in subscribers)
        if has_source_ended and has_restarted:
            return self._finding("events are missed, and both ends are gone", details, is_violation=False)
        return self._finding("events are missed without a warning", details)


# ---- restarts with other code


def is_refusal(end: Entry) -> bool:
    """Return True if a call has failed because its callee lacks that channel."""
    return end.error.startswith("ChannelNotFoundError")


def _last_code(history: History) -> dict[str, Entry]:
    """Return the code of each actor's last process."""
    return {actor_of(code.process): code for code in history["code"] if history.is_alive(code.process)}


def check_outcomes_of_edited_calls(history: History) -> Iterator[Finding]:
    """The last calls end as on a new broker, and an earlier task fails only if some code lacks it."""
    last_code = _last_code(history)
    for call in history.calls:
        request = call.request
        for end in call.ends:
            if end.time > history.end_time(end.process):
                continue
            details = f"{call} of {request.channel}: {end.error or 'a result'}"
            codes = [code for code in history["code"] if actor_of(code.process) == request.callee]
            # A process that is killed early may have changed its queues, and yet have logged nothing.
            is_code_known = len(codes) == int(codes[-1].process[1:])
            is_always_served = all(code.channels[request.channel] == request.kind for code in codes)
            if request.is_last and request.callee in last_code:
                is_served = last_code[request.callee].channels[request.channel] == request.kind
                if bool(end.error) if is_served else not is_refusal(end):
                    yield Finding("a call ends unlike on a new broker", call.actors, details)
            elif call.is_task and end.error and is_always_served and is_code_known:
                yield Finding("a task fails", call.actors, details)
            elif is_refusal(end):
                yield Finding("a call is refused by other code", call.actors, details, False)


def check_events_of_edited_sources(history: History) -> Iterator[Finding]:
    """Each declared handler hears a source that has its event: from its first one, if that started later."""
    last_code = _last_code(history)
    received = {(event.process, event.id) for event in history["receive"]}
    for source, subscriber in itertools.permutations(last_code.values(), 2):
        actors = actor_of(source.process) + actor_of(subscriber.process)
        is_later = history.start_time(subscriber.process) < _last_exit_time(history, actors[0])
        for channel in (name for name, kind in source.channels.items() if kind == "event"):
            details = f"{channel} of {source.process} at {subscriber.process}"
            emitted = [
                each for each in history["emit"] if (each.process, each.channel) == (source.process, channel)
            ]
            heard = [each for each in emitted if (subscriber.process, each.id) in received]
            if not any(each.is_last for each in heard):
                yield Finding(DEAD_SUBSCRIPTION, actors, details)
            elif is_later and heard[0] is not emitted[0] and not any(map(history.has_disturbed_link, actors)):
                yield Finding("the first events of a later source are missed", actors, details)


def _last_exit_time(history: History, actor: str) -> float:
    return max((each.time for each in history["exit"] if actor_of(each.process) == actor), default=-math.inf)


# ---- processes


def check_processes(history: History) -> Iterator[Finding]:
    """Payloads are whole, and no fault makes RoleML's own code fail."""
    for entry in history["damage"]:
        actors = actor_of(entry.id) + actor_of(entry.process)
        yield Finding("a payload is damaged", actors, f"{entry.id} in {entry.process}")
    for entry in history["warning"]:
        if "Traceback" in entry.text and entry.time < history.end_time(entry.process):
            lines = entry.text.splitlines()
            details = f"{entry.process}: {lines[0]} ... {lines[-1]}"
            yield Finding("a traceback is logged", actor_of(entry.process), details)
    ended = {fault.process for fault in history["fault"] if fault.kind in ENDING_FAULTS}
    for entry in history["exit"]:
        has_started = history.start_time(entry.process) < math.inf  # a start needs the broker
        if has_started and entry.process not in ended:
            yield Finding(
                "a process exits by itself", actor_of(entry.process), f"{entry.process}: {entry.code}"
            )


def check_leftovers(history: History) -> Iterator[Finding]:
    """Memory is bounded, and finished work leaves nothing behind."""
    latest = {actor_of(entry.process): entry for entry in history["inspection"]}
    for actor, found in latest.items():
        inspections = [entry for entry in history["inspection"] if actor_of(entry.process) == actor]
        if all(entry.backlogs for entry in inspections[-2:]):  # else a message was only on its way
            yield Finding("messages are left in a queue", actor, str(found.backlogs))
        if found.peak_mb > MOST_PEAK_MB:
            yield Finding("a process takes too much memory", actor, f"{actor}: {found.peak_mb} MB")
        has_extra_files = found.temporary_files > _count_broken_uploads(history, actor)
        if found.threads > MOST_THREADS or found.idle_mb > MOST_IDLE_MB or has_extra_files:
            details = f"{found.threads} threads, {found.idle_mb} MB, {found.temporary_files} files"
            yield Finding("threads, memory or files are left", actor, f"{found.process}: {details}")


def _count_broken_uploads(history: History, callee: str) -> int:
    """Count the large tasks that their dead callers have sent in part. A callee keeps these for an hour."""
    return sum(
        KINDS[call.request.kind].request_bytes > CHUNK_BYTES and not history.is_alive(call.request.process)
        for call in history.calls
        if call.request.callee == callee and not call.starts
    )
