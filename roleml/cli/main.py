"""`roleml`: parses the command line, and calls the command's module."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence

import roleml
from roleml.cli import batch, completion, data, predict, run, runs, show, simulate, stats, train, worker
from roleml.cli.broker import command as broker
from roleml.cli.check import command as check
from roleml.cli.command import INTERRUPTED, notes
from roleml.cli.compare import command as compare
from roleml.cli.demo import command as demo
from roleml.cli.doctor import command as doctor
from roleml.cli.explain import command as explain
from roleml.cli.flags import Parser
from roleml.cli.graph import command as graph
from roleml.cli.hub import standing, submit, submitted
from roleml.cli.new import command as new
from roleml.cli.prometheus import command as prometheus
from roleml.cli.remote import call, logs, record, tail
from roleml.cli.report import command as report
from roleml.cli.status import command as status
from roleml.cli.sweep import command as sweep
from roleml.hosting.foreground import tell
from roleml.shared.interruptions import Interruption
from roleml.shared.output import surviving_its_reader
from roleml.shared.usage import CommandError

__all__ = ["main"]

COMMANDS = [
    demo,
    data,
    train,
    predict,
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
    explain,
    completion,
]


def parser() -> argparse.ArgumentParser:
    """Return the parser of the whole command line, with a subparser for each command."""
    root = Parser(
        prog="roleml", description="Run, check and observe distributed machine learning applications."
    )
    root.add_argument("--version", action="version", version=f"roleml {roleml.__version__}")
    commands = root.add_subparsers(title="commands", metavar="COMMAND", dest="command", required=True)
    for command in COMMANDS:
        command.register(commands)
    root.set_defaults(root_parser=root)  # for `completion`
    return root


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one command, and return its exit code: 0 done, 1 failed, 2 usage error, 130 interrupted."""
    with surviving_its_reader():
        root, words = parser(), list(sys.argv[1:] if arguments is None else arguments)
        if not words:
            root.exit(2, root.format_help())
        options = root.parse_args(words)
        options.words_given = words
        return _run(options)


def _run(options: argparse.Namespace) -> int:
    try:
        code: int = options.run(options)
    except CommandError as error:
        text = f"roleml {options.command}: error: {error}"
        print("\n".join([text, *notes(error)]), file=sys.stderr)
        return 2
    except (OSError, ModuleNotFoundError) as error:
        return tell(f"roleml {options.command}", error)
    except KeyboardInterrupt as error:
        print(f"\nroleml {options.command}: interrupted", file=sys.stderr)
        return error.exit_code if isinstance(error, Interruption) else INTERRUPTED
    return code


if __name__ == "__main__":
    sys.exit(main())
