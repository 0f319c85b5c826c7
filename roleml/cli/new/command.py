"""`roleml new`: creates a small application to start with."""

from __future__ import annotations

import argparse
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from roleml.cli.new.project import KINDS, create
from roleml.shared.extras import install_command
from roleml.shared.posix import has_posix
from roleml.shared.shell import quote_path

DESCRIPTION = """\
Create a small application in a new folder: code, a configuration, a test and a README. It runs as it is, and
nothing is downloaded."""

EXIT_CODES = "exit codes: 0 success; 2 the folder exists already, or the name is not valid"

#: the extras that a template needs, each with a module that it installs
_NEEDED = {"torch": (("torch", "torch"), ("mnist", "mlxtend"))}


def register(commands: Any) -> None:
    """Add `new` to the command line."""
    kinds = "; ".join(f"{kind}: {what}" for kind, what in KINDS.items())
    parser = commands.add_parser(
        "new", help="create a new application", description=DESCRIPTION, epilog=EXIT_CODES
    )
    parser.add_argument("kind", metavar="KIND", choices=list(KINDS), help=kinds)
    parser.add_argument("folder", metavar="NAME", type=Path, help="name of the application and its folder")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Write the files, and print the next steps."""
    folder: Path = arguments.folder
    for file in create(arguments.kind, folder):
        print(f"  {file}")
    print()
    if lacking := [extra for extra, module in _NEEDED.get(arguments.kind, ()) if find_spec(module) is None]:
        print(f"install:  {install_command(*lacking)}")
    then = " &&" if has_posix() else "\n         "  # Windows PowerShell has no such operator
    print(f"run it:   cd {quote_path(folder)}{then} roleml simulate config.yaml")
    print(f"learn:    {folder / 'README.md'}")
    return 0
