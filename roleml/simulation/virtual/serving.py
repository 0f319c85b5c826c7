"""The process of a run with a virtual clock, from the inside."""

from __future__ import annotations

import builtins
import io
import os
import pickle
import socket
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.experiments.outcome import Outcome
from roleml.library.data.common.shown_warnings import not_warning
from roleml.library.models.torch.settings import apply_torch_settings
from roleml.library.recorder.entries import RECORD, RecordReader
from roleml.library.recorder.progress import Progress
from roleml.library.recorder.record import SHOW_S, SURVEY_EACH_S, SURVEY_S, Record
from roleml.messaging.link import ObjectSocket
from roleml.shared.fork_server.server import fork_programs, freeze_objects, import_modules
from roleml.shared.importing import importing_from
from roleml.shared.paths import exists
from roleml.shared.stop_limit import stop_limit
from roleml.shared.waiting import VIRTUAL_EPOCH_S
from roleml.simulation.main_process.execution import execute
from roleml.simulation.python_child import exit_at_once, picklable_error
from roleml.simulation.virtual.copies import Copies
from roleml.simulation.virtual.messages import News, Setup
from roleml.simulation.virtual.supervisor import Halt, Supervisor
from roleml.virtual.outside import refuse_outside
from roleml.virtual.world import World

NO_PRIVACY = "with 'seeded_noise', the noise follows the seed: the model has no privacy, whatever its epsilon"


def serve(world: World, descriptor: str) -> None:
    """Run the experiment that arrives on a socket, send its outcome, and end the process."""
    control = ObjectSocket(socket.socket(fileno=int(descriptor)))
    supervisor = Supervisor(
        world, int(descriptor), lambda error: control.send((News.ERROR, pickle.dumps(error)))
    )
    copies = Copies()
    _use_terminal_of_caller(control, world)
    with suppress(EOFError, OSError):  # the caller has left
        sources, pickled = control.receive()
        with importing_from(sources):
            try:
                outcome = _run_experiment(copies.unpack(pickled), world, supervisor, control)
                news = News.OUTCOME, copies.pack_answer(outcome)
            except Halt as halt:
                news = News.ERROR, pickle.dumps(halt.error)
            except BaseException as error:  # noqa: BLE001  # it is raised in the caller's process
                news = News.ERROR, pickle.dumps(picklable_error(error))
            with stop_limit.paused():
                supervisor.end()
                sys.stdout.flush()
                control.send(news)
    exit_at_once()


def serve_forks(world: World, door: str, *modules: str) -> None:
    """Be a fork server whose programs call `serve`: see `caller.start_fork_server`.

    The clock must replace threads and locks before anything is imported, so no other server can do this.
    """
    import_modules(modules)
    freeze_objects()
    command = fork_programs(socket.socket(fileno=int(door)))
    sys.path[:] = dict.fromkeys([*os.environ["PYTHONPATH"].split(os.pathsep), *sys.path])
    serve(world, command[-1])


def _run_experiment(setup: Setup, world: World, supervisor: Supervisor, control: ObjectSocket) -> Outcome:
    """Start the virtual clock, run all actors, and return the outcome. The progress is sent on `control`."""
    apply_torch_settings(setup.torch_settings)
    experiment = setup.experiment
    seed = str(setup.experiment.seed)
    names = seed
    start_s = 0.0
    if setup.resumes:
        names = os.urandom(16).hex()  # the checkpoints have ids of the earlier process, which must not recur
        start_s = _last_time_s(setup.record)
    world.begin(start_s, seed, names=names, secrets=experiment.seeded_noise)
    supervisor.max_busy_s = experiment.max_busy_s
    supervisor.stop_timeout_s = setup.stop_timeout_s
    refuse_outside()

    def show(progress: Progress) -> None:
        """Send the progress to the caller's process, with the simulated time."""
        with suppress(OSError), _waiting_for_caller(world):  # the caller stops this process
            control.send((News.PROGRESS, replace(progress, simulated_s=world.loop.now())))

    record = _RealTimeRecord(setup.record, show if setup.shows_progress else None, supervisor)
    if experiment.seeded_noise:
        rng_state.repeat_secret_seeds(f"{names}/seeds")
        record.tracker.warn(NO_PRIVACY)
        print(f"warning: {NO_PRIVACY}", file=sys.stderr)  # noqa: T201  # no level of the log may hide it
    with not_warning(setup.told):
        outcome = execute(
            experiment,
            record,
            keep_metrics=setup.keep_metrics,
            on_hosts=supervisor.follow,
            stop_timeout_s=setup.stop_timeout_s,
            strict=setup.strict,
        )
    warnings = [NO_PRIVACY, *outcome.warnings] if experiment.seeded_noise else outcome.warnings
    return replace(outcome, real_seconds=world.real_s() - record.began_s, warnings=warnings)


def _last_time_s(folder: Path | None) -> float:
    """Return the simulated time of the last entry in a record, at which a resumed run continues."""
    if folder is None or not exists(folder / RECORD):
        return 0.0
    return max((each.time - VIRTUAL_EPOCH_S for each in RecordReader(folder / RECORD).new()), default=0.0)


class _RealTimeRecord(Record):
    """A record that updates reports and progress in real time, without changing the order of threads."""

    def __init__(
        self, folder: Path | None, show: Callable[[Progress], None] | None, supervisor: Supervisor
    ) -> None:
        super().__init__(folder, on_progress=show)
        self._supervisor = supervisor
        self.began_s = supervisor.world.real_s()

    def _begin_watching(self, actors: int, survey: Callable[[], object], look: Callable[[], object]) -> None:
        """Let the supervisor update the reports and the progress regularly, in place of a thread."""

        def show() -> None:
            look()
            self.show()

        self.began_s = self._supervisor.world.real_s()
        self._supervisor.repeat(survey, max(SURVEY_S, SURVEY_EACH_S * actors))
        if self.on_progress is not None:
            self.show()
            self._supervisor.repeat(show, SHOW_S)

    def stop_watching(self) -> None:
        """End the regular updates of reports and progress."""
        self._supervisor.stop_repeating()


@contextmanager
def _waiting_for_caller(world: World) -> Iterator[None]:
    """Mark a block that waits for the parent process, so that the wait is not reported as a hang."""
    world.waits_for_caller = True
    try:
        yield
    finally:
        world.waits_for_caller = False


def _use_terminal_of_caller(control: ObjectSocket, world: World) -> None:
    """Read the standard input from the caller, for debuggers and for typed commands. The clock waits."""

    def read(prompt: str) -> str:
        """Ask the caller's process for a line of its standard input."""
        sys.stdout.flush()
        with _waiting_for_caller(world):
            control.send((News.READS, prompt))
            return str(control.receive())

    class Input(io.TextIOBase):
        def readline(self, _: int = -1, /) -> str:  # type: ignore[override]  # as in TextIOBase
            return read("")

    def ask(prompt: object = "") -> str:
        """Replace `input`: return a line from the caller's terminal, or raise EOFError."""
        line = read(str(prompt))
        if not line:
            raise EOFError
        return line.removesuffix("\n")

    streams: Any = sys.stdout, sys.stderr
    for stream in streams:
        stream.reconfigure(line_buffering=True)
    vars(sys)["stdin"] = Input()
    vars(builtins)["input"] = ask
