"""The parser of all commands: its help, its suggestions, and the flags that it adds late."""

from __future__ import annotations

import argparse
import itertools
import os
import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Sequence
from typing import Any, NoReturn

from roleml.shared.output import fitted
from roleml.shared.printable import printable, without_passwords
from roleml.shared.suggestions import did_you_mean, nearest, row_filter_advice

_FLAG = re.compile(r"--[^\s=]+|-[a-z][\w-]{2,}")


class Formatter(argparse.HelpFormatter):
    """Help whose lines break only between words. Paragraphs and indented lines are kept."""

    def _split_lines(self, text: str, width: int) -> list[str]:
        return _wrapped(" ".join(text.split()), width)

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        lines: list[str] = []
        for is_prose, group in itertools.groupby(text.splitlines(), lambda line: bool(line[:1].strip())):
            block = list(group)
            lines += _wrapped(" ".join(block), width - len(indent)) if is_prose else block
        return textwrap.indent("\n".join(lines), indent)


class Parser(argparse.ArgumentParser):
    """A parser that suggests flags, hides passwords, and can add flags only when its command is used."""

    #: adds flags whose definition takes too long to import for every command
    later: Callable[[argparse.ArgumentParser], object] | None = None
    #: True if the command reads the user's tables, so that an unknown flag may be meant to select rows
    reads_tables = False
    __commands: Any = None

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        kwargs.setdefault("formatter_class", Formatter)
        super().__init__(*args, **kwargs)
        self.set_defaults(own_parser=self)  # that of the innermost command wins
        #: the commands below this one, if this one also has arguments of its own
        self.verbs: dict[str, Parser] = {}

    def add_verb(self, name: str, **options: Any) -> Parser:
        """Add a command such as `hub init`. If a file has that name, the word stays an argument."""
        self.verbs[name] = Parser(prog=f"{self.prog} {name}", **options)
        return self.verbs[name]

    def add_subparsers(self, **kwargs: Any) -> Any:
        self.__commands = super().add_subparsers(**kwargs)
        return self.__commands

    def add_all_flags(self) -> None:
        """Call `later`, once."""
        later, self.later = self.later, None
        if later is not None:
            later(self)

    def flags(self) -> list[str]:
        """Return all flags of this command."""
        self.add_all_flags()
        return [flag for action in self._actions for flag in action.option_strings]

    def parse_args(self, args: Any = None, namespace: Any = None) -> Any:
        options, unknown = self.parse_known_args(args, namespace)
        if unknown:
            options.own_parser.error(f"unrecognized arguments: {' '.join(unknown)}")
        return options

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        flags = self.flags()
        words = list(sys.argv[1:] if args is None else args)
        if words and words[0] in self.verbs and not os.path.isfile(words[0]):
            return self.verbs[words[0]].parse_known_args(words[1:], namespace)
        wants_help = not {"-h", "--help"}.isdisjoint(words)
        for at, word in enumerate(words):
            if word == "--":
                break
            if self.__commands is not None and not word.startswith("-"):
                self.__check_command(word)
                break  # the other words are for the parser of that command
            flag, _, value = word.partition("=")
            if not _FLAG.fullmatch(flag) or word[:2] in flags:  # such as -j16
                continue
            if any(each.startswith(flag) for each in flags):
                continue
            if not (wants_help or " " in value):  # argparse takes a word with a space for a value
                given = [word, *(each for each in words[at + 1 : at + 2] if not each.startswith("-"))]
                self.error(f"unrecognized arguments: {' '.join(given)}{self.__hint(flag, flags)}")
        return super().parse_known_args(words, namespace)

    def error(self, message: str) -> NoReturn:
        self.print_usage(sys.stderr)
        text = f"{self.prog}: error: {printable(without_passwords(message), indent='')}"
        self.exit(2, f"{fitted(text, sys.stderr)}\n")

    def __check_command(self, word: str) -> None:
        commands = self.__commands.choices
        if word not in commands:
            hint = did_you_mean(word, commands) or f"; '{self.prog} --help' lists the commands"
            self.error(f"unknown command {word!r}{hint}")

    def __hint(self, word: str, flags: Sequence[str]) -> str:
        name = word.lstrip("-")
        commands = () if self.__commands is None else self.__commands.choices.values()
        if any(word in command.flags() for command in commands):
            return f"; write it after the command, as in '{self.prog} {self.__commands.metavar} {word}'"
        if self.reads_tables and (advice := row_filter_advice(name)):
            return advice
        if (near := _nearest_flag(name, flags)) is not None:
            return f"; did you mean {near}?"
        if "--set" in flags:
            return f"; to change a setting, write --set {name.replace('-', '_')}=VALUE"
        return f"; '{self.prog} --help' lists the options"


def _nearest_flag(name: str, flags: Iterable[str]) -> str | None:
    names = [flag[2:] for flag in flags if flag.startswith("--")]
    near = nearest(name, names)
    return None if near is None else f"--{near}"


def _wrapped(text: str, width: int) -> list[str]:
    return textwrap.wrap(text, width, break_long_words=False, break_on_hyphens=False)
