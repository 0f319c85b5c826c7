"""`roleml explain`: prints the documentation of an error, without a network."""

from __future__ import annotations

import argparse
from typing import Any

from roleml.cli.explain.pages import codes, page, title
from roleml.shared.suggestions import did_you_mean
from roleml.shared.usage import CommandError

DESCRIPTION = """\
Explain an error or finding: its meaning, an example, and how to fix it. Without a code, list all codes."""


def register(commands: Any) -> None:
    """Add `explain` to the command line."""
    parser = commands.add_parser(
        "explain",
        help="explain an error code",
        description=DESCRIPTION,
        epilog="exit codes: 0 success; 2 unknown code",
    )
    parser.add_argument("code", metavar="CODE", nargs="?", help="code of the error, such as RML-C003 or c003")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print a page, or the list of all pages."""
    if arguments.code is None:
        print("\n".join(f"{code}  {title(code)}" for code in codes()))
        return 0
    code = f"RML-{arguments.code.upper().removeprefix('RML-')}"
    if code not in codes():
        hint = did_you_mean(code, codes())
        raise CommandError(f"unknown code {arguments.code}{hint}; list all codes with: roleml explain")
    print(page(code), end="")
    return 0
