"""The tutorial, and the guides for a hub's users and a site's owner, on one real hub with three sites."""

from __future__ import annotations

import json
import re
import shlex
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pandas as pd
import pytest

from roleml.cli.main import main
from roleml.hub.site_rules.site_record import SiteRecord
from tests.actors import wait_until
from tests.broker.fixtures import vhost_on
from tests.broker.node import Node
from tests.manual import DOCS, command_lines, is_run, prepare, type_in
from tests.programs import Program
from tests.shown_output import assert_shown, examples_of

GUIDES = [DOCS / f"deploy/{name}.md" for name in ("hub", "site-owner", "site-rules", "site-network")]
PAGES = [DOCS / "get-started/tutorial.md", *GUIDES]
SITES = ("north", "south", "west")
NORTH_TABLE = "examples/standing/north/patients.csv"
RUN_DEADLINE_S = 200


class Reader:
    """Someone who types the commands of the pages. A test names each command by a part of its text."""

    def __init__(self, terminals: ExitStack, capsys: pytest.CaptureFixture[str]) -> None:
        self._terminals = terminals
        self._capsys = capsys
        self._remaining = {
            line for page in PAGES for line in command_lines(page, with_broker=True) if is_run(page, line)
        }
        self._outputs: dict[str, str] = {}
        self._programs: dict[str, Program] = {}

    def take(self, text: str) -> str:
        """Tick off the shortest command with this text, and return it."""
        line = min((line for line in self._remaining if text in line), key=len)
        self._remaining.remove(line)
        return line

    def run(self, text: str, *more_arguments: str, code: int = 0) -> str:
        """Run a command in this process, without its redirection, and return its output."""
        line = self.take(text)
        real_code = main([*shlex.split(line.partition(" > ")[0])[1:], *more_arguments])
        self._outputs[line] = "".join(self._capsys.readouterr())
        assert real_code == code, self._outputs[line]
        return self._outputs[line]

    def run_in_shell(self, text: str) -> None:
        line = self.take(text)
        self._outputs[line] = type_in(Path.cwd(), [line])

    def start(self, text: str) -> Program:
        """Start a command that needs its own terminal."""
        line = self.take(text)
        program = self._terminals.enter_context(Program(Path.cwd(), *shlex.split(line)))
        self._terminals.callback(program.end)
        self._terminals.callback(program.terminate)
        self._programs[line] = program
        return program

    def finish(self) -> None:
        """End all programs. Fail unless each command has run, and has printed what its page shows."""
        self._terminals.close()
        assert not self._remaining
        outputs = self._outputs | {line: program.text for line, program in self._programs.items()}
        for page in PAGES:
            for command, lines in examples_of(page, with_broker=True):
                assert_shown(lines, outputs.get(command, ""))


@pytest.fixture
def reader(
    tmp_path: Path, managed_node: Node, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Reader]:
    """A reader who has started a broker. test_readme.py runs both commands for that itself."""
    monkeypatch.chdir(tmp_path)
    prepare(tmp_path, PAGES[0])
    with vhost_on(managed_node) as vhost, ExitStack() as terminals:
        reader = Reader(terminals, capsys)
        reader.take("broker up --management")
        reader.take("broker up --host")
        monkeypatch.setenv("ROLEML_BROKER", managed_node.url(vhost=vhost))
        yield reader


def wait_for_offer(folder: Path, number: int) -> None:
    wait_until(lambda: number in [run.number for run in SiteRecord(folder).runs()], RUN_DEADLINE_S)


def approve_at_all_sites(reader: Reader, number: int) -> None:
    for name in SITES:
        wait_for_offer(Path(f"study/roleml-{name}"), number)
    reader.run_in_shell(f"--approve {number}; done")


def read_result(folder: str) -> dict[str, float]:
    return json.loads(Path(folder, "run.json").read_text("utf-8"))["result"]


def train_the_builtin_model(reader: Reader) -> None:
    submission = reader.start("diagnosis.yaml --watch")
    submission.line_with("waiting for approval")
    wait_for_offer(Path("study/roleml-north"), 1)
    reader.run("runs study/north")
    approve_at_all_sites(reader, 1)
    approve_at_all_sites(reader, 2)
    assert submission.end() == 0, submission.text
    reader.run("fetch 2")
    assert read_result("runs/sites")["clients.test_accuracy.count"] == len(SITES)
    assert_predicts_diagnoses(reader.run("predict runs/sites"))


def train_the_signed_network(reader: Reader) -> None:
    reader.run_in_shell("roleml key")
    reader.run_in_shell("cat trust.yaml")
    reader.run_in_shell("--sign")
    approve_at_all_sites(reader, 3)
    reader.run("watch 3")
    commands = [
        "roleml fetch 3 --output runs/network",
        f"roleml predict runs/network {NORTH_TABLE} --model network.Net",
    ]
    assert_predicts_diagnoses(type_in(Path.cwd(), commands))


def assert_predicts_diagnoses(output: str) -> None:
    predicted = re.findall(r"(?m)\.csv,\d+,(\w+)$", output)
    assert (pd.read_csv(NORTH_TABLE).diagnosis == predicted).mean() > 0.8, output


def follow_the_guide_for_owners(reader: Reader) -> None:
    """Decide on run 4. The guide has the site's files in the current folder."""
    shutil.move("study/north.invitation", ".")
    shutil.move("study/roleml-north", ".")
    shutil.copy(NORTH_TABLE, ".")
    reader.run("doctor north")
    reader.start("join north").line_with("stands by")
    reader.run("--purpose")
    wait_for_offer(Path("roleml-north"), 4)
    assert "run 4 is waiting for your decision" in reader.run("runs north")
    reader.run("--try 4")
    reader.run("--approve 4")
    reader.run("stop 4 --device")
    assert "ask our ethics board first" in reader.run("north.invitation --record")
    assert "ExecStart=" in reader.run("--systemd")


@pytest.mark.broker
@pytest.mark.timeout(400)
def test_a_study_follows_the_manual(
    reader: Reader, managed_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    management = ("--management", f"http://127.0.0.1:{managed_node.management_port}")
    reader.run("--users alice", *management)
    reader.start("hub study/hub.yaml")
    sites = {name: reader.start(f"join study/{name}") for name in SITES}
    for site in sites.values():
        site.line_with("fingerprint")
    monkeypatch.setenv(*reader.take("export ").split()[1].split("="))
    train_the_builtin_model(reader)
    train_the_signed_network(reader)
    assert "min_count" in reader.run("roleml devices")

    sites["north"].terminate()
    sites["north"].end()
    follow_the_guide_for_owners(reader)
    reader.run("runs --broker")
    reader.run("roleml stop 4")
    reader.run("updates=[]", code=1)

    for command in ("ui --device", "roleml ui"):
        pages = reader.start(command)
        pages.line_with("http://")
        pages.terminate()
        pages.end()
    reader.run("--admins bob", *management)
    assert "fetched" in reader.run("bob.invitation --record")
    reader.run("--delete 2")
    reader.finish()
