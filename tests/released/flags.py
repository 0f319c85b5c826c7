"""The flags of today's commands. As a program, this records the new ones as those of a release."""

from __future__ import annotations

import argparse
from collections.abc import Iterator

from roleml.cli.abbreviations import RECORD, releases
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
    lines = []
    for each in parsers(parser()):
        known = {flag for release in releases() for flag in release.get(each.prog, ())}
        if new := [flag for flag in each.flags() if flag not in known]:
            lines.append(f"{each.prog}: {' '.join(new)}\n")
    if lines:
        RECORD.write_text(RECORD.read_text() + "\n" + "".join(lines))
