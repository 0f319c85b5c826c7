"""`roleml stats`: statistics of the clients' tables, and who differs."""

from __future__ import annotations

import argparse
from typing import Any

from roleml.cli.flags import add_flags, given_data, given_flags
from roleml.cli.simulate import EXIT_CODES, add_simulation_broker, carry_out, say_reading
from roleml.cli.watching import add_recording
from roleml.shared.usage import CommandError

DESCRIPTION = """\
Compare the tables of clients, as in 'roleml stats north.csv south.csv' or 'roleml stats all.csv --by clinic':
counts, missing values, means, quantiles and histograms. The result is a table, a page that shows which client
differs, and a JSON file. The options are the same as for federated.statistics in Python, and in the section
'statistics' in a study's file. 'roleml submit' runs that file on the clients' own machines."""


def register(commands: Any) -> None:
    """Add `stats` to the command line."""
    parser = commands.add_parser(
        "stats",
        help="compare the tables of clients",
        usage="%(prog)s DATA... [options]\n       %(prog)s STUDY.yaml [options]",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add = parser.add_argument
    add("sources", metavar="DATA", nargs="+", help="a table, one for each client, their folder, or a study")
    add_simulation_broker(parser)
    add_recording(parser)
    add("--json", action="store_true", help="print the outcome as one line of JSON at the end")
    add("-v", "--verbose", action="store_true", help="show the logs of the actors")
    parser.set_defaults(run=run, processes=False, device=None)
    parser.reads_tables = True
    parser.later = _add_options


def _add_options(parser: argparse.ArgumentParser) -> None:
    from roleml.experiments.short_form.choices.options import DATA_KEYS, STUDY

    own = {name: field for name, field in STUDY.fields.items() if name not in ("data", *DATA_KEYS)}
    add_flags(parser.add_argument_group("the statistics"), own)
    add_flags(
        parser.add_argument_group("the data"),
        {name: each for name, each in STUDY.fields.items() if name in DATA_KEYS},
    )


def run(arguments: argparse.Namespace) -> int:
    """Run the study, and return the exit code."""
    say_reading(arguments)
    from roleml.core.builders.errors import ConfigError
    from roleml.experiments.short_form.choices.options import STUDY
    from roleml.federated.training import experiment_of
    from roleml.simulation.command_line import read_experiment

    data, given = given_data(arguments.sources), given_flags(arguments, STUDY.fields)
    try:
        if str(data).lower().endswith((".yaml", ".yml")):
            experiment = read_experiment(str(data), None, settings=given)
        else:
            experiment = experiment_of(STUDY, data=data, **given)
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    if STUDY.name not in (experiment.short or ()):
        raise CommandError(f"{data} has no section 'statistics'; write statistics: {{data: FOLDER}}")
    return carry_out(experiment, arguments)
