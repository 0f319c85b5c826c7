"""`roleml completion`: prints a script for a shell that completes commands, options and files."""

from __future__ import annotations

import argparse
from collections.abc import Iterator
from typing import Any

from roleml.cli.explain.pages import codes
from roleml.cli.parsing import Parser
from roleml.shared.extras import install_command
from roleml.shared.usage import CommandError

DESCRIPTION = """\
Print a completion script for your shell. It completes the commands and options of roleml, and file names.
Print it again after each update of RoleML."""

INSTALL = """\
bash:
  roleml completion bash > ~/.local/share/bash-completion/completions/roleml
zsh, with a FOLDER of $fpath:
  roleml completion zsh > FOLDER/_roleml
tcsh, with 'source ~/.roleml.tcsh' in ~/.tcshrc:
  roleml completion tcsh > ~/.roleml.tcsh

exit codes: 0 success; 2 shtab is not installed"""

SHELLS = ("bash", "zsh", "tcsh")


def register(commands: Any) -> None:
    """Add `completion` to the command line."""
    parser = commands.add_parser(
        "completion",
        help="print a completion script for your shell",
        description=DESCRIPTION,
        epilog=INSTALL,
    )
    parser.add_argument("shell", metavar="SHELL", choices=SHELLS, help=", ".join(SHELLS))
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the script for a shell."""
    try:
        import shtab
    except ModuleNotFoundError as error:
        raise CommandError(f"completion needs shtab: {install_command('completion')}") from error
    root = arguments.root_parser
    for action in _actions(root):
        if action.metavar in ("CONFIG", "FILE"):
            action.complete = shtab.FILE  # type: ignore[attr-defined]  # shtab reads it
        elif action.metavar == "FOLDER":
            action.complete = shtab.DIRECTORY  # type: ignore[attr-defined]  # shtab reads it
        elif action.metavar == "CODE":
            action.choices = codes()
    print(shtab.complete(root, arguments.shell))
    return 0


def _actions(parser: argparse.ArgumentParser) -> Iterator[argparse.Action]:
    """Yield the arguments of a parser, including those of all its commands."""
    if isinstance(parser, Parser):
        parser.add_all_flags()
    for action in parser._actions:
        if isinstance(action, argparse._SubParsersAction):
            action.help = None  # `roleml --help` lists the commands itself, and shtab would leave them out
            for command in action.choices.values():
                yield from _actions(command)
        else:
            yield action
