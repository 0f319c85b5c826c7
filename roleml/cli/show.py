"""`roleml show`: prints the complete configuration that a short one stands for."""

from __future__ import annotations

import argparse
from typing import Any

from roleml.shared.usage import CommandError, reading

DESCRIPTION = """\
Print the complete configuration that a file with the section 'federated' stands for: actors, roles, elements
and relationships. Save it to edit it; 'roleml simulate' runs it as it is."""

EXIT_CODES = "exit codes: 0 success; 2 usage or configuration error"


def register(commands: Any) -> None:
    """Add `show` to the command line."""
    parser = commands.add_parser(
        "show", help="print the complete form of a configuration", description=DESCRIPTION, epilog=EXIT_CODES
    )
    parser.add_argument("config", metavar="CONFIG", help="YAML file with a run configuration")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the configuration."""
    from roleml.core.builders.errors import ConfigError
    from roleml.experiments.experiment import Experiment
    from roleml.shared.yaml_files import yaml_text

    try:
        with reading(arguments.config):
            experiment = Experiment.load(arguments.config)
        config = experiment.portable().config
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    print(yaml_text(config, compact=True), end="")
    return 0
