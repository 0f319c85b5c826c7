"""`roleml check` reports all mistakes in a configuration with their places."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.cli.main import main
from roleml.core.actor.conditions import parse_conditions
from roleml.core.logs import configure_logging
from roleml.experiments.checks.contradictions import find_contradiction
from roleml.experiments.checks.files import check_file
from roleml.library.conductor.expansion import expand
from roleml.shared.yaml_files import load_yaml, save_yaml

ROLES = """
import roleml.essentials as rml

class Trainer(rml.Role):
    model = rml.Element(dict)
    trained = rml.Event()

    def __init__(self, share, rounds=1):
        super().__init__()

    @rml.Task(expand=True)
    def train(self, _): pass

class Server(rml.Role):
    @rml.Service(expand=True)
    def status(self, _): pass

    @rml.EventHandler("trainer", "trained", expand=True)
    def on_trained(self, _): pass

class Confused(rml.Role):
    @rml.EventHandler("trainer", "traind", expand=True)
    def on_traind(self, _): pass

    @rml.EventHandler("trainr", "trained", expand=True)
    def nobody(self, _): pass

    @rml.EventHandler("trainer", "trained", conditions={"loss__lt": 0.1, "loss__gt": 0.5}, expand=True)
    def never(self, _): pass

    @rml.MemberHandler("traner")
    def on_traner(self, member, change): pass

    @rml.MemberHandler("registered-later")
    def on_registered(self, member, change): pass

class Hermit(rml.Role):
    @rml.Service(expand=True)
    def ask(self, _): pass

class NoRole:
    pass
"""

RIGHT = """
profiles: [{name: server}, {name: client1}, {name: client2}]
roles:
  server: {server: {class: MODULE.Server}}
  client.*:
    trainer:
      class: MODULE.Trainer
      options: {share: '$c[0-1]'}
      impl: {model: {class: builtins.dict}}
      callers: server
relationship_rules:
  server: {trainer: client.*}
  conductor: {server: server}
"""

WRONG = """\
profiles: [{name: server}, {name: client1}, {name: client2}, {nam: client3}]
profles_separate: []
roles:
  servr: {x: {class: MODULE.Hermit}}
  server:
    server: {class: MODULE.Sever}
    confused: {class: MODULE.Confused}
    stranger: {class: MODULE.NoRole}
    missing: {class: nowhere.at.All}
  client1:
    trainer: {class: MODULE.Trainer, options: {shar: 1}, impl: {modl: {class: builtins.dict}}}
  client2:
    trainer:
      class: MODULE.Trainer
      options: {share: '$c[3-1]'}
      impl: {model: {clas: builtins.dict}}
    hermit: {class: MODULE.Hermit, optoins: {}}
connection_rules: ['client.*  server']
relationships:
  srver: {trainer: [client1/trainer]}
  server: {trainer: [client1/trainr, clinet2/trainer, a/b/c, client1/trainer]}
relationship_rules:
  clients.*: {server: server}
  client1: {server: servre}
relationship_links:
  server: {workers: trainr}
deployment_order: ['server', 'clients']
experiment:
  sed: 1
  conductor: MODULE.NoRole
"""

EXPECTED = [
    (1, "error", "unknown key 'nam' of a profile; did you mean 'name'?"),
    (1, "error", "a profile needs the key 'name'"),
    (2, "error", "unknown key 'profles_separate'"),
    (4, "warning", "'servr' matches no actor; the nearest is server"),
    (6, "error", "'Sever'; did you mean 'Server'?"),
    (7, "error", "'traind', which client1/trainer (Trainer) does not have; did you mean 'trained'"),
    (7, "error", "'traner', and server has no such relationship; did you mean 'trainer'?"),
    (
        7,
        "error",
        "subscribes to 'trainr', which is neither a relationship with members nor a role of server",
    ),
    (7, "error", "the conditions of Confused.never can never be met: loss cannot be gt 0.5 and lt 0.1"),
    (8, "error", "is not a role class"),
    (9, "error", "there is no module 'nowhere'"),
    (11, "error", "unknown option 'shar' of role class Trainer; did you mean 'share'?"),
    (11, "error", "needs the option 'share'"),
    (15, "error", "invalid template '$c[3-1]'"),
    (11, "error", "unknown element 'modl' of role class Trainer; did you mean 'model'?"),
    (16, "error", "unknown key 'clas'"),
    (17, "error", "unknown key 'optoins' of a role; did you mean 'options'?"),
    (18, "error", "expected two patterns separated by a space"),
    (20, "error", "there is no actor 'srver'; did you mean 'server'?"),
    (21, "error", "client1 has no such role; did you mean 'trainer'?"),
    (21, "error", "the actor 'clinet2', which does not exist; did you mean 'client2'?"),
    (21, "error", "expected 'actor/role'"),
    (23, "warning", "'clients.*' matches no actor"),
    (24, "warning", "'servre' matches no actor; the nearest is server"),
    (26, "warning", "'workers' is an alias of 'trainr', which has no members; did you mean 'trainer'?"),
    (27, "warning", "'clients' matches no actor"),
    (29, "error", "unknown key 'sed' of an experiment; did you mean 'seed'?"),
    (30, "error", "is not a role class"),
]

numbers = iter(range(10**6))


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(sys, "path", list(sys.path))
    (tmp_path / f"checked_roles_{next(numbers)}.py").write_text(ROLES)
    monkeypatch.chdir(tmp_path)
    return tmp_path


def write(folder: Path, text: str, name: str = "config.yaml") -> str:
    (module,) = folder.glob("checked_roles_*.py")
    (folder / name).write_text(text.replace("MODULE", module.stem))
    return name


def test_a_valid_configuration_passes(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", "--strict", write(folder, RIGHT)]) == 0
    assert capsys.readouterr().out == "1 file checked: 0 errors, 0 warnings\n"


@pytest.mark.parametrize(
    ("section", "complaint"),
    [
        ("{batch: 0}", "expected an integer of at least 1, not 0"),
        ("{batch: 8, devices: {client1: {speed: 0.5}}}", "use 'seconds' instead of 'speed'"),
        ("{actor: {sed: 1}}", "'sed' is not a key that all actors can share; did you mean 'seed'?"),
    ],
)
def test_mistakes_in_the_settings_of_an_experiment_are_found(
    folder: Path, capsys: pytest.CaptureFixture[str], section: str, complaint: str
) -> None:
    config = RIGHT.partition("experiment:")[0] + f"experiment: {section}\n"
    assert main(["check", write(folder, config)]) == 1
    assert complaint in capsys.readouterr().out


def test_all_mistakes_of_a_run_configuration_are_found_at_once(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    configure_logging("any")  # earlier settings of the log must not affect the output
    assert main(["check", write(folder, WRONG), "--json"]) == 1
    rows = json.loads(capsys.readouterr().out)
    shown = "\n".join(f"{r['line']}:{r['column']} {r['severity']} {r['text']}" for r in rows)
    for place, severity, text in EXPECTED:
        found = [r for r in rows if r["severity"] == severity and text in r["text"]]
        assert found, f"{text!r} is not among\n{shown}"
        assert place in {r["line"] for r in found}, f"{text!r} has another place in\n{shown}"
        assert all(r["column"] for r in found)
    assert len(EXPECTED) > 15


def test_editors_can_parse_the_output(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", write(folder, RIGHT.replace("trainer: client.*", "trainer: clinet1"))]) == 0
    lines = capsys.readouterr().out.splitlines()
    text = "relationship_rules.server.trainer: 'clinet1' matches no actor; the nearest is client1"
    assert f"config.yaml:12:21: warning: {text} [RML-C110]" in lines
    assert lines[-1].startswith("1 file checked: 0 errors, ")


ACTORS = """\
profiles:
- name: server
  roles: {server: {class: MODULE.Server}}
  relationships: {trainer: [client/trainer, other/trainer]}
- name: client
  roles:
    trainer: {class: MODULE.Trainer, options: {share: 1}}
  relationships: {server: server/sever}
- name: client
- name: lonely
  roles: {hermit: MODULE.Hermit}
"""


def test_a_list_of_actors_is_checked_as_a_whole(folder: Path) -> None:
    findings = check_file(write(folder, ACTORS))
    errors = {(each.mark.line, each.text.partition(";")[0]) for each in findings.errors if each.mark}
    assert errors == {
        (4, "'trainer' names the actor 'other', which does not exist"),
        (7, "the element 'model' of role class Trainer has no implementation"),
        (8, "'server' names server/sever, but server has no such role"),
        (9, "there are two actors named 'client'"),
    }
    assert {warning.text for warning in findings.warnings} == {
        "no role can reach lonely/hermit: no actor lists it under 'relationships'",
        "no role can reach server/server: no actor lists it under 'relationships'",
        "every user of the broker can call role 'trainer', and read or replace its model; "
        "restrict access, as in 'callers: [server]'",
    }


def test_callers_that_match_no_actor_are_reported(folder: Path) -> None:
    findings = check_file(write(folder, RIGHT.replace("callers: server", "callers: [server, servr/x]")))
    assert [(each.text, each.mark and each.mark.line) for _, each in findings.sorted()] == [
        ("'servr/x' matches no actor; the nearest is server", 10)
    ]


def test_a_group_that_waits_for_too_many_peers_is_reported(folder: Path) -> None:
    def found(quorum: int) -> list[str]:
        text = f"""
profiles: [{{name: member, count: 3}}]
roles:
  member.:
    member: {{class: roleml.library.peers.PeerGroup, callers: member., options: {{quorum: {quorum}}}}}
relationship_rules:
  member.: {{peer: member./member}}
"""
        return [each.text for each in check_file(write(folder, text)).warnings]

    assert found(3) == []
    assert found(4) == ["'quorum' is 4, but there are only 3 peers; lower it, or add peers"]


def test_a_single_actor_may_name_actors_of_other_files(folder: Path) -> None:
    text = "name: a\nroles: {server: MODULE.Server}\nrelationships: {trainer: far/away, self: a/servr}"
    findings = check_file(write(folder, text))
    (error,) = findings.errors
    assert error.text == "'self' names a/servr, but a has no such role; did you mean 'server'?"
    assert not findings.warnings


def test_presets_count_as_implementations_for_their_actor(folder: Path) -> None:
    role = "roles: {trainer: {class: MODULE.Trainer, options: {share: 1}}}"
    preset = "element_preset:\n      MODULE.Trainer: {elements: {model: {class: builtins.dict}}}"
    text = f"profiles:\n  - name: a\n    {role}\n    {preset}\n  - name: b\n    {role}\n"
    (error,) = check_file(write(folder, text)).errors
    assert (error.text, error.mark and error.mark.line) == (
        "the element 'model' of role class Trainer has no implementation",
        7,
    )


NAMED_WRONGLY = """\
name: a
element_preset:
  MODULE.Trainr: {elements: {}}
  MODULE.Trainer:
    elements:
      modl: {class: builtins.dict}
roles:
  trainer: {class: MODULE.Trainer, options: {share: 1}, impl: {model: {class: builtins.dict}}}
broker: ampq://host
relationships: {others: [3, null, 'a b/c']}
"""


def test_all_names_in_the_configuration_of_an_actor_are_checked(folder: Path) -> None:
    findings = check_file(write(folder, NAMED_WRONGLY))
    found = {(each.mark.line, each.text) for each in findings.errors if each.mark}
    for line, text in [
        (3, "did you mean 'Trainer'?"),
        (6, "unknown element 'modl' of role class Trainer; did you mean 'model'?"),
        (9, "did you mean amqp://?"),
        (10, "actor name 'a b' is not valid"),
    ]:
        assert any(at == line and text in told for at, told in found), found
    components = check_file(write(folder, "name: a\nmessaging_component: MODULE.NoRole\n"))
    assert [each.mark and each.mark.line for each in components.errors] == [2]


ROLES_ELSEWHERE = """
profiles: [{name: server}]
profiles_separate: [{name: edge}]
profiles_individual: [{name: client1}, {name: client2}]
roles: {server: {server: MODULE.Server}}
relationships: {server: {trainer: [client1/trainer, edge/trainer]}}
relationship_rules: {conductor: {server: server}, edge: {server: client.*/trainer}}
"""


def test_roles_defined_elsewhere_are_not_reported_as_missing(folder: Path) -> None:
    findings = check_file(write(folder, ROLES_ELSEWHERE))
    assert (findings.errors, findings.warnings) == ([], [])
    expanded = expand(load_yaml(folder / "config.yaml"), "conductor")
    save_yaml(folder / "run.yaml", expanded)
    assert check_file("run.yaml").errors == []
    (error,) = check_file(
        write(folder, ROLES_ELSEWHERE.replace("server: server}", "server: server/x}"))
    ).errors
    assert "'server' names server/x, but server has no such role" in error.text


@pytest.mark.parametrize("members", ["[3]", "[null]"])
def test_a_mistake_is_reported_once(folder: Path, members: str) -> None:
    text = f"name: a\nroles: {{x: null}}\nrelationships: {{others: {members}}}\n"
    errors = [each for severity, each in check_file(write(folder, text)).sorted()]
    assert [each.path for each in errors] == [("roles", "x"), ("relationships", "others", 0)]


def test_several_files_are_checked(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    names = [write(folder, RIGHT, "one.yaml"), write(folder, "name: 'a b'", "two.yaml")]
    assert main(["check", *names]) == 1
    out = capsys.readouterr().out
    assert "two.yaml:1:7: error: name: " in out
    assert "2 files checked: 1 error, 0 warnings" in out


def test_warnings_count_in_strict_mode(folder: Path) -> None:
    name = write(folder, RIGHT + "deployment_order: [nobody]\n")
    assert main(["check", name]) == 0
    assert main(["check", "--strict", name]) == 1


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("- a list", "config.yaml:1:1: error: a configuration is a mapping of keys to values"),
        ("", "config.yaml:1:1: error: a configuration is a mapping"),
        ("a: [", "config.yaml:1:5: error: expected the node content"),
        (
            "a: !include nowhere.yaml",
            "config.yaml:1:4: error: cannot include nowhere.yaml: it does not exist",
        ),
        ("a: !include .", "config.yaml:1:4: error: . cannot be included: is a directory"),
    ],
)
def test_unreadable_files_are_reported_and_the_others_are_checked(
    folder: Path, capsys: pytest.CaptureFixture[str], text: str, complaint: str
) -> None:
    names = [write(folder, text), "confgi.yaml", str(folder), write(folder, "name: 'a b'", "two.yaml")]
    assert main(["check", *names]) == 2
    out = capsys.readouterr().out
    assert complaint in out
    assert "confgi.yaml: error: No such file or directory; did you mean 'config.yaml'? [RML-L001]" in out
    assert "is a folder" in out
    assert "two.yaml:1:7: error: name: " in out
    assert main(["check", "--json", *names]) == 2
    row, missing, *_ = json.loads(capsys.readouterr().out)
    assert row["line"] == 1
    assert row["column"]
    assert row["code"] in ("RML-C004", "RML-C010")
    assert missing["line"] is None


NO_EFFECT = """\
name: a
roles:
  one: {class: MODULE.Trainer, options: {share: 1}, callers: [], impl: {model: {construct_strategy: once}}}
  two:
    class: MODULE.Trainer
    options: {share: 1}
    callers: []
    impl: {model: {class: builtins.dict, serializer_destination: model.bin}}
"""


def test_contradictory_links_and_missing_folders_are_reported(folder: Path) -> None:
    text = "name: a\nsrc: lib\nworkdir: .\nrelationships: {x: b/c}\nrelationship_links: {x: y, z: x}\n"
    findings = check_file(write(folder, text))
    assert [each.mark and each.mark.column for each in findings.errors] == [22]
    assert "'x' has members already" in findings.errors[0].text
    assert [(each.path, each.text.partition(":")[0]) for each in findings.warnings] == [
        (("src",), "the folder 'lib' does not exist on this machine; the actor needs it where it runs")
    ]


NESTED = """\
name: a
roles:
  trainer:
    class: MODULE.Trainer
    options: {share: 1}
    impl:
      model:
        class: builtins.dict
        constructor_args:
          one: {type: MODULE.Trainr, options: {}}
          more:
            - {type: MODULE.Trainer, options: {shar: 1, rounds: 2}}
            - {type: anything, else: 2}
"""


def test_objects_inside_arguments_are_checked(folder: Path) -> None:
    errors = check_file(write(folder, NESTED)).errors
    assert [(each.mark and each.mark.line, each.text.rpartition("; ")[2]) for each in errors] == [
        (10, "did you mean 'Trainer'?"),
        (12, "did you mean 'share'?"),
        (12, "Trainer needs the argument 'share'"),
    ]


def test_keys_without_effect_are_reported(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    findings = check_file(write(folder, NO_EFFECT))
    assert [(each.mark and each.mark.line, each.text.partition(":")[0]) for each in findings.errors] == [
        (3, "the object is missing")
    ]
    assert [(each.mark and each.mark.line, each.text) for each in findings.warnings] == [
        (8, "'model.bin' is not used: there is no 'serializer', such as 'pickle'"),
    ]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(
    "text",
    [
        "roles: 3",
        "profiles: 3",
        "profiles: [3]\nroles: {a: 3}",
        "roles: {a: {b: 3}}",
        "relationship_rules: {a: 3}",
        "relationships: {a: {b: 3}}",
        "deployment_order: 3",
        "experiment: 3",
        "name: 3",
        "profiles: [{name: [a]}]",
        "profiles: [{name: a}]\nroles: {a: {1: 2}}\nrelationship_rules: {a: {x: a/r}}",
        "name: a\nroles: {1: 2}\nrelationships: {x: a/r}",
        "profiles: [{name: {a: b}}]\nroles: {}",
        "name: a\nroles: 3",
        "name: a\nroles: {b: 3}",
    ],
)
def test_no_configuration_crashes_it(folder: Path, text: str) -> None:
    assert check_file(write(folder, text)).errors


@pytest.mark.parametrize(
    ("conditions", "reason"),
    [
        ({"a": 1, "a__lt": 5}, None),
        ({"a__ge": 1, "a__le": 1}, None),
        ({"a__gt": 1, "b__lt": 0}, None),
        ({"a__contains": "x", "a__lt": "z"}, None),
        ({"a": 1, "a__eq": 2}, "a cannot be both 1 and 2"),
        ({"a": 1, "a__gt": 5}, "a cannot be 1 and gt 5"),
        ({"a__gt": 1, "a__lt": 1}, "a cannot be gt 1 and lt 1"),
        ({"a__ge": 1, "a__lt": 1}, "a cannot be ge 1 and lt 1"),
        ({"a": "x", "a__lt": 5}, "a cannot be 'x' and lt 5"),
    ],
)
def test_contradictory_conditions_are_detected(conditions: dict[str, Any], reason: str | None) -> None:
    assert find_contradiction(parse_conditions(conditions)) == reason


values = st.integers(-3, 3)
some = st.dictionaries(
    st.sampled_from(["a", "a__lt", "a__le", "a__gt", "a__ge", "a__eq"]), values, max_size=4
)


@given(some, values)
def test_conditions_that_a_message_can_meet_are_not_contradictory(
    conditions: dict[str, Any], value: int
) -> None:
    parsed = parse_conditions(conditions)
    if all(each.holds({"a": value}) for each in parsed):
        assert find_contradiction(parsed) is None


MODELS = """
class Silent:
    def get_params(self): ...
    def set_params(self, params): ...

class Stateful(Silent):
    def state_dict(self): ...
    def load_state_dict(self, state): ...
"""


def test_models_that_a_simulation_keeps_in_memory_are_reported(folder: Path) -> None:
    (module,) = folder.glob("checked_roles_*.py")
    module.write_text(ROLES + MODELS)

    def found(model: str) -> list[str]:
        text = RIGHT.replace("builtins.dict", f"MODULE.{model}")
        return [each.text for _, each in check_file(write(folder, text)).sorted()]

    assert found("Stateful") == []
    assert found("Silent") == [
        "a simulation keeps the models of all 2 actors in memory, as Silent has no 'state_dict' and "
        "'load_state_dict'; add them"
    ]


def test_an_experiment_is_warned_of_other_users_only_with_a_broker(
    folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trainer = "{class: roleml.library.roles.trainer.epoch.EpochTrainer}"
    file = write(
        folder, f"profiles: [{{name: a}}]\nroles: {{a: {{trainer: {trainer}}}}}\nexperiment: {{seed: 1}}"
    )
    monkeypatch.delenv("ROLEML_BROKER", raising=False)
    assert "RML-C112" not in [each.code for each in check_file(file).warnings]
    monkeypatch.setenv("ROLEML_BROKER", "amqp://host/app")
    assert "RML-C112" in [each.code for each in check_file(file).warnings]
