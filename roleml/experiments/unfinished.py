"""The work of roles that outlasts the commands of an experiment: `run()`, and tasks that nobody awaits."""

from __future__ import annotations

import logging
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, NamedTuple

from roleml.experiments.configs import CONDUCTOR, MANAGER
from roleml.shared.deadline import Deadline
from roleml.shared.errors import RoleMLError
from roleml.shared.units import some_of

logger = logging.getLogger("roleml.simulation")

#: Returns a report for each of these actors, an error if it is offline, or None if it does not answer.
Ask = Callable[[Collection[str]], Mapping[str, Any]]
#: Returns when `run()` of these pairs of actor and role may have returned.
Wait = Callable[[Collection[tuple[str, str]]], object]

#: The time for work to end after the last command.
GRACE_S = 1.0
#: The number of failed handlers that a summary or an error names.
MOST_SHOWN_FAILURES = 20
#: The pause between two questions is a tenth of the time so far, within these limits.
_SHORTEST_PAUSE_S = 0.01
_LONGEST_PAUSE_S = 1.0
_IF_ENDLESS = ". If run() only returns at stop(), give the experiment a command that waits for the work"


class RunEndedError(RoleMLError, RuntimeError):
    """``run()`` of a role raised an error, or in a strict run a handler whose error nobody has read."""

    code = "RML-D003"


class _RunState(NamedTuple):
    """The state of one role's `run()` method, as its actor has reported it."""

    actor: str
    role: str
    running: bool
    #: true if the role has its own `stop()`, and so expects to be stopped
    stops: bool
    error: str | None

    def __str__(self) -> str:
        """Return "actor/role"."""
        return f"{self.actor}/{self.role}"


def await_runs(
    ask: Ask, actors: Collection[str], say: Callable[[str], object], wait: Wait | None = None
) -> bool:
    """Wait until `run()` of all roles has returned. Return True if any role but the Conductor has one.

    Args:
        ask: returns the status reports of the named actors.
        say: shows the user what is being waited for.
        wait: blocks until such a `run()` may have returned. Without it, the actors are polled.

    Raises:
        RunEndedError: `run()` of a role has failed, or the process of an awaited one has ended.
    """
    deadline = Deadline()
    any_run = False
    shown_hints = set[str]()
    while True:
        reports = ask(actors)
        runs = _run_states(reports)
        any_run |= any((run.actor, run.role) != MANAGER for run in runs)
        for name, error in reports.items():
            if isinstance(error, Exception):
                raise RunEndedError(f"actor {name} has ended before run() of its roles: {error}")
        silent = {name for name, report in reports.items() if report is None}
        actors = silent | {run.actor for run in runs if run.running}
        if not actors:
            return any_run
        names = running_roles(reports)
        if names:
            endless = all(run.stops for run in runs if run.running)
            hint = ""
            if endless:
                hint = _IF_ENDLESS
            if hint not in shown_hints:
                say(f"waiting for run() of {names}; Ctrl-C stops the run{hint}")
                shown_hints.add(hint)
        deadline.report(logger, "waiting for run() of %s", names or some_of(sorted(actors)))
        if wait is None or silent:
            _pause(deadline)
        else:
            wait([(run.actor, run.role) for run in runs if run.running])


def await_last_reports(ask: Ask, actors: Collection[str]) -> Mapping[str, Any]:
    """Poll the actors' status reports with `ask` until no work is unfinished, for at most `GRACE_S`.

    Return the last reports. This gives work that is about to end a moment after the last command.
    """
    deadline = Deadline(GRACE_S)
    while True:
        reports = ask(actors)
        runs = _unfinished_runs(_run_states(reports))
        if deadline.exhausted or not (runs or _unfinished_tasks(reports)):
            return reports
        _pause(deadline)


def running_roles(reports: Mapping[str, Any]) -> str:
    """Return a text that lists the roles whose `run()` is still running, given the actors' status reports.

    The Conductor is left out. Raises RunEndedError if a `run()` has failed.
    """
    return some_of(
        [str(run) for run in _run_states(reports) if run.running and (run.actor, run.role) != MANAGER]
    )


def check_finished(reports: Mapping[str, Any]) -> None:
    """Log a warning if the actors' status reports show unfinished work after an experiment's last command.

    Raises:
        RunEndedError: `run()` of a role has failed.
    """
    cut_off = _unfinished_runs(_run_states(reports))
    if cut_off:
        logger.warning(
            "the run ends with its last command, before run() of %s has returned; remove the commands to "
            "wait for it, or give the role a stop() if it is meant to be stopped",
            some_of(cut_off),
        )
    tasks = _unfinished_tasks(reports)
    if tasks:
        logger.warning(
            "the run ends with its last command, before the task %s has finished; let the command wait "
            "for it with result()",
            some_of(tasks),
        )


def first_failures(failures: Sequence[str]) -> list[str]:
    """Return the texts of `Outcome.failures` to show. A thousand clients may all fail in the same way."""
    left = len(failures) - MOST_SHOWN_FAILURES
    return [*failures[:MOST_SHOWN_FAILURES], *([f"and {left} more in the log"] if left > 0 else [])]


def require_no_failures(failures: Sequence[str]) -> None:
    """Raise RunEndedError for the `Outcome.failures` of a strict run, if there are any."""
    if failures:
        raise RunEndedError("\n".join(first_failures(failures)))


def _run_states(reports: Mapping[str, Any]) -> list[_RunState]:
    """Return the state of each role's `run()` in actors' status reports.

    Raises RunEndedError if one failed.
    """
    runs = []
    for actor, report in reports.items():
        if not isinstance(report, dict):
            continue
        for role, role_report in report["roles"].items():
            status = role_report.get("run")
            if not isinstance(status, dict):
                continue
            run = _RunState(
                actor, role, bool(status.get("running")), bool(status.get("stops")), status.get("error")
            )
            if run.error is not None:
                raise RunEndedError(f"run() of {run} failed: {run.error}")
            runs.append(run)
    return runs


def _unfinished_runs(runs: Collection[_RunState]) -> list[str]:
    """Return "actor/role" for each role whose `run()` is still running, and which has no `stop()`."""
    return [str(run) for run in runs if run.running and not run.stops]


def _unfinished_tasks(reports: Mapping[str, Any]) -> list[str]:
    """Return the targets of the tasks that the Conductor still awaits, given the actors' status reports."""
    report = reports.get(CONDUCTOR)
    if isinstance(report, dict):
        pending = report.get("waiting_for", ())
    else:
        pending = ()
    return [call["target"] for call in pending if call["kind"] == "task" and call.get("role") == MANAGER[1]]


def _pause(deadline: Deadline) -> None:
    """Sleep between two polls: for a tenth of the time waited so far, but between 10 ms and 1 s."""
    time.sleep(min(max(_SHORTEST_PAUSE_S, deadline.waited_s / 10), _LONGEST_PAUSE_S))
