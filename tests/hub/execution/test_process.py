"""The process of a submitted run, with stand-ins for its actors, its Conductor and its recording."""

from __future__ import annotations

import json
import signal
import sys
from dataclasses import asdict
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import MagicMock, Mock, call

import pytest

import roleml
from roleml.core.actor.last_steps import Closing, Look
from roleml.hub.common.messages import Assignment
from roleml.hub.common.submission import SCRIPT_FILE, Study, Submission
from roleml.hub.execution import ending, process, server
from roleml.hub.execution.job import BROKER, JOB, SUBMISSION, Job
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.secure.role import Summand
from roleml.library.trainers.base import BaseModelMaintainer
from roleml.library.trainers.epoch import EpochTrainer
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.notes import RunNotes
from roleml.runs.run import Run
from roleml.shared.interruptions import Interruption

CONFIG = {
    "profiles": [{"name": "c", "count": 2}, {"name": "server"}],
    "roles": {
        "c.": {"r": "random-selector"},
        "server": {"r": {"class": "coordinator", "impl": {"model": "mlp"}}},
    },
    "experiment": {"commands": ["call r run"]},
}
STUDY = Study("study", CONFIG, ["c1", "c2"], files={"app/a.py": b"a", SCRIPT_FILE: b"s"})
IDLE = Look([], [], [], [], 0, "", {}, {})
READY = {
    "version": roleml.__version__,
    "roles": {name: {"status": "READY"} for name in ("actor", "r", "conductor")},
    "sent": {"messages": 1, "nbytes": 5},
}


class Machine:
    """The stand-ins. `parts` has the calls of all of them, in their order."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.results, self.now = folder, folder / "results", 0.0
        self.parts, self.configs = MagicMock(), dict[str, Any]()
        self.coordinator = Mock(FLCoordinator, wait_for_lost=None, _clients=Mock(all=set))
        #: the time from which each actor of another machine has started
        self.up_s: dict[str, float] = {}
        self.parts.conduct.return_value = ({"loss": 0.5}, 1.0)
        self.parts.recording.__enter__.return_value = self.parts.recording
        self.parts.recording.actor.reports_of = self.reports_of

    def sleep(self, seconds: float) -> None:
        self.now += seconds

    def reports_of(self, names: Any, timeout_s: float = 5.0) -> dict[str, Any]:
        starting = (
            {"version": roleml.__version__, "roles": {"r": {"status": "STARTING"}}} if self.now else None
        )
        return {name: READY if self.now >= self.up_s.get(name, 0) else starting for name in names}

    def load_config(self, config: Any) -> None:
        self.configs[config["name"]] = config

    def build(self) -> Any:
        name = list(self.configs)[-1]
        actor = getattr(self.parts, name)
        actor.reports_of, actor.roles = self.reports_of, {"r": self.coordinator} if name == "server" else {}
        actor.look.return_value = IDLE
        actor.close.return_value = Closing([])
        actor.report = lambda: {"running": {"idle": {}, "r": {"run": 1}} if name == "server" else {}}
        return actor

    def run(self, name: str, *, waits: bool = True, hosts: Any = None, **fields: Any) -> tuple[Any, ...]:
        """Run the process of a machine, and return the arguments with which it has left."""
        run = Assignment(3, "alice", "t", hosts or {"c1": "north", "c2": "south"}, waits, **fields)
        (self.folder / JOB).write_text(
            json.dumps(asdict(Job(run, DeviceSettings(name=name), str(self.results))))
        )
        (self.folder / SUBMISSION).write_bytes(Submission.of(STUDY).pack())
        with pytest.raises(SystemExit):
            process.main(self.folder)
        return self.parts.reporter.leave.call_args

    def history(self, *endings: str) -> list[str]:
        return [name for name, *_ in self.parts.mock_calls if name.endswith(endings)]


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine(tmp_path)
    parts = machine.parts
    parts.reporter.leave.side_effect = SystemExit
    stand_ins = {
        "os": Mock(environ=Mock(pop={BROKER: "embedded://"}.get)),
        "time": SimpleNamespace(monotonic=lambda: machine.now, sleep=machine.sleep),
        "Reporter": lambda *_, **__: parts.reporter,
        "_Builder": lambda: machine,
        **{name: getattr(parts, name) for name in ("guard_names", "add_journal")},
    }
    for name, value in stand_ins.items():
        monkeypatch.setattr(process, name, value)
    for name in ("conduct", "conductor_of"):
        monkeypatch.setattr(server, name, getattr(parts, name))
    monkeypatch.setattr(server, "Recording", lambda *_, **__: parts.recording)
    monkeypatch.setattr(ending, "looks_of", lambda _, actors, *__: (dict.fromkeys(actors, IDLE), set()))
    monkeypatch.setattr(ending, "closings_of", lambda _, actors: dict.fromkeys(actors, Closing([])))
    monkeypatch.setattr(server, "logged_warnings", Mock(texts=list))
    monkeypatch.setattr(sys, "path", sys.path[:])
    monkeypatch.setattr(process, "send_output_to_supervisor", lambda: None)
    return machine


def test_a_device_builds_only_its_actor_and_gives_an_unsigned_run_no_code(machine: Machine) -> None:
    machine.up_s = {"c1": 99, "server": 99}
    assert machine.run("south") == call(0, state="finished")
    assert machine.history("start", "guard_names", "add_journal", "update", "wait", "c2.leave") == [
        *("reporter.start", "guard_names", "add_journal"),
        *("c2.start", "reporter.update", "c2.wait", "c2.leave"),
    ]
    assert (machine.now, machine.configs["c2"]["workdir"]) == (0, machine.folder / "empty")
    assert [(machine.folder / name).exists() for name in ("empty", "code")] == [True, False]
    machine.parts.reporter.actors.append.assert_called_once_with(machine.parts.c2)


@pytest.mark.parametrize(
    ("name", "keys", "trusted", "only_sums"),
    [("north", "keys", False, True), ("north", "", False, False), ("north", "keys", True, False),
     ("hub", "keys", False, False)],
)  # fmt: skip
def test_only_a_device_with_keys_restricts_the_roles_of_an_unsigned_run(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, name: str, keys: str, trusted: bool, only_sums: bool
) -> None:
    process.os.environ.get = {"ROLEML_KEYS": keys}.get
    monkeypatch.setattr(process, "is_trusted", lambda *_: trusted)
    machine.run(name)
    assert machine.only_sums is only_sums


class Leaking(EpochTrainer):
    """A subclass, which may have further channels."""


class Declaring(EpochTrainer):
    answers_in_sums = True


@pytest.mark.parametrize("cls", ["gradients", "random-selector", BaseModelMaintainer, Summand, Leaking])
def test_a_role_that_does_not_declare_sums_is_not_built_beside_keys(cls: Any) -> None:
    builder = process._Builder()
    builder.load_config({"name": "north", "roles": {"a": "epoch", "b": cls}})
    builder.check()
    builder.only_sums = True
    with pytest.raises(ValueError, match="the role 'b' may reveal values outside of secure sums"):
        builder._build_roles()


@pytest.mark.parametrize("cls", ["epoch", "script", "statistics-client", "tree-client", Declaring])
def test_a_role_that_declares_sums_is_built_beside_keys(cls: Any) -> None:
    builder = process._Builder()
    builder.load_config({"name": "north", "roles": {"a": cls}})
    builder.check()
    builder.only_sums = True
    builder._build_roles()
    assert isinstance(builder.roles["a"].role, Summand)


def test_a_trusted_run_can_import_its_code(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(process, "is_trusted", lambda *_: True)
    monkeypatch.setattr(process, "runs_script", lambda _: True)
    machine.run("north")
    code = machine.folder / "code"
    assert (sys.path[0], (code / "app/a.py").read_text(), machine.history("guard_names")) == (
        str(code),
        "a",
        [],
    )
    assert machine.configs["c1"]["workdir"] == code


@pytest.mark.parametrize(
    ("error", "left"),
    [
        (Interruption(signal.SIGTERM), call(143)),
        (MsgConnectionError("away"), call(3)),
        (KeyError("x"), call(1, state="failed", error="KeyError: '…' (the site's own log has the rest)")),
    ],
)
def test_only_an_error_of_the_run_is_reported_as_its_failure(machine: Machine, error: Any, left: Any) -> None:
    machine.parts.c1.wait.side_effect = error
    assert (machine.run("north"), machine.history("c1.leave")) == (left, ["c1.leave"])


def test_the_server_waits_for_all_devices_and_writes_the_folder_of_the_run(machine: Machine) -> None:
    machine.up_s = {"c2": 60}
    assert machine.run("hub", submission_bytes=7) == call(0, state="finished")
    assert 60 <= machine.now <= 65
    assert machine.history("follow", "catch_up", "conduct", "finish", "server.start", "server.leave") == [
        *("server.start", "recording.follow", "recording.catch_up", "conduct"),
        *("recording.finish", "server.leave"),
    ]
    run, outcome = Run.read(machine.results), json.loads((machine.results / "outcome.json").read_text())
    assert (run.state, run.result, run.command) == ("complete", {"loss": 0.5}, "roleml submit study.yaml")
    assert run.details["hub"] == {"number": 3, "owner": "alice", "devices": {"c1": "north", "c2": "south"}}
    assert [outcome[key] for key in ("actors", "messages_sent", "bytes_sent", "warnings")] == [4, 4, 27, []]
    assert (outcome["roles"], machine.coordinator.wait_for_lost) == (3, None)
    assert (machine.results / "config.yaml").exists()
    model = machine.configs["server"]["roles"]["r"]["impl"]["model"]
    assert (model["class"], model["serializer_destination"]) == ("mlp", str(machine.results / "model.npz"))


def test_the_first_checksum_of_a_site_is_kept_and_a_later_one_is_reported(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    answers = [{"c1": "aa", "c2": "bb"}, {"c1": "aa", "c2": "cc"}, {"c1": "aa"}]
    monkeypatch.setattr(server, "data_checksums", Mock(side_effect=answers))
    machine.parts.conduct.side_effect = [Interruption(signal.SIGTERM), machine.parts.conduct.return_value]
    machine.run("hub")
    machine.configs.clear()
    machine.run("hub")
    assert Run.read(machine.results).details["data_checksums"] == {"north": "aa", "south": "bb"}
    assert json.loads((machine.results / "outcome.json").read_text())["warnings"] == [
        "the data of south have changed during the run"
    ]


@pytest.mark.parametrize(
    ("last", "metric", "sites"),
    [
        ("cc", "clients.test_accuracy", ("south",)),
        ("bb", "clients.test_accuracy", None),
        ("cc", "loss", None),
    ],
)
def test_scores_of_a_site_whose_data_have_changed_get_a_caveat(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, last: str, metric: str, sites: tuple[str] | None
) -> None:
    answers = [{"c1": "aa", "c2": "bb"}, {"c1": "aa", "c2": last}]
    monkeypatch.setattr(server, "data_checksums", Mock(side_effect=answers))
    machine.parts.conduct.return_value = ({metric: 0.8}, 1.0)
    machine.run("hub")
    caveats = list(RunNotes.read(machine.results).caveats)
    assert caveats == ([Caveat(CaveatKind.MAY_TEST_ON_TRAINED_ROWS, sites=sites)] if sites else [])
    assert all("the data of south changed" in str(each) for each in caveats)


@pytest.mark.parametrize("has_reconnected", [False, True])
def test_a_server_that_fails_after_an_outage_starts_again(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, has_reconnected: bool
) -> None:
    networks = []

    class Network(process.Network):
        def __init__(self, *args: Any, **options: Any) -> None:
            super().__init__(*args, **options)
            networks.append(self)

    def lose_a_call(*_: Any) -> None:
        networks[0].has_reconnected = has_reconnected
        raise RuntimeError("a call was lost")

    monkeypatch.setattr(process, "Network", Network)
    machine.parts.conduct.side_effect = lose_a_call
    failed = call(1, state="failed", error="RuntimeError: a call was lost")
    assert machine.run("hub") == (call(process.NO_BROKER) if has_reconnected else failed)


def test_a_server_that_cannot_write_its_model_has_failed(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "roleml.hub.execution.server.unwritten", lambda actor: ["no space"] * (actor is machine.parts.server)
    )
    assert machine.run("hub") == call(1, state="failed", error="OSError: no space")
    assert (Run.read(machine.results).state, (machine.results / "outcome.json").exists()) == ("failed", False)


@pytest.mark.parametrize(("given_up", "wait_s"), [([], process.START_S), (["north"], 0)])
def test_a_server_that_goes_on_without_devices_says_so(
    machine: Machine, given_up: Any, wait_s: float
) -> None:
    machine.up_s = {"c1": 999}
    machine.parts.recording.actor.reports_of = lambda _, timeout_s: {"c1": None}
    machine.run("hub", waits=False, hosts={"c1": "north"}, given_up=given_up)
    assert (0 <= machine.now - wait_s < 5, machine.coordinator.wait_for_lost) == (True, False)
    assert json.loads((machine.results / "outcome.json").read_text())["warnings"] == [
        "some rounds went on without sites that had failed or were away",
        "there was no site for c2",
    ]


def test_a_stopped_server_saves_its_model_and_its_successor_continues_the_run(machine: Machine) -> None:
    machine.parts.conduct.side_effect = [Interruption(signal.SIGTERM), machine.parts.conduct.return_value]
    assert machine.run("hub") == call(143)
    assert machine.history("discard_role", "server.leave") == ["server.discard_role", "server.leave"]
    assert machine.parts.server.discard_role.call_args == call("r")
    stopped = Run.read(machine.results)
    machine.configs.clear()
    machine.run("hub")
    assert (stopped.state, Run.read(machine.results).id) == ("interrupted", stopped.id)


@pytest.mark.parametrize("was_offline", [False, True])
def test_a_stopped_server_leaves_the_best_model_before_it_is_saved(
    machine: Machine, monkeypatch: pytest.MonkeyPatch, was_offline: bool
) -> None:
    machine.parts.conduct.side_effect = Interruption(signal.SIGTERM)
    machine.coordinator._leave_best_so_far = machine.parts.leave_best
    machine.parts.leave_best.return_value = {"round": 4}
    monkeypatch.setattr(process, "refusal_reason", lambda *_: "")
    if was_offline:
        (machine.folder / process.STOPPED).touch()
    machine.run("hub")
    assert machine.history("conduct", "cancel_tasks_of", "leave_best", "discard_role")[not was_offline :] == [
        *("server.cancel_tasks_of", "leave_best", "server.discard_role")
    ]
    run = Run.read(machine.results)
    assert (run.state, run.result, run.details["best_so_far"]) == ("interrupted", {"round": 4}, True)
