"""`roleml demo`: trains on real digits with real actors, in this process, and saves the results."""

from __future__ import annotations

import argparse
import os
import sys
from dataclasses import replace
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.demo.options import DemoOptions, add_arguments, from_arguments
from roleml.cli.watching import watching
from roleml.hosting.foreground import tell
from roleml.hosting.processes import EndedTooEarlyError
from roleml.monitoring.backlog import RunTasks
from roleml.runs.folder import new_run_folder
from roleml.shared.extras import install_command, training_packages_advice
from roleml.shared.interruptions import Interruption, StopSignals
from roleml.shared.units import counted
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.experiments.experiment import Experiment
    from roleml.experiments.outcome import Outcome
    from roleml.library.recorder.progress import OnProgress


DESCRIPTION = """\
Train a small neural network by federated averaging. A server and some clients share the handwritten digits of
scikit-learn; each is an actor. They use the embedded broker, and nothing is downloaded."""


def register(commands: Any) -> None:
    """Add `demo` to the command line."""
    parser = commands.add_parser(
        "demo", help="run federated learning on handwritten digits", description=DESCRIPTION
    )
    add_arguments(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Train, then write the files of the run and list them. An interruption keeps the existing files."""
    options = from_arguments(arguments)
    if advice := training_packages_advice():
        raise CommandError(advice)
    # these imports are slow, and `roleml --help` does not need numpy and matplotlib
    from roleml.cli.demo.application import actor_configs
    from roleml.cli.launch import chosen_broker
    from roleml.core.run_methods import RunEndedError
    from roleml.experiments.experiment import Experiment
    from roleml.experiments.lifecycle import as_run, begin_run
    from roleml.messaging.exceptions import MsgConnectionError

    try:
        folder = new_run_folder(options.output)
    except OSError as error:
        raise CommandError(
            f"cannot create a folder in --output {options.output}: {error.strerror}"
        ) from error
    configs = actor_configs(options, folder)
    experiment = Experiment(folder.absolute() / "demo.yaml", {"profiles": configs}, seed=options.seed)
    try:
        broker = chosen_broker(options.broker)
        tasks = RunTasks([(config, broker) for config in configs], say)
        print(f"{counted(options.clients, 'client')}, {counted(options.rounds, 'round')}", flush=True)
        own = begin_run(experiment, folder)
        with StopSignals(), own, tasks, watching(arguments, folder) as on_progress:
            as_run(experiment, own, partial(_simulate, options, broker, on_progress))
    except Interruption as interruption:
        print(f"\ninterrupted; the results so far are in {folder}{os.sep}", flush=True)
        return interruption.exit_code
    except MsgConnectionError as error:
        return tell("roleml demo", error)
    except EndedTooEarlyError as error:
        say(str(error))
        return error.exit_code
    except RunEndedError as error:
        reason = error.__cause__ or error
        print(f"roleml demo: the run failed: {reason}\nthe log is in {folder}{os.sep}", file=sys.stderr)
        return 1
    report(options, folder)
    return 0


def _simulate(
    options: DemoOptions,
    broker: str,
    on_progress: OnProgress | None,
    experiment: Experiment,
    folder: Path | None,
) -> Outcome:
    """Let the simulation run the actors. Return its outcome, with the last round's metrics as the result."""
    from roleml.cli.demo.report import read_rounds
    from roleml.core.executions import STOP_TIMEOUT_S
    from roleml.library.recorder.record import Record
    from roleml.simulation.main_process.execution import execute
    from roleml.simulation.process_per_actor import execute_in_processes

    assert folder is not None
    if options.processes:
        outcome = execute_in_processes(experiment, folder, broker=broker, on_progress=on_progress, report=say)
    else:
        run_record = Record(folder, on_progress=on_progress)
        outcome = execute(experiment, run_record, broker, keep_metrics=False, stop_timeout_s=STOP_TIMEOUT_S)
    records = read_rounds(folder)
    result = {"accuracy": records[-1].accuracy, "loss": records[-1].loss}
    return replace(outcome, result=result, seconds=sum(record.seconds for record in records))


def say(text: str) -> None:
    print(f"roleml demo: {text}", file=sys.stderr, flush=True)


def report(options: DemoOptions, folder: Path) -> None:
    """Write the table, the report and, with matplotlib, the plot. Print the result and the files."""
    from roleml.cli.demo.report import read_rounds, write_csv
    from roleml.runs.report.page import PAGE, write

    records = read_rounds(folder)
    write_csv(folder / "metrics.csv", records)
    if find_spec("matplotlib") is None:
        plot_line = f"for the curves as an image, install matplotlib: {install_command('plot')}"
    else:
        from roleml.cli.demo.plot import plot_metrics

        plot_metrics(folder / "metrics.png", records, describe(options))
        plot_line = f"plot: {folder / 'metrics.png'}"
    write(folder)
    seconds = sum(record.seconds for record in records)
    print(
        f"test accuracy {records[-1].accuracy:.4f} after {counted(len(records), 'round')} in {seconds:.1f} s"
    )
    print(f"{plot_line}\nreport: {folder / PAGE}\nmodel, metrics and logs: {folder}{os.sep}")


def describe(options: DemoOptions) -> str:
    split = "an even split" if options.alpha is None else f"a Dirichlet({options.alpha:g}) label skew"
    return (
        f"{counted(options.clients, 'client')} with {split}, {options.clients_per_round} per round, "
        f"{counted(options.epochs, 'local epoch')}; seed {options.seed}"
    )
