"""The options of `roleml demo`, and checks for invalid combinations."""

from __future__ import annotations

import argparse
from dataclasses import dataclass
from pathlib import Path

from roleml.cli.command import at_least, positive, ratio
from roleml.cli.launch import broker_url, chosen_broker
from roleml.cli.watching import add_watching
from roleml.runs.folder import RUNS
from roleml.shared.paths import exists, is_dir
from roleml.shared.shares import share_of
from roleml.shared.usage import CommandError

TRAINING_DIGITS = 1437
"""The number of scikit-learn's digits that the clients share. The others are for testing."""


@dataclass(frozen=True)
class DemoOptions:
    """The options of one run. The same options give the same weights."""

    clients: int = 5
    rounds: int = 30
    epochs: int = 2
    select_ratio: float = 0.6
    alpha: float | None = None
    seed: int = 1
    output: Path = RUNS
    broker: str | None = None
    processes: bool = False

    @property
    def client_names(self) -> list[str]:
        return [f"client{number}" for number in range(1, self.clients + 1)]

    @property
    def clients_per_round(self) -> int:
        return share_of(self.clients, self.select_ratio)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options to `parser`."""
    default = DemoOptions()
    add = parser.add_argument
    add(
        "--clients",
        type=at_least(1),
        default=default.clients,
        metavar="N",
        help="number of clients that share the training data (default: %(default)s)",
    )
    add(
        "--rounds",
        type=at_least(1),
        default=default.rounds,
        metavar="N",
        help="number of rounds (default: %(default)s)",
    )
    add(
        "--epochs",
        type=at_least(1),
        default=default.epochs,
        metavar="N",
        help="training epochs of each selected client per round (default: %(default)s)",
    )
    add(
        "--select-ratio",
        type=ratio,
        default=default.select_ratio,
        metavar="SHARE",
        help="share of the clients that train in a round, above 0 and up to 1 (default: %(default)s)",
    )
    add(
        "--alpha",
        type=positive,
        default=default.alpha,
        metavar="ALPHA",
        help="skew of the labels, as the parameter of a Dirichlet distribution: with 0.1 each client "
        "has few of the ten digits, with 100 nearly all (default: an even split)",
    )
    add(
        "--seed",
        type=at_least(0),
        default=default.seed,
        metavar="N",
        help="seed of all random numbers; the same seed gives the same weights and metrics (default: "
        "%(default)s)",
    )
    add(
        "-o",
        "--output",
        type=Path,
        default=default.output,
        metavar="FOLDER",
        help="folder for the results; each run creates its own folder in it (default: %(default)s)",
    )
    add(
        "--broker",
        type=broker_url,
        metavar="URL",
        help="message broker, such as amqp://user:password@host (default: the environment variable "
        "ROLEML_BROKER, or else the embedded broker)",
    )
    add(
        "--processes",
        action="store_true",
        help="run each actor in its own process; needs a RabbitMQ broker",
    )
    add_watching(parser)


def from_arguments(arguments: argparse.Namespace) -> DemoOptions:
    """Return the options. Raises CommandError for invalid combinations."""
    options = DemoOptions(
        clients=arguments.clients,
        rounds=arguments.rounds,
        epochs=arguments.epochs,
        select_ratio=arguments.select_ratio,
        alpha=arguments.alpha,
        seed=arguments.seed,
        output=arguments.output,
        broker=arguments.broker,
        processes=arguments.processes,
    )
    if options.clients > TRAINING_DIGITS:
        raise CommandError(
            f"--clients {options.clients} is too high: each client needs a training digit, and there "
            f"are only {TRAINING_DIGITS}"
        )
    if options.clients_per_round < 1:
        raise CommandError(
            f"--select-ratio {options.select_ratio:g} of {options.clients} clients selects nobody; "
            f"with {options.clients} clients it needs to be at least {1 / options.clients:.3g}"
        )
    if options.processes and chosen_broker(options.broker).startswith("embedded:"):
        raise CommandError(
            "--processes needs a broker that connects processes, such as --broker amqp://user:password@host"
        )
    if exists(options.output) and not is_dir(options.output):
        raise CommandError(f"--output {options.output} is a file; name a folder")
    return options
