"""`roleml help`: prints what `--help` prints for a command."""

from __future__ import annotations

import argparse
from typing import Any


def register(commands: Any) -> None:
    """Add `help` to the command line."""
    parser = commands.add_parser(
        "help",
        help="describe a command and its options",
        description="Describe a command and its options. Without a command, list all commands.",
    )
    parser.add_argument("words", metavar="COMMAND", nargs="*", help="a command, such as train or hub init")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the help. The parser then exits, with code 2 for an unknown command."""
    arguments.root_parser.parse_args([*arguments.words, "--help"])
    return 0
