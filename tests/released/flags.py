"""The parsers of all commands. As a program, this prints the flags of each command as JSON."""

from __future__ import annotations

import argparse
import json
import sys
from collections.abc import Iterator

from roleml.cli.main import parser
from roleml.cli.parsing import Parser

__all__ = ["parsers"]


def parsers(root: Parser) -> Iterator[Parser]:
    """Yield a parser, and those of all commands below it."""
    yield root
    yield from root.verbs.values()
    for action in root._actions:
        if isinstance(action, argparse._SubParsersAction):
            for command in action.choices.values():
                yield from parsers(command)


if __name__ == "__main__":
    json.dump({each.prog: each.flags() for each in parsers(parser())}, sys.stdout)
