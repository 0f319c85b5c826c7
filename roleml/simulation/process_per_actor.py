"""A run of an experiment with each actor in its own process, and the Conductor in this one."""

from __future__ import annotations

import os
import sys
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import chain
from pathlib import Path
from typing import cast

from roleml.core.actor.actor import Actor
from roleml.core.actor.native import NATIVE_ROLE_NAME
from roleml.core.builders.keys import ActorBootstrapSpec
from roleml.core.context import RoleInstanceID
from roleml.core.logs import logged_warnings
from roleml.core.role.types import ErrorHandlingStrategy
from roleml.experiments.commands import conduct, conductor_of
from roleml.experiments.experiment import CONDUCTOR, Experiment
from roleml.experiments.lifecycle import as_run
from roleml.experiments.outcome import Outcome, total, total_in
from roleml.experiments.unfinished import RunEndedError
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


def run_apart(
    experiment: Experiment,
    broker: str,
    record: Path | Run | None = None,
    on_progress: OnProgress | None = None,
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
    return as_run(experiment, record, partial(_execute, broker=broker, on_progress=on_progress))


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
    if experiment.devices:
        raise CommandError("device profiles work only within one process; remove --processes")


@contextmanager
def _one_thread() -> Iterator[None]:
    """Let new processes compute in one thread, as other simulations do. The last bits depend on it."""
    names = [] if "OMP_NUM_THREADS" in os.environ else ["OMP_NUM_THREADS"]
    os.environ.update(dict.fromkeys(names, "1"))
    try:
        yield
    finally:
        for name in names:
            del os.environ[name]


def _execute(
    experiment: Experiment, record: Path | None, *, broker: str, on_progress: OnProgress | None
) -> Outcome:
    names = [*experiment.actor_names, CONDUCTOR]
    configs = [cast(ActorBootstrapSpec, experiment.actor_config(name)) for name in names]

    logged_warnings.clear()
    warned: list[str] = []

    def report(line: str) -> None:
        sys.stderr.write(f"{line}\n")

    session = running_apart(
        configs, CONDUCTOR, broker, report, before_start=lambda actors: conductor_of(actors[CONDUCTOR])
    )
    with (
        _one_thread(),
        importing_from(experiment.sources),
        # as a session of the Conductor, the recorder needs no broker user of its own
        recorded(broker, record, on_progress, name=new_session(CONDUCTOR)) as recording,
        session as actors,
    ):
        conductor = conductor_of(actors[CONDUCTOR])

        def end() -> Sent:
            recording.finish()
            others = [RoleInstanceID(name, NATIVE_ROLE_NAME) for name in experiment.actor_names]
            theirs = conductor.call_group(others, "get-sent", on_error=ErrorHandlingStrategy.IGNORE)
            told = conductor.call_group(others, "get-warnings", on_error=ErrorHandlingStrategy.IGNORE)
            warned.extend(text for _, texts in told for text in texts)
            return total([actors[CONDUCTOR].sent, *(each for _, each in theirs)])

        outcome = conduct(
            experiment,
            conductor,
            sent=end,
            begin=lambda: recording.follow(names),
            ask=actors[CONDUCTOR].reports_of,
            actors=names,
        )
        return replace(outcome, warnings=list(dict.fromkeys(chain(logged_warnings.texts(), warned))))


def execute_actor_list(
    experiment: Experiment,
    folder: Path,
    broker: str,
    on_progress: OnProgress | None,
    report: Callable[[str], object],
) -> Outcome:
    """Run a list of actors in separate processes, until `run()` has returned in the actor `conductor`.

    That actor starts last, in this process. The run is recorded in `folder`. `report` gets a line for each
    process that ends.

    Raises:
        EndedTooEarlyError: one of the actors could not start.
        RunEndedError: `run()` has raised an error, which is the cause.
    """
    names = experiment.actor_names
    configs = experiment.config["profiles"]
    errors_by_role: Future[dict[str, BaseException]] = Future()
    recording: Recording | Unrecorded = Unrecorded()
    with _one_thread(), ExitStack() as stack:

        def before_start(actors: Mapping[str, Actor]) -> None:
            # The actors of a process share connections, which the management pages show under the name of
            # the first actor. So the recorder is built after the conductor.
            nonlocal recording
            recording = stack.enter_context(Recording(broker, folder, on_progress=on_progress))
            recording.follow(names)
            when_all_returned(actors[CONDUCTOR], errors_by_role.set_result)

        with running_apart(configs, CONDUCTOR, broker, report, before_start) as actors:
            began_s = time.monotonic()
            try:
                errors = first_result(errors_by_role)
            finally:
                # this cancels its task, for whose clients a stopping server would otherwise wait
                cast(Conductor, actors[CONDUCTOR].roles[CONDUCTOR]).stop()
            for role, error in errors.items():
                raise RunEndedError(f"run() of {CONDUCTOR}/{role} failed: {error}") from error
            seconds = time.monotonic() - began_s
            recording.finish()
            sent = total_in(actors[CONDUCTOR].reports_of(names))
    roles = sum(len(config["roles"]) for config in configs)
    return Outcome(None, seconds, len(names), roles, sent.nbytes, sent.messages)
