"""`roleml train`: federated learning of a model on some data, without a configuration."""

from __future__ import annotations

import argparse
import shlex
from typing import Any

from roleml.cli.flags import add_flags, given_flags
from roleml.cli.simulate import EXIT_CODES, carry_out
from roleml.cli.watching import add_recording
from roleml.shared.usage import CommandError

__all__ = ["register", "run"]

DESCRIPTION = """\
Train a model with simulated clients, as in 'roleml train photos --model my_app.CNN --clients 10'. For a first
try: 'roleml train digits --model mlp'. The options are those of federated.train in Python, and of the section
'federated' in a configuration."""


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
    add_recording(parser)
    add("--json", action="store_true", help="print the outcome as one line of JSON at the end")
    add("-v", "--verbose", action="store_true", help="show the logs of the actors, and the output of scripts")
    parser.set_defaults(run=run, broker=None, processes=False)
    parser.later = _add_options


def _add_options(parser: argparse.ArgumentParser) -> None:
    from roleml.library.short_form.options import DATA_KEYS, TRAINING

    own = {name: field for name, field in TRAINING.fields.items() if name not in ("data", *DATA_KEYS)}
    add_flags(parser.add_argument_group("the training"), own, script_args=shlex.split, model=str)
    add_flags(parser.add_argument_group("the data"), {name: TRAINING.fields[name] for name in DATA_KEYS})


def run(arguments: argparse.Namespace) -> int:
    """Run the training, and return the exit code."""
    from roleml.core.builders.errors import ConfigError
    from roleml.federated.training import experiment_of
    from roleml.library.short_form.options import TRAINING

    sources = arguments.sources
    data = sources[0] if len(sources) == 1 else sources or None
    if str(data).endswith((".yaml", ".yml")):
        raise CommandError(f"{data} is a configuration; run it with 'roleml simulate {data}'")
    try:
        experiment = experiment_of(data=data, **given_flags(arguments, TRAINING.fields))
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    return carry_out(experiment, arguments)
