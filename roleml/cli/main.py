"""`roleml`: parses the command line, and calls the command's module."""

from __future__ import annotations

import argparse
import logging
import os
import sys
from collections.abc import Sequence
from typing import Any

from roleml.cli import (
    batch,
    completion,
    data,
    export,
    predict,
    run,
    runs,
    show,
    simulate,
    stats,
    train,
    worker,
)
from roleml.cli import help as help_command
from roleml.cli.broker import command as broker
from roleml.cli.check import command as check
from roleml.cli.command import INTERRUPTED, notes
from roleml.cli.compare import command as compare
from roleml.cli.demo import command as demo
from roleml.cli.doctor import command as doctor
from roleml.cli.explain import command as explain
from roleml.cli.graph import command as graph
from roleml.cli.hub import standing, submit, submitted
from roleml.cli.new import command as new
from roleml.cli.parsing import Parser
from roleml.cli.prometheus import command as prometheus
from roleml.cli.remote import call, logs, record, tail
from roleml.cli.report import command as report
from roleml.cli.status import command as status
from roleml.cli.sweep import command as sweep
from roleml.hosting.foreground import tell
from roleml.shared.garbage import postponing_full_collections
from roleml.shared.interruptions import Interruption
from roleml.shared.output import (
    PrintedLines,
    print_error,
    showing_progress,
    surviving_its_reader,
    use_utf8_streams,
)
from roleml.shared.printable import without_passwords
from roleml.shared.signals import break_as_interrupt
from roleml.shared.usage import CommandError

__all__ = ["main"]

COMMANDS = [
    demo,
    data,
    train,
    predict,
    export,
    stats,
    new,
    run,
    batch,
    simulate,
    worker,
    sweep,
    runs,
    compare,
    show,
    check,
    graph,
    standing,
    submit,
    submitted,
    status,
    call,
    tail,
    logs,
    record,
    report,
    prometheus,
    doctor,
    broker,
    help_command,
    explain,
    completion,
]

#: the commands by their purpose, as `roleml --help` lists them
GROUPS = {
    "start here": "demo train predict new simulate",
    "data and configurations": "data stats check show graph",
    "results of runs": "runs report compare sweep export",
    "actors on a RabbitMQ broker": "broker run batch worker doctor",
    "running actors": "status top logs tail call record prometheus",
    "sites and their hub": "hub join devices submit watch stop fetch deliver key ui",
    "help": "help explain completion",
}

#: These commands import the user's framework, and then either end soon or begin a simulation.
_WITH_LONG_IMPORTS = (
    "demo",
    "train",
    "simulate",
    "stats",
    "predict",
    "export",
    "data",
    "check",
    "show",
    "graph",
)

DESCRIPTION = "Run, check and observe distributed machine learning applications."

EPILOG = """\
For a first try:
  roleml train digits --model mlp

'roleml COMMAND --help' describes a command and its options."""


class _Commands:
    """The place where modules add their commands. It keeps their summaries for the help."""

    def __init__(self, action: Any) -> None:
        self._action = action
        self._summaries: dict[str, str] = {}

    def add_parser(self, name: str, **options: Any) -> Any:
        self._summaries[name] = options["help"]
        return self._action.add_parser(name, **options)

    def overview(self) -> str:
        width = max(map(len, self._summaries))
        return "\n\n".join(
            "\n".join(
                [f"{title}:", *(f"    {name:{width}}  {self._summaries[name]}" for name in names.split())]
            )
            for title, names in GROUPS.items()
        )


class _PrintVersion(argparse.Action):
    """The flag `--version`. It finds the commit only when it is used, since that may start Git."""

    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
        from roleml.shared.build import version_with_commit

        print(f"roleml {version_with_commit()}")
        parser.exit()


def parser() -> argparse.ArgumentParser:
    """Return the parser of the whole command line, with a subparser for each command."""
    root = Parser(prog="roleml", usage="%(prog)s COMMAND [options]", epilog=EPILOG)
    root.add_argument(
        "--version",
        action=_PrintVersion,
        nargs=0,
        default=argparse.SUPPRESS,
        help="show the version and exit",
    )
    action = root.add_subparsers(
        prog="roleml", metavar="COMMAND", dest="command", required=True, help=argparse.SUPPRESS
    )
    commands = _Commands(action)
    for command in COMMANDS:
        command.register(commands)
    root.description = f"{DESCRIPTION}\n\n{commands.overview()}"
    root.set_defaults(root_parser=root)  # for `completion` and `help`
    return root


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command, and return its exit code: 0 done, 1 failed, 2 usage error, 130 interrupted."""
    return _parse_and_run(arguments, may_end_process=False)


def run_as_program() -> int:
    """Run the command of the program `roleml`. Unlike in `main`, a slow stop ends the process."""
    return _parse_and_run(None, may_end_process=True)


def _parse_and_run(arguments: Sequence[str] | None, *, may_end_process: bool) -> int:
    if arguments is None:
        _open_missing_streams()
        use_utf8_streams()
    with surviving_its_reader(), break_as_interrupt():
        root, words = parser(), list(sys.argv[1:] if arguments is None else arguments)
        if not words:
            root.exit(2, root.format_help())
        options = root.parse_args(words)
        options.words_given = list(map(without_passwords, words))  # they are shown in the next steps
        options.may_end_process = may_end_process
        if arguments is None and options.command in _WITH_LONG_IMPORTS:
            with postponing_full_collections():
                return _run(options)
        return _run(options)


def _open_missing_streams() -> None:
    """Use the null device for the standard streams that a program lacks, as it does under pythonw.exe."""
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            setattr(sys, name, open(os.devnull, mode, encoding="utf-8", errors="replace"))  # noqa: SIM115


def _run(options: argparse.Namespace) -> int:
    # Python's own handler would print the cells that a warning quotes as they are.
    last_resort, logging.lastResort = logging.lastResort, PrintedLines(logging.WARNING)
    try:
        with showing_progress(not getattr(options, "quiet", False)):
            code: int = options.run(options)
    except CommandError as error:
        text = f"roleml {options.command}: error: {error}"
        print_error("\n".join([text, *notes(error)]))
        return 2
    except (OSError, ModuleNotFoundError) as error:
        return tell(f"roleml {options.command}", error)
    except KeyboardInterrupt as error:
        print(f"\nroleml {options.command}: interrupted", file=sys.stderr)
        return error.exit_code if isinstance(error, Interruption) else INTERRUPTED
    finally:
        logging.lastResort = last_resort
    return code


if __name__ == "__main__":
    sys.exit(run_as_program())
