"""The problems of a hub. `status --strict`, `devices --attention` and `prometheus` all use this list."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from enum import Enum, Flag, auto
from typing import NamedTuple

from roleml.hub.common.messages import OUTSIDE_HOURS, TIME_IS_UP, DeviceView, Overview, RunView
from roleml.hub.common.reasons import has_missed_start
from roleml.hub.common.status_text import (
    abbreviate_names,
    describe_data_problem,
    failure_cause,
    preliminary_purpose,
)
from roleml.monitoring.problems import DAY_S, certificate_warnings

#: The time for which the bad end of a run is a problem.
RECENT_S = 3600
#: The longest time for which a site is failing after a run's end. Its submitter may never send another run.
FAILING_S = 7 * DAY_S
FAILED_STATES = ("failed", "refused")


class Effect(Flag):
    """The places in which a problem counts."""

    #: It fails `status --strict`.
    STRICT = auto()
    #: `devices --attention` lists its site.
    ATTENTION = auto()
    ALERT = auto()


class Code(Enum):
    """A kind of problem, with its name in the metrics and its effects.

    Scripts and alert rules rely on the causes of `STRICT` and `ATTENTION`, so those must not change.
    """

    HUB_PAUSED = "hub-paused", Effect.STRICT | Effect.ALERT
    CERTIFICATE_EXPIRING = "certificate-expiring", Effect.STRICT | Effect.ALERT
    RUN_HANGING = "run-hanging", Effect.STRICT | Effect.ALERT
    RUN_FAILED = "run-failed", Effect.ALERT
    RUN_NOT_STARTED = "run-not-started", Effect.ALERT
    SITE_OFFLINE = "site-offline", Effect.STRICT | Effect.ATTENTION | Effect.ALERT
    SITE_PAUSED = "site-paused", Effect.STRICT | Effect.ATTENTION | Effect.ALERT
    #: Runs go on without the site's work, so no other alert tells of its failure.
    SITE_FAILING = "site-failing", Effect.ATTENTION | Effect.ALERT
    #: any other failure or refusal that is not resolved
    SITE_FAILED_OR_REFUSED = "site-failed-or-refused", Effect.ATTENTION
    SITE_NOT_JOINED = "site-not-joined", Effect.ATTENTION
    MODEL_MISSING = "model-missing", Effect.ATTENTION
    DATA_PROBLEM = "data-problem", Effect.ATTENTION
    OLD_VERSION = "old-version", Effect.ATTENTION
    KEY_NOT_ACCEPTED = "key-not-accepted", Effect.ATTENTION
    KEY_RULE_DIFFERS = "key-rule-differs", Effect.ATTENTION
    APPROVAL_PENDING = "approval-pending", Effect.ATTENTION

    def __init__(self, label: str, effects: Effect) -> None:
        self.label = label
        self.fails_strict = Effect.STRICT in effects
        self.needs_attention = Effect.ATTENTION in effects
        self.alerts = Effect.ALERT in effects


class Problem(NamedTuple):
    """A problem of a site, of a run, or of the whole hub. Sites with the same problem have the same text."""

    code: Code
    text: str
    site: str = ""
    run: int | None = None


def hub_problems(overview: Overview, certificates: Mapping[str, float], now: float) -> list[Problem]:
    """Return all problems that a user may see. `certificates` has the end of each certificate by holder."""
    problems = [problem for run in overview.runs for problem in _run_problems(run, now)]
    if _is_fault(overview.paused):
        problems.append(Problem(Code.HUB_PAUSED, f"paused: {overview.paused}"))
    failing = _failing_sites(overview.devices, overview.runs, now)
    for site in overview.all_devices:
        problems += site_problems(site, is_failing=site.name in failing)
    if certificate_warnings(certificates):
        problems.append(Problem(Code.CERTIFICATE_EXPIRING, "a certificate expires soon"))
    return problems


def site_problems(site: DeviceView, *, is_failing: bool = False) -> Iterator[Problem]:
    """Yield the problems of a site. Only the runs tell whether it `is_failing`: see `Code.SITE_FAILING`."""

    def problem(code: Code, text: str) -> Problem:
        return Problem(code, text, site.name)

    failure = site.last_failure
    if failure is not None and not failure.is_resolved:
        code = Code.SITE_FAILING if is_failing else Code.SITE_FAILED_OR_REFUSED
        verb = "refused" if failure.is_refusal else "failed in"
        yield problem(code, f"{verb} run {failure.run}: {failure_cause(failure)}")
    for model in site.models:
        if model.problem:
            text = f"is missing '{model.owner}/{model.name}' from run {model.offered}: {model.problem}"
            yield problem(Code.MODEL_MISSING, text)
    for report in site.data_problems:
        yield problem(Code.DATA_PROBLEM, describe_data_problem(report))
    if site.state == "paused" and _is_fault(site.detail):
        yield problem(Code.SITE_PAUSED, f"paused: {site.detail}")
    if site.warning:
        yield problem(Code.OLD_VERSION, site.warning)
    if site.unaccepted_keys:
        text = f"has not accepted the key of {abbreviate_names(site.unaccepted_keys)}"
        yield problem(Code.KEY_NOT_ACCEPTED, text)
    if site.has_other_key_rule:
        text = "is excluded from runs because its 'verify_keys' differs from the other sites"
        yield problem(Code.KEY_RULE_DIFFERS, text)
    for run in site.unapproved_runs:
        yield Problem(Code.APPROVAL_PENDING, f"run {run} is waiting for its owner's approval", site.name, run)
    if site.state == "invited":
        yield problem(Code.SITE_NOT_JOINED, "has not joined")
    if site.state == "offline":
        is_long = (site.offline_s or 0) > DAY_S
        yield problem(Code.SITE_OFFLINE, "offline for more than a day" if is_long else "offline")


def end_time(run: RunView) -> float:
    """Return the time of a run's end. For a hub up to 1.3.0, it is early by the run's time in the queue."""
    return run.ended or (run.submitted or 0.0) + run.seconds


def _run_problems(run: RunView, now: float) -> Iterator[Problem]:
    def problem(code: Code, text: str) -> Problem:
        return Problem(code, f"run {run.number} {text}", run=run.number)

    if run.hanging:
        yield problem(Code.RUN_HANGING, f"seems to hang on {abbreviate_names(run.hanging)}")
    is_recent = now - end_time(run) < RECENT_S
    if is_recent and run.state in FAILED_STATES:
        yield problem(Code.RUN_FAILED, "has failed or was refused")
    if is_recent and run.state == "stopped" and has_missed_start(run.reason):
        yield problem(Code.RUN_NOT_STARTED, "did not start in time")


def _is_fault(pause: str) -> bool:
    """Return True if a machine has paused for any reason but its `hours`."""
    return bool(pause) and not pause.startswith(OUTSIDE_HOURS)


def _failing_sites(sites: Sequence[DeviceView], runs: Sequence[RunView], now: float) -> set[str]:
    """Return the sites that have failed in a run that went on, and have not worked for its submitter since.

    A run that has failed has its own alert. Whoever has stopped a run knows about it.
    """
    failed_in = _sites_by_failed_run(sites)
    trained_in: dict[int, set[str]] = {}
    for site in sites:
        if site.last_trained is not None:
            trained_in.setdefault(site.last_trained.run, set()).add(site.name)
    failing_by_owner: dict[str, set[str]] = {}
    for run in sorted(runs, key=lambda each: each.number):
        failing = failing_by_owner.setdefault(run.owner, set())
        failing -= trained_in.get(run.number, set())
        if run.state == "finished" and not preliminary_purpose(run):  # that may work while training fails
            failing -= set(run.hosts.values()) - run.refusals.keys()
        if run.state == "running" or (run.state == "finished" and now - end_time(run) < FAILING_S):
            crashed = failed_in.get(run.number, set()) & run.refusals.keys()
            failing |= crashed | run.failures.keys()
    return {name for names in failing_by_owner.values() for name in names}


def _sites_by_failed_run(sites: Sequence[DeviceView]) -> dict[int, set[str]]:
    """Return the sites by the run of their last error. A refusal or a time limit is the owner's choice."""
    found: dict[int, set[str]] = {}
    for site in sites:
        failure = site.last_failure
        if failure is not None and not failure.is_refusal and not failure.reason.startswith(TIME_IS_UP):
            found.setdefault(failure.run, set()).add(site.name)
    return found
