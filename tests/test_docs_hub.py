"""The commands of the manual for a hub's users and a site's owner, on one real hub with three sites."""

from __future__ import annotations

import json
import shlex
import shutil
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.hub.site_rules.site_record import SiteRecord
from tests.actors import wait_until
from tests.broker.fixtures import vhost_on
from tests.broker.node import Node
from tests.manual import DOCS, command_lines, is_run, prepare
from tests.programs import Program

PAGES = [DOCS / f"deploy/{name}.md" for name in ("hub", "site-owner", "site-network")]
RUN_DEADLINE_S = 200


class Reader:
    """Someone who types the commands of the pages. A test names each command by a part of its text."""

    def __init__(self, terminals: ExitStack, capsys: pytest.CaptureFixture[str]) -> None:
        self._terminals = terminals
        self._capsys = capsys
        self.remaining = {
            line for page in PAGES for line in command_lines(page, with_broker=True) if is_run(page, line)
        }

    def take(self, text: str) -> list[str]:
        """Tick off the shortest command with this text, and return its words without any redirection."""
        line = min((line for line in self.remaining if text in line), key=len)
        self.remaining.remove(line)
        return shlex.split(line.partition(" > ")[0])

    def run(self, text: str, *more_arguments: str) -> str:
        """Run a command in this process, and return its output."""
        code = main([*self.take(text)[1:], *more_arguments])
        output = "".join(self._capsys.readouterr())
        assert code == 0, output
        return output

    def start(self, text: str) -> Program:
        """Start a command that needs its own terminal."""
        program = self._terminals.enter_context(Program(Path.cwd(), *self.take(text)))
        self._terminals.callback(program.end)
        self._terminals.callback(program.terminate)
        return program


@pytest.fixture
def reader(
    tmp_path: Path, managed_node: Node, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> Iterator[Reader]:
    """A reader who has started a broker. test_readme.py runs that command itself."""
    monkeypatch.chdir(tmp_path)
    prepare(tmp_path, PAGES[0])
    with vhost_on(managed_node) as vhost, ExitStack() as terminals:
        reader = Reader(terminals, capsys)
        reader.take("roleml broker up")
        monkeypatch.setenv("ROLEML_BROKER", managed_node.url(vhost=vhost))
        yield reader


def wait_for_offer(folder: Path, number: int) -> None:
    wait_until(lambda: number in [run.number for run in SiteRecord(folder).runs()], RUN_DEADLINE_S)


@pytest.mark.broker
@pytest.mark.timeout(400)
def test_a_study_follows_the_manual(
    reader: Reader, managed_node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    reader.run("hub init", "--management", f"http://127.0.0.1:{managed_node.management_port}")
    reader.start("hub study/hub.yaml")
    north = reader.start("join study/north")
    south = reader.start("join study/south")
    west = reader.start("join study/west")
    for site in (north, south, west):
        site.line_with("fingerprint")
    submission = reader.start("--watch")
    for number in (1, 2):
        for name in ("north", "south", "west"):
            wait_for_offer(Path(f"study/roleml-{name}"), number)
            reader.run(f"{name}.invitation --approve {number}")
    assert submission.end() == 0, submission.text

    monkeypatch.setenv(*reader.take("export ")[1].split("="))
    assert "min_count" in reader.run("roleml devices")
    assert "finished" in reader.run("runs --broker")
    assert "accuracy" in reader.run("watch 2")
    reader.run("fetch 2")
    results = [json.loads(file.read_text("utf-8"))["result"] for file in Path("runs").glob("*/run.json")]
    assert any("clients.test_accuracy" in result for result in results)

    # The owner's page has the site's files in the current folder.
    north.terminate()
    north.end()
    shutil.move("study/north.invitation", ".")
    shutil.move("study/roleml-north", ".")
    shutil.copy("examples/standing/north/patients.csv", ".")
    reader.run("doctor north")
    reader.start("join north").line_with("fingerprint")
    reader.run("--study 1")
    wait_for_offer(Path("roleml-north"), 3)
    assert "run 3 is waiting for your decision" in reader.run("runs north")
    assert "loss" in reader.run("--try 3")
    reader.run("--approve 3")
    reader.run("stop 3 --device")
    assert "ask our ethics board first" in reader.run("north.invitation --record")
    assert "ExecStart=" in reader.run("--systemd")
    reader.run("roleml stop 3")

    for command in ("ui --device", "roleml ui"):
        pages = reader.start(command)
        pages.line_with("http://")
        pages.terminate()
        pages.end()
    assert "fetched" in reader.run("bob.invitation --record")
    reader.run("--delete 2")
    assert not reader.remaining
