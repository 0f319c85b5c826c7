"""The flags of released versions, and their abbreviations, keep their meaning."""

from __future__ import annotations

import argparse
from typing import NoReturn

import pytest

from roleml.cli.abbreviations import releases
from roleml.cli.main import parser
from roleml.cli.parsing import Parser
from tests.released.flags import parsers

#: Abbreviations that have become flags of their own. A new flag must not add to them.
REPLACED = {("roleml simulate", "--device"), ("roleml sweep", "--seed")}


class Released(argparse.ArgumentParser):
    """The plain argparse of the releases."""

    def error(self, message: str) -> NoReturn:
        raise ValueError(message)


def with_flags(cls: type[argparse.ArgumentParser], command: str, flags: list[str]) -> argparse.ArgumentParser:
    """Return a parser whose result names the flag that it has found."""
    made = cls(prog=command, add_help=False)
    for flag in flags:
        made.add_argument(flag, dest="flag", action="store_const", const=flag)
    return made


@pytest.mark.parametrize("number", range(len(releases())))
def test_each_flag_and_abbreviation_of_a_release_means_the_same_today(number: int) -> None:
    today = {each.prog: each.flags() for each in parsers(parser())}
    released = releases()[: number + 1]
    changed, tried = set(), 0
    for command in {command for release in released for command in release}:
        flags = [flag for release in released for flag in release.get(command, ())]
        assert set(flags) <= set(today[command]), command
        then, now = with_flags(Released, command, flags), with_flags(Parser, command, today[command])
        for word in {flag[:end] for flag in flags if flag[1] == "-" for end in range(3, len(flag) + 1)}:
            try:
                meant = then.parse_args([word]).flag
            except ValueError:  # it was ambiguous
                continue
            tried += 1
            if now.parse_args([word]).flag != meant:
                changed.add((command, word))
    assert tried > 500
    assert changed <= REPLACED


def test_a_later_flag_does_not_make_an_abbreviation_ambiguous() -> None:
    root = parser()
    (train,) = (each for each in parsers(root) if each.prog == "roleml train")
    train.add_argument("--round-timeout")
    assert root.parse_args(["train", "--round", "3"]).rounds == 3
    assert root.parse_args(["train", "--round=4"]).rounds == 4
    assert root.parse_args(["train", "--round-t", "5"]).round_timeout == "5"


def test_only_flags_are_expanded_and_only_by_their_own_command() -> None:
    options = parser().parse_args(["train", "--ver", "--script-args", "--rou 3", "--", "--rou"])
    assert (options.verbose, options.script_args, options.sources) == (True, ["--rou", "3"], ["--rou"])


def test_the_flag_of_another_command_is_not_taken_for_an_abbreviation_in_silence(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert parser().parse_args(["train", "--client", "8", "--rou", "2"]).clients == 8
    assert capsys.readouterr().err == (
        "roleml train: --client is an option of another command; here, it is short for --clients\n"
    )


def test_the_option_valid_leaves_the_abbreviation_of_validation_alone() -> None:
    options = parser().parse_args(["train", "--valid", "0.2", "--valid-ranges", "{temp: [0, 9]}"])
    assert (options.validation, options.valid) == (0.2, {"temp": [0, 9]})
