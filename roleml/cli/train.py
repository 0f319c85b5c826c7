"""`roleml train`: federated learning of a model on some data, without a configuration."""

from __future__ import annotations

import argparse
import shlex
from typing import Any

from roleml.cli.flags import add_flags, given_data, given_flags
from roleml.cli.simulate import EXIT_CODES, add_clock, add_simulation_broker, carry_out, say_reading
from roleml.cli.watching import add_recording
from roleml.shared.usage import CommandError

__all__ = ["register", "run"]

DESCRIPTION = """\
Train a model with simulated clients, as in 'roleml train photos --model my_app.CNN --clients 10'. For a first
try: 'roleml train digits --model mlp'. The options are those of federated.train in Python, and of the section
'federated' in a configuration."""

#: the options by their purpose, as the help lists them
GROUPS = {
    "the usual options": "model target clients rounds algorithm architecture seed",
    "the model": "model_args start_from scale_target loss fit evaluate script script_args",
    "the rounds": "per_round epochs optimizer lr batch_size shuffle drop_last updates",
    "dividing the data among clients": "by alpha classes_per_client sizes division",
    "testing and choosing the model": "test validation group time_column metric scores patience baselines",
    "privacy": "epsilon of delta clip",
    "reading the data": "task classes schema normalize",
    "tables": "columns ignore types rename text files header delimiter decimal dates encoding missing sheet",
    "images": "size grey pixel_range keep augment transforms",
    "simulated devices": "devices seeded_noise max_busy_s",
    "running": "device workers stack separate_actors prefetch checkpoint resume",
    "output": "track",
}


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
    parser.later = _add_options


def _add_options(parser: Any) -> None:
    from roleml.experiments.short_form.options import DATA_KEYS, TRAINING

    left = {name: field for name, field in TRAINING.fields.items() if name not in ("data", "clock")}
    groups = {title: parser.add_argument_group(title) for title in GROUPS}
    add_clock(groups["simulated devices"])
    for title, names in GROUPS.items():
        fields = {name: left.pop(name) for name in names.split()}
        add_flags(groups[title], fields, script_args=shlex.split, model=str)
    for name, field in left.items():
        add_flags(groups["reading the data" if name in DATA_KEYS else "running"], {name: field})
    add_simulation_broker(groups["running"])
    add_recording(groups["output"])
    add = groups["output"].add_argument
    add("--json", action="store_true", help="print the outcome as one line of JSON at the end")
    add("-v", "--verbose", action="store_true", help="show the logs of the actors, and the output of scripts")


def run(arguments: argparse.Namespace) -> int:
    """Run the training, and return the exit code."""
    data = given_data(arguments.sources)
    if str(data).endswith((".yaml", ".yml")):
        raise CommandError(f"{data} is a configuration; run it with 'roleml simulate {data}'")
    say_reading(arguments)
    from roleml.core.builders.errors import ConfigError
    from roleml.experiments.short_form.options import TRAINING
    from roleml.federated.training import experiment_of

    try:
        experiment = experiment_of(data=data, **given_flags(arguments, TRAINING.fields))
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    return carry_out(experiment, arguments)
