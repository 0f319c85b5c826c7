"""The work of roles that outlasts the commands of an experiment: `run()`, and tasks that nobody awaits."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping
from typing import Any, NamedTuple

from roleml.experiments.configs import CONDUCTOR, MANAGER
from roleml.shared.deadline import Deadline
from roleml.shared.errors import RoleMLError
from roleml.shared.units import some_of

__all__ = ["Ask", "RunEndedError", "Wait", "await_runs", "check_finished", "running", "settled"]

logger = logging.getLogger("roleml.simulation")

#: Returns a report for each of these actors, an error if it is offline, or None if it does not answer.
Ask = Callable[[Collection[str]], Mapping[str, Any]]
#: Returns when `run()` of these pairs of actor and role may have returned.
Wait = Callable[[Collection[tuple[str, str]]], object]

#: The time for work to end after the last command.
GRACE_S = 1.0
#: The pause between two questions is a tenth of the time so far, within these limits.
_SHORTEST_PAUSE_S, _LONGEST_PAUSE_S = 0.01, 1.0
_IF_ENDLESS = ". If run() only returns at stop(), give the experiment a command that waits for the work"


class RunEndedError(RoleMLError, RuntimeError):
    """``run()`` of a role raised an error."""

    code = "RML-D003"


class _Run(NamedTuple):
    actor: str
    role: str
    running: bool
    #: true if the role has its own `stop()`, and so expects to be stopped
    stops: bool
    error: str | None

    def __str__(self) -> str:
        return f"{self.actor}/{self.role}"


def await_runs(
    ask: Ask, actors: Collection[str], say: Callable[[str], object], wait: Wait | None = None
) -> bool:
    """Wait until `run()` of all roles has returned. Return true if any role but the Conductor has one.

    Without `wait`, this asks at intervals.

    Raises:
        RunEndedError: `run()` of a role has failed, or the process of an awaited one has ended.
    """
    deadline, any_run, told = Deadline(), False, set[str]()
    while True:
        reports = ask(actors)
        runs = _runs(reports)
        any_run |= any((each.actor, each.role) != MANAGER for each in runs)
        for name, error in reports.items():
            if isinstance(error, Exception):
                raise RunEndedError(f"actor {name} has ended before run() of its roles: {error}")
        silent = {name for name, report in reports.items() if report is None}
        if not (actors := silent | {each.actor for each in runs if each.running}):
            return any_run
        if names := running(reports):
            endless = all(each.stops for each in runs if each.running)
            if (hint := _IF_ENDLESS if endless else "") not in told:
                say(f"waiting for run() of {names}; Ctrl-C stops the run{hint}")
                told.add(hint)
        deadline.report(logger, "waiting for run() of %s", names or some_of(sorted(actors)))
        if wait is None or silent:
            _pause(deadline)
        else:
            wait([(each.actor, each.role) for each in runs if each.running])


def settled(ask: Ask, actors: Collection[str]) -> Mapping[str, Any]:
    """Return the reports after the last command, once the work that is about to end has ended."""
    deadline = Deadline(GRACE_S)
    while True:
        reports = ask(actors)
        runs = _cut_off(_runs(reports))
        if deadline.exhausted or not (runs or _tasks(reports)):
            return reports
        _pause(deadline)


def running(reports: Mapping[str, Any]) -> str:
    """Name the roles other than the Conductor whose `run()` has not returned. Raises as `check_finished`."""
    return some_of([str(run) for run in _runs(reports) if run.running and (run.actor, run.role) != MANAGER])


def check_finished(reports: Mapping[str, Any]) -> None:
    """Warn of the work that the end of the last command cuts off. Raises RunEndedError for a failed run()."""
    if cut_off := _cut_off(_runs(reports)):
        logger.warning(
            "the run ends with its last command, before run() of %s has returned; remove the commands to "
            "wait for it, or give the role a stop() if it is meant to be stopped",
            some_of(cut_off),
        )
    if tasks := _tasks(reports):
        logger.warning(
            "the run ends with its last command, before the task %s has finished; let the command wait "
            "for it with result()",
            some_of(tasks),
        )


def _runs(reports: Mapping[str, Any]) -> list[_Run]:
    """Return the state of each `run()`. Raises RunEndedError if one has failed."""
    runs = [
        _Run(actor, role, bool(run.get("running")), bool(run.get("stops")), run.get("error"))
        for actor, report in reports.items()
        if isinstance(report, dict)
        for role, told in report["roles"].items()
        if isinstance(run := told.get("run"), dict)
    ]
    for each in runs:
        if each.error is not None:
            raise RunEndedError(f"run() of {each} failed: {each.error}")
    return runs


def _cut_off(runs: Collection[_Run]) -> list[str]:
    return [str(each) for each in runs if each.running and not each.stops]


def _tasks(reports: Mapping[str, Any]) -> list[str]:
    """Return the unfinished tasks that the Conductor has called."""
    report = reports.get(CONDUCTOR)
    pending = report.get("waiting_for", ()) if isinstance(report, dict) else ()
    return [each["target"] for each in pending if each["kind"] == "task" and each.get("role") == MANAGER[1]]


def _pause(deadline: Deadline) -> None:
    time.sleep(min(max(_SHORTEST_PAUSE_S, deadline.waited_s / 10), _LONGEST_PAUSE_S))
