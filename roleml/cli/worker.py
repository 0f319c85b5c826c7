"""`roleml worker`: hosts a share of the clients of a simulation on another machine."""

from __future__ import annotations

import argparse
import sys
from functools import partial
from pathlib import Path
from typing import Any

from roleml.cli.launch import broker_url, chosen_broker
from roleml.hosting.foreground import telling
from roleml.shared.interruptions import StopSignals

DESCRIPTION = """\
Join 'roleml simulate --remote-workers N' at the same broker, and host a share of its clients until it ends.
Either may start first. Both need the same secret in ROLEML_PICKLE_KEY, and the same application and data.
The environment variable ROLEML_DEVICE selects a GPU."""

EXIT_CODES = """\
exit codes: 0 the simulation has ended; 1 another error; 2 the key, version or code differs from the
simulation's; 3 the broker or the simulation was lost; 130 interrupted by Ctrl-C; 143 stopped by SIGTERM"""


def register(commands: Any) -> None:
    """Add `worker` to the command line."""
    parser = commands.add_parser(
        "worker", help="lend this machine to a simulation", description=DESCRIPTION, epilog=EXIT_CODES
    )
    add = parser.add_argument
    add("folder", metavar="FOLDER", nargs="?", default=".", help="the application (default: this folder)")
    add("--broker", metavar="URL", type=broker_url, help="amqp://user:password@host/vhost")
    parser.set_defaults(run=run)


@telling("roleml worker")
def run(arguments: argparse.Namespace) -> int:
    """Work for one simulation, and return the exit code."""
    from roleml.simulation.worker_processes.remote import work

    with StopSignals():
        work(
            chosen_broker(arguments.broker, "embedded://"),
            Path(arguments.folder),
            partial(print, file=sys.stderr),
        )
    return 0
