"""The output that the manual shows, and its comparison with the real output.

In a `console` block, the lines after `$ command` are that command's output. The output of a page's Python
code is a `text` block after the comment `<!-- output -->`.

A page may omit lines. Within a line, `...` stands for any text, such as a time or a path. The widths of gaps
do not count, and a decimal number may differ slightly, since processors round differently.
"""

from __future__ import annotations

import math
import re
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from tests.manual import BLOCK_OF_COMMANDS, type_in

DECIMAL = re.compile(r"(?<![\d.])(\d+\.\d+)(?!\.?\d)")
RELATIVE_TOLERANCE = 0.02
#: The shell prints this line before each command.
SEPARATOR = "-- next command --"


class Example(NamedTuple):
    """A command, and the lines that a page shows after it."""

    command: str
    lines: list[str]


def examples_of(page: Path, *, with_broker: bool | None = None) -> list[Example]:
    """Return the commands of a page's console blocks in their order. By default, those of all blocks."""
    examples = []
    for mark, language, block in BLOCK_OF_COMMANDS.findall(page.read_text("utf-8")):
        if language == "console" and with_broker in (None, bool(mark)):
            for entry in re.split(r"(?m)^\$ ", block)[1:]:
                command, *lines = entry.splitlines()
                examples.append(Example(re.sub(r" +# .*", "", command), _with_content(lines)))
    return examples


def python_output_of(page: Path) -> list[str]:
    """Return the lines that a page shows as the output of its Python code."""
    blocks = re.findall(r"(?s)<!-- output -->\n```text\n(.*?)```", page.read_text("utf-8"))
    return _with_content("".join(blocks).splitlines())


def _with_content(lines: Iterable[str]) -> list[str]:
    """Return the lines without blank ones, omissions, and what the reader types at the Conductor's prompt."""
    return [line for line in lines if line.strip() not in ("", "...") and not line.startswith("RoleML> ")]


def is_same_line(shown: str, real: str) -> bool:
    pieces = DECIMAL.split(" ".join(shown.split()))
    texts = [".*".join(map(re.escape, re.split(r" ?\.\.\. ?", text))) for text in pieces[::2]]
    match = re.fullmatch(DECIMAL.pattern.join(texts), " ".join(real.split()))
    return match is not None and all(map(_is_close, pieces[1::2], match.groups(), strict=True))


def _is_close(shown: str, real: str) -> bool:
    last_digit = 10 ** -len(shown.partition(".")[2])
    return math.isclose(float(shown), float(real), rel_tol=RELATIVE_TOLERANCE, abs_tol=1.5 * last_digit)


def first_missing_line(lines: Iterable[str], output: str) -> str | None:
    """Return the first of these lines that the output lacks, if it must have them in this order."""
    remaining = iter(output.splitlines())
    for line in lines:
        if not any(is_same_line(line, real) for real in remaining):
            return line
    return None


def assert_shown(lines: Iterable[str], output: str) -> None:
    """Fail unless the output has these lines, in this order."""
    missing = first_missing_line(lines, output)
    assert missing is None, f"the manual shows\n{missing}\nbut the output is\n{output}"


def assert_output_of(page: Path, command: str, output: str) -> None:
    """Fail unless a page shows true output after the one command that contains this text."""
    (example,) = [each for each in examples_of(page) if command in each.command and each.lines]
    assert_shown(example.lines, output)


def assert_output_with_broker(page: Path, output: str) -> None:
    """Fail unless the output of all terminals has what a page shows in its blocks that need a broker."""
    examples = [each for each in examples_of(page, with_broker=True) if each.lines]
    assert examples
    for example in examples:
        assert_shown(example.lines, output)


def outputs_of(folder: Path, commands: list[str], **environment: str) -> list[str]:
    """Run commands in one shell, and return the output of each. All must succeed."""
    script = [line for command in commands for line in (f"echo; echo {SEPARATOR}", command)]
    return re.split(rf"(?m)^{SEPARATOR}\n", type_in(folder, script, **environment))[1:]
