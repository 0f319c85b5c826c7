"""A command line after a failure, and one that is stopped during a command."""

from __future__ import annotations

import pytest

from roleml.shared.cli import CommandLineError, RuntimeCLI


class Shell(RuntimeCLI):
    def __init__(self, *lines: str) -> None:
        super().__init__()
        self.lines, self.done = lines, list[object]()
        self.on_eof = lambda: self.done.append("eof")
        self.add_command("work", self.attempt, expand_arguments=True)
        self.add_command("deploy", self.attempt, expand_arguments=True, essential=True)
        self.add_command("quit", self.stop, expand_arguments=True)

    def attempt(self, succeeds: bool) -> None:
        if not succeeds:
            raise KeyError("failed")
        self.done.append("work")


def test_only_help_runs_until_a_failed_essential_command_succeeds() -> None:
    shell = Shell("work no", "work yes", "deploy no")
    shell.run()
    with pytest.raises(CommandLineError, match="'work' was not run, because 'deploy' failed"):
        shell.execute("work yes")
    for line in ("help", "deploy on", "\N{BOM}work 1"):
        shell.execute(line)
    assert shell.done == ["work", "eof", "work", "work"]


@pytest.mark.parametrize(("line", "goes_on"), [("wrok", False), ("work off", False), ("work TRUE", True)])
def test_a_failure_or_a_typo_ends_the_input(line: str, goes_on: bool) -> None:
    shell = Shell(line, "work yes")
    shell.ends_at_failure = True
    shell.run()
    assert (shell.failure is None, "work" in shell.done, shell.done[-1]) == (goes_on, goes_on, "eof")


def test_a_stop_is_no_end_of_the_input(capsys: pytest.CaptureFixture[str]) -> None:
    shell = Shell("quit", "work yes")
    shell.run()
    shell.run()
    assert (shell.done, "EOF" in capsys.readouterr().out) == ([], False)


def test_a_stop_reaches_the_callbacks_of_the_running_command_even_if_they_come_late() -> None:
    shell = Shell()

    def outer() -> None:
        shell.when_stopped(lambda: shell.done.append("kept"))
        shell.when_stopped(lambda: shell.done.append("removed"))()
        shell.execute("quit")
        shell.when_stopped(lambda: shell.done.append("late"))

    shell.add_command("outer", outer, expand_arguments=True)
    shell.when_stopped(lambda: shell.done.append("outside"))
    shell.execute("outer")
    shell.stop()
    assert shell.done == ["kept", "late"]
