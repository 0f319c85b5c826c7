"""The actors of a run, from their creation to their stop, under the control of this process."""

from __future__ import annotations

import logging
import os
import threading
import time
import uuid
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from functools import partial

from roleml.core.actor import rng_state
from roleml.core.builders.errors import ConfigError, Problem, Problems
from roleml.core.builders.role import RoleBuilder
from roleml.core.logs import logged_warnings
from roleml.experiments.checks.result import result_problem
from roleml.experiments.commands import conduct, conductor_of
from roleml.experiments.experiment import CONDUCTOR, Experiment
from roleml.experiments.outcome import Outcome
from roleml.experiments.unfinished import RunEndedError
from roleml.library.recorder.record import Record
from roleml.messaging.stats import Sent
from roleml.shared.executors import shared_pool
from roleml.shared.importing import importing_from
from roleml.shared.interruptions import Interruptions
from roleml.shared.waiting import take
from roleml.simulation.main_process.all_hosts import Hosts, describe_failed_run

logger = logging.getLogger("roleml.simulation")

_WAITS_AFTER_FAILURE = (
    "%s/%s has failed with %s: %s; the run waits for the other roles, and then fails. With --strict, it ends "
    "immediately"
)


def execute(
    experiment: Experiment,
    record: Record,
    broker: str | None = None,
    *,
    keep_metrics: bool,
    on_hosts: Callable[[Hosts], object] = lambda hosts: None,
    stop_timeout_s: float | None = None,
    strict: bool = False,
) -> Outcome:
    """Build, run and stop the actors of a validated experiment, and return the outcome.

    `on_hosts` is called after the actors were built, and before they start. `Hosts` describes the other
    arguments.
    """
    logged_warnings.clear()
    url = broker or f"embedded://simulation-{uuid.uuid4().hex}"
    with (
        Interruptions() as interruptions,
        importing_from(experiment.sources),
        _RestoredProcessState(),
        record as written,
        Hosts(
            experiment,
            url,
            written,
            keep_metrics=keep_metrics,
            stop_timeout_s=stop_timeout_s,
            strict=strict,
        ) as hosts,
        ExitStack() as before_cleanup,
    ):
        before_cleanup.callback(interruptions.hold)
        on_hosts(hosts)
        if not hosts.bare:
            _check_result_role(experiment, hosts)
        if experiment.conducted:
            conductor = conductor_of(hosts.here.processes[CONDUCTOR].actor)
            hosts.start()
            logger.info("all %d actors have started", len(hosts.names))
            if hosts.bare:
                conductor.take_charge()
                conductor.deploy(experiment.run_spec())
                _check_result_role(experiment, hosts)
            hosted = hosts.roles()
            roles = sum(map(len, hosted.values())) + hosts.grouped_role_count - 1  # without the Conductor
            runners = [name for name, own in hosted.items() if any(own.values())]
            del hosted  # it has an entry for each client
            hosts.begin()
            if hosts.why_separate:
                logger.info("each client is a separate actor, since %s", hosts.why_separate)
            wait = partial(_wait_for_runs, hosts) if experiment.clock == "virtual" else None
            outcome = hosts.watch(
                lambda: conduct(
                    experiment,
                    conductor,
                    roles,
                    hosts.sent,
                    ask=hosts.reports_of,
                    actors=runners,
                    wait=wait,
                    actor_count=len(hosts.names),
                )
            )
        else:
            outcome = hosts.watch(lambda: run_until_returned(hosts, hosts.begin, hosts.sent, strict=strict))
        if experiment.result_role is not None:
            outcome = replace(outcome, result=hosts.result_of(experiment.result_role))
        entries = sorted(hosts.metrics(), key=lambda entry: entry.time)
        rows = [entry.to_row() for entry in entries]
    return replace(
        outcome,
        failures=tuple(map(str, hosts.failures())),
        metrics=rows,
        warnings=hosts.warnings(),
        why_separate=hosts.why_separate,
        workers_note=hosts.workers_note,
    )


def _check_result_role(experiment: Experiment, hosts: Hosts) -> None:
    """Raise ConfigError if `experiment.result` names a role that is missing, or has no `run()`."""
    role = experiment.result_role
    if role is not None and (text := result_problem(role, hosts.roles())):
        problems = Problems(experiment.marks)
        problems.add(("experiment", "result"), text, at_value=True)
        problems.raise_if_any()


def _wait_for_runs(hosts: Hosts, awaited: Collection[tuple[str, str]]) -> None:
    """Return when `run()` of these roles has returned, or one has failed. A poll would hide a deadlock."""
    left = set(awaited)
    while left:
        name, role, error = take(hosts.returned)
        if error is not None:
            return
        left.discard((name, role))


class _RestoredProcessState(AbstractContextManager[None]):
    """A context that restores the working folder, random state, task limit and presets of this process.

    If several runs overlap, that happens after the last one.
    """

    _lock = threading.Lock()
    _runs = 0
    _before = ExitStack()

    def __enter__(self) -> None:
        with _RestoredProcessState._lock:
            _RestoredProcessState._runs += 1
            if _RestoredProcessState._runs == 1:
                _RestoredProcessState._before.callback(os.chdir, os.getcwd())
                _RestoredProcessState._before.callback(rng_state.restore, rng_state.capture())
                _RestoredProcessState._before.callback(setattr, shared_pool(), "limit", shared_pool().limit)
                _RestoredProcessState._before.enter_context(RoleBuilder.restoring_presets())

    def __exit__(self, *_: object) -> None:
        with _RestoredProcessState._lock:
            _RestoredProcessState._runs -= 1
            if _RestoredProcessState._runs == 0:
                _RestoredProcessState._before.close()


def run_until_returned(
    hosts: Hosts, begin: Callable[[], object], end: Callable[[], Sent], *, strict: bool = False
) -> Outcome:
    """Run an experiment without a Conductor: start its actors, and wait for ``run()`` of all roles.

    `begin` is called before the start, and `end` returns the traffic for the outcome. If a role fails, the
    others continue, unless the run is `strict`. It then raises RunEndedError.
    """
    roles = hosts.roles()
    running = {(name, role) for name, own in roles.items() for role, runs in own.items() if runs}
    if not running:
        text = "no role of any of these actors is Runnable, so the experiment would never end"
        raise ConfigError(Problem((), text, ConfigError))
    begin()
    began_s = time.monotonic()
    hosts.start()
    failure: tuple[str, BaseException] | None = None
    while running:
        name, role, error = take(hosts.returned)
        running.discard((name, role))
        if error is not None and failure is None:
            failure = describe_failed_run(name, role, error), error
            if strict:
                break
            if running:
                logger.warning(_WAITS_AFTER_FAILURE, name, role, type(error).__name__, error)
    if failure is not None:
        text, error = failure
        raise RunEndedError(text) from error
    seconds = time.monotonic() - began_s
    messages, nbytes = end()
    return Outcome(None, seconds, len(roles), sum(map(len, roles.values())), nbytes, messages)
