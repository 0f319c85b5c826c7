"""`roleml graph`: the topology of a configuration."""

from __future__ import annotations

import re
import shutil
import sys
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli.graph import draw
from roleml.cli.main import main
from roleml.experiments.checks.calls import calls_of, has_computed_calls
from roleml.experiments.checks.files import read
from roleml.experiments.checks.topology import Topology
from roleml.library.architectures import ARCHITECTURES
from roleml.runs.topology import Edge
from tests.cli.graph_roles import Asks, Listens, Silent

EXAMPLES = sorted(Path(__file__).resolve().parents[2].glob("examples/*/config*.yaml"))

CONFIG = """
profiles: [{name: boss}, {name: w1}, {name: w2}, {name: w3}, {name: other}]
roles:
  boss:
    asks: {class: tests.cli.graph_roles.Asks}
    listens: {class: tests.cli.graph_roles.Listens}
  w.: {worker: {class: tests.cli.graph_roles.Silent}}
  other: {helper: {class: tests.cli.graph_roles.Silent}}
relationship_rules:
  boss: {worker: 'w.', unknown: other/helper}
relationship_links:
  boss: {team: worker}
"""


@pytest.fixture
def config(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(sys, "path", list(sys.path))
    file = tmp_path / "config.yaml"
    file.write_text(CONFIG)
    return file


def topology(config: Path) -> Topology:
    return Topology.of(read(config).actors)


def test_literal_calls_are_found_in_the_code() -> None:
    assert calls_of(Asks) == {("worker", "do-it"), ("team", "status"), ("helper", "ask"), ("listens", "told")}
    assert calls_of(Silent) == set()


def test_equal_actors_are_drawn_as_one(config: Path) -> None:
    groups = {group.label: group.roles for group in topology(config).groups}
    assert groups == {
        "boss": {"asks": "Asks", "listens": "Listens"},
        "w1 ... w3 (3 actors)": {"worker": "Silent"},
        "other": {"helper": "Silent"},
        "conductor": {"conductor": ""},
    }


def test_edges_are_calls_events_and_other_relationships(config: Path) -> None:
    assert set(topology(config).edges) == {
        Edge(("boss", "asks"), ("w1", "worker"), ("do-it", "status"), "call"),
        Edge(("boss", "asks"), ("boss", "listens"), ("told",), "call"),
        Edge(("w1", "worker"), ("boss", "listens"), ("done",), "event"),
        Edge(("boss", ""), ("other", "helper"), ("unknown",), "relationship"),
    }
    assert Listens.event_handlers


def test_the_graph_as_text(config: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["graph", str(config)]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "boss",
        "  asks  (Asks)",
        "    calls told on listens",
        "    calls do-it, status on worker at w1 ... w3 (3 actors)",
        "  listens  (Listens)",
        "    receives done from worker at w1 ... w3 (3 actors)",
        "  relationship 'unknown' refers to other/helper",
        "w1 ... w3 (3 actors)",
        "  worker  (Silent)",
        "other",
        "  helper  (Silent)",
        "conductor",
        "  conductor",
    ]


def test_the_graph_as_mermaid(config: Path) -> None:
    lines = draw.mermaid(topology(config)).splitlines()
    assert lines[0] == "flowchart LR"
    assert '  subgraph w1_["w1 ... w3 (3 actors)"]' in lines
    assert '  boss__asks -- "do-it, status" --> w1__worker' in lines
    assert '  w1__worker -. "done" .-> boss__listens' in lines
    assert '  boss_ == "unknown" ==> other__helper' in lines
    assert sum(line.startswith("  subgraph") for line in lines) == lines.count("  end")


def test_the_graph_as_dot(config: Path) -> None:
    text = draw.dot(topology(config))
    assert text.count("{") == text.count("}")
    assert 'boss__asks -> w1__worker [label="do-it\\nstatus"];' in text
    assert "boss__asks -> other__helper" in text
    assert "ltail=cluster_boss_" in text


def test_names_that_begin_with_a_digit_are_quoted() -> None:
    drawn = Topology.live({"5g": report("5g")})
    assert "    _5g__worker [label=" in draw.dot(drawn)


def test_the_graph_as_svg_comes_from_graphviz(
    config: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    programs = tmp_path / "bin"
    programs.mkdir()
    (programs / "dot").write_text('#!/bin/sh\n[ "$1" = -Tsvg ] && echo "<svg>" && cat && echo "</svg>"\n')
    (programs / "dot").chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:/usr/bin:/bin")
    assert main(["graph", str(config), "-f", "svg", "-o", str(tmp_path / "g.svg")]) == 0
    assert (tmp_path / "g.svg").read_text() == f"<svg>\n{draw.dot(topology(config))}</svg>\n\n"
    (programs / "dot").write_text("#!/bin/sh\necho 'no memory' >&2\nexit 3\n")
    assert main(["graph", str(config), "-f", "svg"]) == 2
    assert "Graphviz failed: no memory" in capsys.readouterr().err
    monkeypatch.setattr(shutil, "which", lambda name: None)
    assert main(["graph", str(config), "-f", "svg"]) == 2
    assert "install it (apt-get install graphviz)" in capsys.readouterr().err


def test_mistakes_are_reported_and_the_rest_is_drawn(
    config: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config.write_text(CONFIG + "deployment_ordr: []\n")
    assert main(["graph", str(config)]) == 1
    out, err = capsys.readouterr()
    assert "calls told on listens" in out
    assert f"the configuration has 1 error; list them with: roleml check {config}" in err
    assert main(["graph", "nowhere.yaml"]) == 2


@pytest.mark.parametrize("example", EXAMPLES, ids=lambda path: f"{path.parent.name}-{path.stem}")
@pytest.mark.first_rows(4)
def test_every_example_can_be_drawn(example: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["graph", str(example), "-f", "mermaid"]) == 0
    assert re.search(" (-->|==>) ", capsys.readouterr().out), "no actors are connected"


@pytest.mark.parametrize("architecture", ARCHITECTURES)
def test_each_architecture_is_drawn_with_calls_of_channels_that_exist(
    architecture: str, config: Path
) -> None:
    config.write_text(f"federated: {{model: mlp, data: digits, clients: 4, architecture: {architecture}}}")
    actors = read(str(config)).actors
    assert "train2" in draw.text(Topology.of(actors))
    for actor in actors.values():
        for role in actor.roles.values():
            for relationship, channel in getattr(role.cls, "indirect_calls", ()):
                members = [member.instance for member in actor.members(relationship)]
                for actor_name, role_name in members or [(actor.name, relationship)]:
                    callee = actors[actor_name].roles[role_name].cls
                    assert channel in {*callee.services, *callee.tasks}


def report(actor: str, **told: Any) -> dict[str, Any]:
    """Return the report of an actor with one role beside its native one."""
    roles = {"actor": {"class": "roleml.core.actor.native.NativeRole"}, "worker": {"class": "my.Worker"}}
    return {"actor": actor, "roles": roles, "relationships": {}, "calls": [], "subscriptions": []} | told


def test_running_actors_are_drawn_with_the_calls_that_they_have_made() -> None:
    others = {"peer": ["w1/worker", "w2/worker"], "manager": ["boss/actor"], "/": ["boss/actor"]}
    calls = [
        {"role": "worker", "target": "w1/worker", "channel": "train", "number": 3},
        {"role": "worker", "target": "w2/worker", "channel": "train", "number": 4},
        {"role": "worker", "target": "gone/worker", "channel": "train", "number": 9},
        {"role": "cli", "target": "w1/worker", "channel": "look", "number": 1},
    ]
    events = [{"role": "worker", "source": "boss/worker", "channel": "done"}]
    reports = [
        report("boss", calls=calls, relationships=others),
        report("w1", subscriptions=events, relationships={"unused": ["boss/worker"]}),
        report("w2", relationships={"unused": ["boss/worker"]}),
        report("observer", roles={"actor": {}}),
    ]
    drawn = Topology.live({each["actor"]: each for each in reports})
    assert {group.label: group.roles for group in drawn.groups} == {
        "boss": {"worker": "Worker"},
        "w1, w2": {"worker": "Worker"},
    }
    assert set(drawn.edges) == {
        Edge(("boss", "worker"), ("w1", "worker"), ("train (7 times)",), "call"),
        Edge(("boss", "worker"), ("w1", "worker"), ("done",), "event"),
        Edge(("w1", ""), ("boss", "worker"), ("unused",), "relationship"),
    }


def test_a_configuration_or_a_broker_is_needed(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["graph"]) == 2
    assert (
        "nothing to draw: name a configuration, or use --live for the running actors"
        in capsys.readouterr().err
    )


TEAM = "team"


class Gathering(rml.Role):
    def all(self) -> None:
        clients = self.ctx.relationships.get_relationship_view("client")
        self.call_task_group(clients, "train")

    def some(self) -> None:
        members = sorted(self.ctx.relationships.get_relationship_view(TEAM))
        members = [each for each in members[:3] if each != self.id]
        self.call_group(group=members, channel_name="vote")
        for member in members:
            self.call(member, "thank")


class Choosing(rml.Role):
    def ask(self, clients: list[rml.RoleInstanceID]) -> None:
        self.call_group(clients, "train")


def test_the_members_of_a_relationship_are_followed_through_variables() -> None:
    assert calls_of(Gathering) == {("client", "train"), ("team", "vote"), ("team", "thank")}
    assert (calls_of(Choosing), has_computed_calls(Choosing), has_computed_calls(Gathering)) == (
        set(),
        True,
        False,
    )


class Reusing(rml.Role):
    def run(self, is_late: bool) -> None:
        view = self.ctx.relationships.get_relationship_view
        for each in self.ctx.relationships.get_relationship_view("client"):
            self.call(each, "train")
        for each in self.ctx.relationships.get_relationship_view("monitor"):
            self.call(each, "log")
        group = self.ctx.relationships.get_relationship_view("edge")
        if is_late:
            group = self.ctx.relationships.get_relationship_view("spare")
        self.call_group(group, "merge")
        group = view("computed")
        self.call_group(group, "stop")


def test_a_variable_that_is_used_again_invents_no_calls() -> None:
    assert calls_of(Reusing) == {
        ("client", "train"),
        ("monitor", "log"),
        ("edge", "merge"),
        ("spare", "merge"),
    }
    assert has_computed_calls(Reusing)
