"""A run of an experiment with each actor in its own process, and the Conductor in this one."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import cast

from roleml.core.actor.actor import Actor, failures_of
from roleml.core.actor.failures import FailureReport, HandlerFailure, unnoticed_failures
from roleml.core.actor.native import NATIVE_ROLE_NAME
from roleml.core.builders.keys import ActorBootstrapSpec
from roleml.core.context import RoleInstanceID
from roleml.core.executions import STOP_TIMEOUT_S
from roleml.core.logs import logged_warnings
from roleml.core.role.types import ErrorHandlingStrategy
from roleml.experiments.commands import conduct, conductor_of
from roleml.experiments.experiment import CONDUCTOR, Experiment
from roleml.experiments.lifecycle import as_run
from roleml.experiments.outcome import Outcome, total
from roleml.experiments.unfinished import RunEndedError, require_no_failures
from roleml.hosting.foreground import when_all_returned
from roleml.hosting.session import running_apart
from roleml.library.conductor.base import Conductor
from roleml.library.recorder.progress import OnProgress
from roleml.library.recorder.recording import Recording, Unrecorded, recorded
from roleml.messaging.observers import new_session
from roleml.messaging.stats import Sent
from roleml.runs.run import Run
from roleml.shared.importing import importing_from
from roleml.shared.usage import CommandError
from roleml.shared.waiting import first_result
from roleml.simulation.worker_processes.starting import require_process_support


def run_apart(
    experiment: Experiment,
    broker: str,
    record: Path | Run | None = None,
    on_progress: OnProgress | None = None,
    *,
    strict: bool = False,
    stop_timeout_s: float = STOP_TIMEOUT_S,
) -> Outcome:
    """Run an experiment over a broker that connects processes, and stop all processes at the end.

    Raises:
        CommandError: the broker is the embedded one; there is no Conductor; or there are workers, a
            stack or device profiles.
        EndedTooEarlyError: one of the actors could not start.
        AbsentError, DeploymentError: see `Conductor.configure`.
        Exception: the errors of `roleml.simulation.entry_point.run`.
    """
    require_separable(experiment)
    execute = partial(
        execute_in_processes,
        broker=broker,
        on_progress=on_progress,
        strict=strict,
        stop_timeout_s=stop_timeout_s,
    )
    return as_run(experiment, record, execute)


def require_separable(experiment: Experiment) -> None:
    """Raise CommandError if the actors of an experiment cannot have their own processes."""
    if not experiment.conducted:
        raise CommandError(
            "--processes needs a run configuration, and this is a list of actors; run it with "
            f"'roleml batch {experiment.path.name} --exit-when-done'"
        )
    if experiment.workers > 1 or experiment.remote_workers:
        raise CommandError(
            "with --processes, each actor has its own process, so there are no workers; remove one of the two"
        )
    if experiment.stack > 1:
        raise CommandError(
            "models are trained at once only within one process; remove --processes or the stack"
        )
    if experiment.clock == "virtual":
        raise CommandError("the virtual clock works only within one process; remove --processes")
    if experiment.start_within_s is not None:
        raise CommandError(
            "only simulated actors start at random times; remove --processes or --start-within"
        )
    if experiment.devices:
        raise CommandError("device profiles work only within one process; remove --processes")
    if experiment.result_role is not None:
        raise CommandError("with --processes, run() cannot return the result; remove --processes or 'result'")
    require_process_support(experiment)


@contextmanager
def _one_thread_in_children() -> Iterator[None]:
    """Let new processes compute in one thread, as other simulations do. The last bits depend on it."""
    if "OMP_NUM_THREADS" in os.environ:
        yield
        return
    os.environ["OMP_NUM_THREADS"] = "1"
    try:
        yield
    finally:
        del os.environ["OMP_NUM_THREADS"]


def execute_in_processes(
    experiment: Experiment,
    record: Path | None,
    *,
    broker: str,
    on_progress: OnProgress | None,
    report: Callable[[str], object] = lambda line: sys.stderr.write(f"{line}\n"),
    strict: bool = False,
    stop_timeout_s: float = STOP_TIMEOUT_S,
) -> Outcome:
    """Run each actor of a prepared experiment in its own process, and the actor `conductor` in this one.

    A run configuration ends with its last command. A list of actors ends when `run()` has returned in the
    actor `conductor`, which starts last.

    Args:
        record: the folder in which the run is recorded, if any.
        report: gets a line for each process that ends.
        strict: see `roleml.simulation.run`.
        stop_timeout_s: the time for each actor's handlers to finish when it stops.

    Raises:
        EndedTooEarlyError: one of the actors could not start.
        RunEndedError: `run()` of a role has raised an error, which is the cause.
    """
    if experiment.conducted:
        configs = [experiment.actor_config(name) for name in (*experiment.actor_names, CONDUCTOR)]
    else:
        configs = experiment.config["profiles"]
    names = [config["name"] for config in configs]
    recording: Recording | Unrecorded = Unrecorded()
    errors_by_role: Future[dict[str, BaseException]] = Future()
    actor_warnings: list[str] = []
    logged_warnings.clear()

    def start_recording(actors: Mapping[str, Actor]) -> None:
        """Add the recorder to this process, after the conductor was built and before it starts.

        The broker's pages show the connections of a process under the name of its first actor.
        """
        nonlocal recording
        # as a session of the conductor, the recorder needs no broker user of its own
        recording = stack.enter_context(recorded(broker, record, on_progress, name=new_session(CONDUCTOR)))
        if experiment.conducted:
            conductor_of(actors[CONDUCTOR])  # so that it does not begin to read the standard input
        else:
            recording.follow(names)
            when_all_returned(actors[CONDUCTOR], errors_by_role.set_result)

    def finish_recording() -> Sent:
        """Complete the record, collect the warnings of all actors, and return what they have sent."""
        recording.finish()
        others = [RoleInstanceID(name, NATIVE_ROLE_NAME) for name in names if name != CONDUCTOR]
        answers = conductor.call_group(others, "get-sent", on_error=ErrorHandlingStrategy.IGNORE)
        for _, texts in conductor.call_group(others, "get-warnings", on_error=ErrorHandlingStrategy.IGNORE):
            actor_warnings.extend(texts)
        return total([actor.sent, *(sent for _, sent in answers)])

    specs = cast(list[ActorBootstrapSpec], configs)
    with (
        _one_thread_in_children(),
        importing_from(experiment.sources),
        ExitStack() as stack,
        running_apart(
            specs, CONDUCTOR, broker, report, start_recording, stop_timeout_s=stop_timeout_s
        ) as actors,
    ):
        actor = actors[CONDUCTOR]
        conductor = cast(Conductor, actor.roles[CONDUCTOR])
        if experiment.conducted:
            conductor = conductor_of(actor)
            begin = partial(recording.follow, names)
            outcome = conduct(
                experiment, conductor, sent=finish_recording, begin=begin, ask=actor.reports_of, actors=names
            )
        else:
            seconds = _wait_for_conductor(conductor, errors_by_role)
            sent = finish_recording()
            roles = sum(len(config["roles"]) for config in configs)
            outcome = Outcome(None, seconds, len(names), roles, sent.nbytes, sent.messages)
        failures = tuple(map(str, _ask_for_failures(actor, conductor, names, strict=strict)))
        if strict:
            require_no_failures(failures)
        warnings = list(dict.fromkeys(chain(logged_warnings.texts(), actor_warnings)))
        return replace(outcome, warnings=warnings, failures=failures)


def _ask_for_failures(
    actor: Actor, conductor: Conductor, names: Iterable[str], *, strict: bool
) -> list[HandlerFailure]:
    """Return the unnoticed failures of all actors. A `strict` run lets running handlers finish first."""
    others = [RoleInstanceID(name, NATIVE_ROLE_NAME) for name in names if name != CONDUCTOR]
    args = {"wait_s": STOP_TIMEOUT_S if strict else 0.0}
    on_error = ErrorHandlingStrategy.RAISE_FIRST if strict else ErrorHandlingStrategy.KEEP
    answers = conductor.call_group(others, "get-failures", args, on_error=on_error)
    reports = [failures_of(actor).report(), *(each for _, each in answers if isinstance(each, FailureReport))]
    return unnoticed_failures(reports, reports)


def _wait_for_conductor(conductor: Conductor, errors_by_role: Future[dict[str, BaseException]]) -> float:
    """Wait for the end of the conductor's `run()`, and return the seconds. May raise RunEndedError."""
    began_s = time.monotonic()
    try:
        errors = first_result(errors_by_role)
    finally:
        conductor.stop()  # this cancels its task, for whose clients a stopping server would otherwise wait
    for role, error in errors.items():
        raise RunEndedError(f"run() of {CONDUCTOR}/{role} failed: {error}") from error
    return time.monotonic() - began_s
