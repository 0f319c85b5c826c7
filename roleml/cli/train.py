"""`roleml train`: federated learning of a model on some data, without a configuration."""

from __future__ import annotations

import argparse
import shlex
from typing import Any

from roleml.cli.flags import add_flags, add_strict, given_data, given_flags
from roleml.cli.simulate import EXIT_CODES, add_clock, add_simulation_broker, carry_out, say_reading
from roleml.cli.watching import add_recording
from roleml.shared.usage import CommandError

DESCRIPTION = """\
Train a model with simulated clients, as in 'roleml train photos --model my_app.CNN --clients 10'. For a first
try: 'roleml train digits --model mlp'. The options are the same as for federated.train in Python,
and in the section 'federated' of a configuration."""


def register(commands: Any) -> None:
    """Add `train` to the command line."""
    parser = commands.add_parser(
        "train",
        help="train a model on your data, with simulated clients",
        usage="%(prog)s DATA --model MODEL [options]\n       %(prog)s [DATA] --script FILE [options]",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add = parser.add_argument
    add("sources", metavar="DATA", nargs="*", help="folder or file, one for each client, 'digits' or 'mnist'")
    parser.set_defaults(run=run, processes=False)
    parser.reads_tables = True
    parser.later = _add_options


def _add_options(parser: Any) -> None:
    """Add a flag for each option of `federated.train`, under the heading that the option declares."""
    from roleml.experiments.short_form.choices.options import TRAINING
    from roleml.shared.options import HelpGroup

    groups = {group: parser.add_argument_group(group.value) for group in HelpGroup}
    add_clock(groups[HelpGroup.DEVICES])
    for name, field in TRAINING.fields.items():
        if name not in ("data", "clock"):  # the parser already has these arguments
            add_flags(groups[field.option.group], {name: field}, script_args=shlex.split, model=str)
    add_strict(groups[HelpGroup.RUNNING])
    add_simulation_broker(groups[HelpGroup.RUNNING])
    add_recording(groups[HelpGroup.OUTPUT])
    add = groups[HelpGroup.OUTPUT].add_argument
    add("--json", action="store_true", help="print the outcome as one line of JSON at the end")
    add("-v", "--verbose", action="store_true", help="show the actors' logs, scripts' output, and more hints")


def run(arguments: argparse.Namespace) -> int:
    """Run the training, and return the exit code."""
    data = given_data(arguments.sources)
    if str(data).lower().endswith((".yaml", ".yml")):
        raise CommandError(f"{data} is a configuration; run it with 'roleml simulate {data}'")
    say_reading(arguments)
    from roleml.core.builders.errors import ConfigError
    from roleml.experiments.short_form.choices.options import TRAINING
    from roleml.federated.training import experiment_of

    try:
        experiment = experiment_of(data=data, **given_flags(arguments, TRAINING.fields))
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    return carry_out(experiment, arguments)
