"""`roleml simulate`: runs a whole application on this machine, deployed by its Conductor."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least, setting
from roleml.cli.launch import add_checkpoints, broker_url, checkpoints_of, chosen_broker
from roleml.cli.watching import add_recording, record_folder, watching, write_report
from roleml.hosting.foreground import ending, tell
from roleml.runs.backlog import RunTasks
from roleml.runs.folder import CONFIG, OUTCOME
from roleml.shared.interruptions import Interruption, StopSignals
from roleml.shared.printable import printable
from roleml.shared.usage import CommandError, reading

if TYPE_CHECKING:
    from roleml.library.recorder.progress import OnProgress
    from roleml.simulation import Experiment, Outcome

__all__ = ["register", "run"]

#: The number of warnings that are repeated at the end of a run.
MOST_WARNINGS = 5

DESCRIPTION = """\
Run a complete application on this machine: start all actors of a run configuration, deploy their roles, and
carry out the commands. All actors share one process, so breakpoints work. With --processes, each actor has
its own process, and they need a RabbitMQ broker. CONFIG can also be a list of actors with their roles, as for
'roleml batch'; it runs until run() of all Runnable roles has returned."""

EXIT_CODES = """\
exit codes: 0 success; 1 a command, a role or an actor failed; 2 usage or configuration error; 3 the broker
cannot be reached; 130 interrupted by Ctrl-C; 143 stopped by SIGTERM"""


def register(commands: Any) -> None:
    """Add `simulate` to the command line."""
    parser = commands.add_parser(
        "simulate",
        help="run a complete application on this machine",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add = parser.add_argument
    add("config", metavar="CONFIG", help="YAML file with a run configuration, or a list of actors")
    add(
        "-c",
        "--command",
        dest="instructions",
        metavar="LINE",
        action="append",
        help="command for the Conductor, such as 'start --num_rounds 2'; overrides the configured "
        "commands; may be repeated",
    )
    add(
        "--set",
        dest="settings",
        metavar="NAME=VALUE",
        action="append",
        default=[],
        type=setting,
        help="setting to change, such as trainer.lr=0.1; may be repeated",
    )
    add("--seed", type=int, metavar="N", help="seed of all random numbers; overrides the configuration")
    add("--devices", metavar="FILE", help="YAML file with device profiles; overrides the configuration")
    add(
        "--broker",
        metavar="URL",
        type=broker_url,
        help="message broker to use instead of the embedded one",
    )
    add(
        "-w",
        "--workers",
        type=at_least(1),
        metavar="N",
        help="number of processes that share the clients; overrides the configuration (default: 1)",
    )
    add(
        "--batch",
        type=at_least(1),
        metavar="N",
        help="number of small torch models that each process may train as one computation; overrides the "
        "configuration (default: 1)",
    )
    add(
        "--device",
        metavar="DEVICE",
        help="torch device of models that do not name one: cuda, auto, or a list such as "
        "cuda:0,cuda:1, which the workers share (default: the environment variable ROLEML_DEVICE, or "
        "else cpu)",
    )
    add("--processes", action="store_true", help="run each actor in its own process; needs a RabbitMQ broker")
    add_recording(parser)
    add_checkpoints(parser)
    add("--json", action="store_true", help="print the outcome as one line of JSON at the end")
    add("-v", "--verbose", action="store_true", help="show the logs of the actors")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Run the experiment, and return the exit code."""
    experiment = read(arguments)
    if arguments.device is not None:
        choose_device(arguments.device)
    folder = record_folder(arguments)
    if folder is not None:
        save_config(experiment, folder)
    with StopSignals() as signals:
        try:
            with watching(arguments, folder) as on_progress:
                shown = experiment if arguments.verbose else experiment.quieter()
                outcome = carry_out(shown, arguments, folder, on_progress)
        except CommandError:
            raise
        except Interruption as interruption:
            print("interrupted; all actors were stopped", file=sys.stderr)
            write_report(folder)
            ending.exit_code = interruption.exit_code  # handlers may still compute, and torch would abort
            return interruption.exit_code
        except Exception as error:  # noqa: BLE001  # the program ends here; a traceback is in the log
            return tell("roleml simulate", error)
        signals.hold()
        if folder is not None:
            (folder / OUTCOME).write_text(outcome.to_json() + "\n")
        write_report(folder)
        if arguments.json:
            print(outcome.to_json())
        else:
            print(summary(Path(arguments.config), outcome))
    return 0


def read(arguments: argparse.Namespace) -> Experiment:
    """Return the experiment that the command line describes. Raises CommandError if it has errors."""
    from roleml.shared.yaml_files import load_yaml_with_marks
    from roleml.simulation.experiment import Experiment

    try:
        with reading(arguments.config):
            experiment = Experiment.load(arguments.config)
        devices, marks = None, None
        if arguments.devices is not None:
            with reading(arguments.devices):
                devices, marks = load_yaml_with_marks(arguments.devices)
            devices = {} if devices is None else devices
        for name, values in arguments.settings:
            if len(values) != 1:
                raise CommandError(f"--set {name} has {len(values)} values; 'roleml sweep' runs each of them")
        return experiment.changed(
            settings={name: values[0] for name, values in arguments.settings},
            commands=arguments.instructions,
            seed=arguments.seed,
            workers=arguments.workers,
            batch=arguments.batch,
            devices=devices,
            device_marks=marks,
        )
    except (ValueError, TypeError) as error:
        raise CommandError(str(error), of=error) from error


def choose_device(device: str) -> None:
    """Set the torch device for this process and its children. Raises CommandError if torch lacks it."""
    try:
        from roleml.library.models.torch.devices import check_devices

        check_devices(device)
    except ModuleNotFoundError as error:
        raise CommandError("--device needs PyTorch: pip install 'roleml[torch]'") from error
    except ValueError as error:
        raise CommandError(f"--device: {error}") from error
    os.environ["ROLEML_DEVICE"] = device


def save_config(experiment: Experiment, folder: Path) -> None:
    """Save the configuration next to the record."""
    from roleml.shared.yaml_files import save_yaml

    folder.mkdir(parents=True, exist_ok=True)
    save_yaml(folder / CONFIG, experiment.portable().config)


def carry_out(
    experiment: Experiment, arguments: argparse.Namespace, folder: Path | None, on_progress: OnProgress | None
) -> Outcome:
    """Run the experiment, in this process or in several. Its errors are raised."""
    experiment = experiment.changed(actor=checkpoints_of(arguments))
    if experiment.conducted and experiment.commands is None:
        on_progress = None  # the user types commands
    broker = chosen_broker(arguments.broker, "")
    configs = experiment.complete_configs().values() if broker else ()
    with RunTasks([(config, broker) for config in configs], lambda text: print(text, file=sys.stderr)):
        if arguments.processes:
            from roleml.simulation.apart import run_apart

            return run_apart(experiment, chosen_broker(arguments.broker), folder, on_progress)
        from roleml.simulation.session import run as run_here

        return run_here(experiment, broker=broker or None, record=folder, on_progress=on_progress)


def summary(path: Path, outcome: Outcome) -> str:
    """Return a summary of the outcome: the result, and the warnings."""
    lines = [
        f"{path}: {outcome.roles} roles on {outcome.actors} actors, {outcome.seconds:.1f} s, "
        f"{outcome.bytes_sent / 1e6:.1f} MB in {outcome.messages_sent} messages through the broker"
    ]
    result = outcome.result
    if isinstance(result, Mapping):
        shown = {key: value for key, value in result.items() if not isinstance(value, Mapping | list)}
        lines.append("  " + ", ".join(f"{key} {_shown(value)}" for key, value in shown.items()))
    elif result is not None:
        lines.append(f"  {result}")
    lines += [f"  warning: {printable(text)}" for text in outcome.warnings[:MOST_WARNINGS]]
    if (left := len(outcome.warnings) - MOST_WARNINGS) > 0:
        lines.append(f"  and {left} more warnings in the log")
    return "\n".join(lines)


def _shown(value: Any) -> str:
    return f"{value:.4f}" if isinstance(value, float) else str(value)
