"""A run of an experiment, with all actors in this process."""

from __future__ import annotations

import logging
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager, ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.actor.actor import BaseActor
from roleml.core.builders.errors import ConfigError, Problem, WrongTypeError
from roleml.core.builders.role import RoleBuilder
from roleml.core.context import Context
from roleml.core.logs import logged_warnings
from roleml.library.conductor.base import Conductor
from roleml.library.recorder.progress import OnProgress
from roleml.library.recorder.record import Record
from roleml.library.recorder.recording import Unrecorded, recorded
from roleml.messaging.stats import Sent
from roleml.runs.run import Run
from roleml.shared.executors import shared_pool
from roleml.shared.importing import importing_from
from roleml.shared.interruptions import Interruptions
from roleml.shared.waiting import take
from roleml.simulation.experiment import CONDUCTOR, Experiment
from roleml.simulation.host import total
from roleml.simulation.hosts import Hosts
from roleml.simulation.notebook import in_notebook, progress_in_notebook
from roleml.simulation.outcome import Outcome
from roleml.simulation.recorded_runs import as_run
from roleml.simulation.unfinished import Ask, RunEndedError, await_runs, check_finished, running, settled

__all__ = ["Outcome", "RunEndedError", "Unrecorded", "conduct", "conductor_of", "recorded", "run", "total"]

logger = logging.getLogger("roleml.simulation")


def run(
    experiment: Experiment,
    *,
    broker: str | None = None,
    record: Path | Run | None = None,
    on_progress: OnProgress | None = None,
    workers: int | None = None,
    keep_metrics: bool = True,
    verbose: bool = False,
) -> Outcome:
    """Run an experiment in this process and its workers, and stop all actors.

    The actors use their own embedded broker, or the one at ``broker``. With a Conductor, the run ends with
    the last command. If the experiment has no commands, the Conductor reads them from the standard input.
    Without a Conductor, or without any command, the run ends when ``run()`` of each role has returned.

    With ``record``, the run is written to that folder, as described by `begin_run`. Without ``keep_metrics``,
    the outcome has no metrics, and they need no memory. ``on_progress`` is called with the `Progress`: see
    `Record`. A notebook shows the progress and the warnings, and the log only with ``verbose``.

    With several ``workers``, actors with equal roles are distributed over this number of processes. The
    default is that of the experiment.

    Raises:
        ConfigError: there are errors in the configuration, or in a file or class that it names.
        CommandError, CheckpointError: see `begin_run`.
        RunEndedError: ``run()`` of a role raised an error.
        WorkerEndedError: a worker process ended too early.
        OSError: a worker process cannot be created, or the record or an element cannot be written.
        Exception: the error of a command.
    """
    if workers is not None:
        experiment = experiment.changed(workers=workers)
    execute = partial(
        _execute, broker=broker, on_progress=on_progress, keep_metrics=keep_metrics, verbose=verbose
    )
    return as_run(experiment, record, execute)


def _execute(
    experiment: Experiment,
    record: Path | None,
    *,
    broker: str | None,
    on_progress: OnProgress | None,
    keep_metrics: bool,
    verbose: bool,
) -> Outcome:
    if broker is None and record is None:
        experiment = experiment.with_defaults(log_remote=False)  # nobody can ask for the logs
    logged_warnings.clear()
    url = broker or f"embedded://simulation-{uuid.uuid4().hex}"
    if in_notebook() and not verbose:  # the notebook's own display has the warnings
        experiment = experiment.with_defaults(log_console_level="WARNING" if on_progress else "CRITICAL")
    with (
        Interruptions() as interruptions,
        importing_from(experiment.sources),
        _Restored(),
        Record(record, on_progress=on_progress or progress_in_notebook()) as written,
        Hosts(experiment, url, written, keep_metrics=keep_metrics) as hosts,
        ExitStack() as before_cleanup,
    ):
        before_cleanup.callback(interruptions.hold)
        if experiment.conducted:
            conductor = conductor_of(hosts.here.processes[CONDUCTOR].actor)
            hosts.start()
            logger.info("all %d actors have started", len(hosts.names))
            if hosts.bare:
                conductor.take_charge()
                conductor.deploy(experiment.run_spec())
            hosted = hosts.roles()
            roles = sum(map(len, hosted.values())) - 1  # without the Conductor
            runners = [name for name, own in hosted.items() if any(own.values())]
            hosts.begin()
            outcome = hosts.watch(
                lambda: conduct(
                    experiment, conductor, roles, hosts.sent, ask=hosts.reports_of, actors=runners
                )
            )
        else:
            outcome = hosts.watch(lambda: run_until_returned(hosts, hosts.begin, hosts.sent))
        entries = sorted(hosts.metrics(), key=lambda entry: entry.time)
        rows = [entry.to_row() for entry in entries]
    return replace(outcome, metrics=rows, warnings=hosts.warnings())


class _Restored(AbstractContextManager[None]):
    """Restore what runs and their actors change in this process, after the last of simultaneous runs."""

    _lock = threading.Lock()
    _runs = 0
    _before = ExitStack()

    def __enter__(self) -> None:
        with _Restored._lock:
            _Restored._runs += 1
            if _Restored._runs == 1:
                _Restored._before.callback(os.chdir, os.getcwd())
                _Restored._before.callback(rng_state.restore, rng_state.capture())
                _Restored._before.callback(setattr, shared_pool(), "limit", shared_pool().limit)
                _Restored._before.enter_context(RoleBuilder.restoring_presets())

    def __exit__(self, *_: object) -> None:
        with _Restored._lock:
            _Restored._runs -= 1
            if _Restored._runs == 0:
                _Restored._before.close()


def conductor_of(actor: BaseActor) -> Conductor:
    """Return the Conductor of an actor, which gets its commands from the caller, not the standard input.

    Raises:
        ConfigError: the role with that name is not a Conductor.
    """
    conductor = actor.roles[CONDUCTOR]
    if not isinstance(conductor, Conductor):
        text = f"{type(conductor).__qualname__} is not a subclass of {Conductor.__module__}.Conductor"
        raise WrongTypeError(Problem(("experiment", "conductor"), text, WrongTypeError))
    conductor.takes_input = False
    Context.set_active_context(actor.ctx)  # commands run outside of handlers
    return conductor


def conduct(
    experiment: Experiment,
    conductor: Conductor,
    roles: int | None = None,
    sent: Callable[[], Sent] | None = None,
    begin: Callable[[], object] | None = None,
    *,
    ask: Ask | None = None,
    actors: Collection[str] = (),
) -> Outcome:
    """Execute the commands, through the Conductor of a running actor. Raises the errors of commands.

    Args:
        roles: the number of deployed roles. Without it, the Conductor deploys them first.
        sent: returns the traffic after the last command.
        begin: called before the first command.
        ask: returns the reports of `actors`, whose `run()` is awaited if there is no command.
    """
    third: Any = roles
    if callable(third):  # the signature of the first release, without `roles`
        roles, sent, begin = None, third, sent or begin
    if roles is None:
        conductor.take_charge()
        roles = sum(map(len, (conductor.deploy(experiment.run_spec()).get("roles") or {}).values()))
    if begin is not None:
        begin()
    began_s, result = time.monotonic(), None
    conductor.resumes = experiment.commands is not None

    def say(text: str) -> None:
        print(f"[info] {text}", file=sys.stderr, flush=True)  # noqa: T201

    if experiment.commands is None:
        if ask is not None and sys.stdin.isatty() and (names := running(ask(actors))):
            say(f"run() of {names} has begun; press Ctrl-D to wait for it instead of typing commands")
        conductor.cli.on_eof = lambda: None  # the end of the input is the end of the experiment
        conductor.cli.ends_at_failure = conductor.cli.lines is None and not sys.stdin.isatty()
        conductor.cli.skips_mistyped = True  # as in released versions
        conductor.cli.run()
        if conductor.cli.ends_at_failure and conductor.cli.failure is not None:
            raise conductor.cli.failure
    for line in experiment.commands or ():
        value = conductor.cli.execute(line)
        result = value if value is not None else result
    commanded = conductor.cli.has_run_command
    if ask is not None and not commanded:
        has_work = await_runs(ask, actors, say) or type(conductor).run is not Conductor.run
        if not has_work and experiment.commands is None:
            logger.warning(
                "the roles were deployed, but nothing ran: there was no command, and no role has run(); "
                "add 'commands' to the section 'experiment', or use --command"
            )
    seconds = time.monotonic() - began_s
    messages, nbytes = (0, 0) if sent is None else sent()
    if ask is not None and commanded:  # its messages are not those of the experiment
        check_finished(settled(ask, actors))
    return Outcome(result, seconds, len(experiment.actor_names) + 1, roles, nbytes, messages)


def run_until_returned(hosts: Hosts, begin: Callable[[], object], end: Callable[[], Sent]) -> Outcome:
    """Start actors in order, and return when ``run()`` of all ``Runnable`` roles has. Raises errors of `run`.

    If one role fails, the others continue.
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
            failure = f"{name}/{role}", error
    if failure is not None:
        who, error = failure
        raise RunEndedError(f"run() of {who} failed: {type(error).__name__}: {error}") from error
    seconds = time.monotonic() - began_s
    messages, nbytes = end()
    return Outcome(None, seconds, len(roles), sum(map(len, roles.values())), nbytes, messages)
