"""The commands and the pages of a hub's users, for a hub whose answers are given."""

from __future__ import annotations

import contextlib
import http.client
import io
import json
import re
import threading
import zipfile
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
import yaml

from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.hub.at_user.client import HubClient
from roleml.hub.common.messages import DeviceView, Overview, RunChanges, RunView
from roleml.hub.common.status_text import device_table, run_table
from roleml.hub.common.submission import Submission
from roleml.hub.site_rules.proposal import readings_in
from roleml.hub.ui.servers import HubPageServer
from roleml.library.recorder.entries import Entry
from roleml.library.recorder.logs import LogLine
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.run import Run
from roleml.shared.usage import CommandError
from tests.actors import DEADLINE_S
from tests.hub.world import write

QUEUED = RunView(7, "alice", "study", "queued")
RUNNING = replace(QUEUED, state="running", position="round 1/2", hosts={"c1": "north"}, present=1)
FINISHED = replace(RUNNING, state="finished", position="round 2/2")
DEVICES = [DeviceView("north", "free")]
OFFLINE = MsgConnectionError("the hub is offline")


class Scripted(HubClient):
    """A hub with one run. Each question gets the next of `states`, and the last one stays."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self.folder, self.is_online = folder, True
        self.states: list[RunView | BaseException] = [RUNNING]
        self.orders: list[Any] = []

    def submit(self, submission: Submission) -> int | None:
        self.orders.append(submission.study)
        return 7 if self.is_online else None

    def stop_run(self, number: int) -> bool:
        self.orders.append(number)
        return self.is_online

    def ask(self, service: str, **args: Any) -> Any:
        files = {file.name: file.read_bytes() for file in self.folder.glob("*.json*")}
        if service == "get-refusal":
            return ""
        if service == "list-files":
            return {name: (len(content), 0) for name, content in files.items()}
        if service == "read-file":
            return files[args["name"]][args["offset"] :] if files else None
        state = self.states.pop(0) if self.states[1:] else self.states[0]
        if isinstance(state, BaseException):
            raise state
        return asdict(Overview("alice", [state], DEVICES))

    def _ask_for_changes(self, number: int, revision: str) -> RunChanges:
        return RunChanges(asdict(self.view(number)), interval_s=0)

    def record(self, warning: str = "late") -> None:
        with Run.begin(self.folder, name="study") as run:
            run.result = {"accuracy": 0.75}
        (self.folder / "record.jsonl").touch()
        (self.folder / "outcome.json").write_text(json.dumps({"result": run.result, "warnings": [warning]}))


@pytest.fixture
def hub(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Scripted:
    hub = Scripted(tmp_path / "at the hub")
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ROLEML_SIGN", raising=False)
    monkeypatch.setattr("roleml.hub.at_user.client.POLL_S", 0)
    monkeypatch.setattr("roleml.hub.at_user.client.connect", lambda *_: contextlib.nullcontext(hub))
    config = {
        "profiles": [{"name": "c", "count": 2}],
        "roles": {"c.*": {"selector": "random-selector"}},
        "experiment": {"commands": ["call selector select"]},
    }
    write(Path("study.yaml"), config)
    return hub


def test_submit_sends_the_wishes_and_waits_for_the_answers_of_the_devices(
    hub: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    hub.states = [replace(QUEUED, undecided=["north"]), replace(RUNNING, refusals={"south": "no"}), FINISHED]
    wishes = "--devices n.* --label gpu --label eu --at-least 2 --share".split()
    assert main(["submit", "study.yaml", *wishes]) == 0
    submitted = "submitted as run 7 (the ID is repeated on stdout, for scripts)\n"
    assert capsys.readouterr() == ("7\n", f"{submitted}run 7 running\n  south: no\n")
    ((fleet, actors),) = [(each.fleet, each.actors) for each in hub.orders]
    assert (fleet.devices, fleet.labels, fleet.at_least, fleet.share) == ("n.*", ["gpu", "eu"], 2, True)
    assert actors == ["c1", "c2"]


@pytest.mark.parametrize(("state", "code"), [("queued", 0), ("refused", 1), ("failed", 1)])
def test_submit_fails_with_its_run(hub: Scripted, state: str, code: int) -> None:
    hub.states = [replace(QUEUED, state=state)]
    assert main(["submit", "study.yaml"]) == code


@pytest.mark.parametrize(("options", "code"), [([], 0), (["--watch"], 3)])
def test_a_run_for_an_offline_hub_is_stored_and_cannot_be_watched(
    hub: Scripted, options: list[str], code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    hub.is_online = False
    assert main(["submit", "study.yaml", *options]) == code
    told = "the hub is offline; the broker stores the run, which gets its id when the hub is back\n"
    assert capsys.readouterr() == ("", told)


@pytest.mark.parametrize(
    ("change", "options", "error"),
    [
        ({"experiment": {}}, [], "study.yaml does not say when the run ends"),
        ({"fleet": {"actors": "x"}}, [], "no actor matches x"),
        ({"fleet": {"share": "perhaps"}}, [], "fleet.share"),
        ({}, ["--at-least", "3"], "'at_least' is 3, but only 2 actors run on sites"),
    ],
)
def test_a_run_that_cannot_work_on_devices_is_not_sent(
    hub: Scripted, change: Any, options: list[str], error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    write(Path("study.yaml"), yaml.safe_load(Path("study.yaml").read_text()) | change)
    assert (main(["submit", "study.yaml", *options]), hub.orders) == (2, [])
    assert error in capsys.readouterr().err


@pytest.mark.parametrize("command", [["watch", "7"], ["submit", "study.yaml", "--watch"]])
def test_watch_prints_each_change_once_and_then_the_result(
    hub: Scripted, command: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    hub.record(warning="north/trainer.train raised ValueError: late")
    usual, away = (replace(RUNNING, present=n, waiting={"north": "offline"}) for n in (1, 0))
    hub.states = [QUEUED, QUEUED, usual, replace(usual, seconds=9), OFFLINE, OFFLINE, away, FINISHED]
    assert main(command) == 0
    lines = capsys.readouterr().err.splitlines()
    if command[0] == "submit":
        assert lines.pop(0) == "submitted as run 7 (the ID is repeated on stdout, for scripts)"
    assert lines[:6] == [
        "queued",
        "running  round 1/2  1 of 1 site  0:00",
        "the hub is offline; the run continues when it is back",
        "running  round 1/2  0 of 1 site  0:00",
        "  waiting for north (offline)",
        "finished  round 2/2  1 of 1 site  0:00",
    ]
    assert lines[-3].endswith(": accuracy 0.75")
    assert lines[-2:] == ["  warning: late", "to download the results: roleml fetch 7"]


def test_watch_does_not_repeat_a_remark_in_each_round(
    hub: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    hub.record()
    first = replace(RUNNING, reason="it went on without west")
    hub.states = [first, replace(first, position="round 2/2"), FINISHED]
    assert main(["watch", "7"]) == 0
    assert capsys.readouterr().err.splitlines()[:4] == [
        "running  round 1/2  1 of 1 site  0:00",
        "  running: it went on without west",
        "running  round 2/2  1 of 1 site  0:00",
        "finished  round 2/2  1 of 1 site  0:00",
    ]


def test_watch_fails_with_a_run_that_never_began(hub: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    hub.states = [replace(QUEUED, state="refused", reason="why")]
    assert main(["watch", "7"]) == 1
    assert capsys.readouterr().err == "refused: why\n"


def test_an_interrupted_watch_says_that_the_run_goes_on(
    hub: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    hub.states = [KeyboardInterrupt()]
    assert (main(["watch", "7"]), hub.orders) == (130, [])
    assert capsys.readouterr().err.startswith("run 7 continues; to stop it: roleml stop 7\n")


def test_stop_waits_for_connected_devices_and_names_the_others(
    hub: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    stopped = replace(RUNNING, state="stopped", reason="by alice", waiting={"south": "offline"})
    hub.states = [replace(stopped, waiting={"north": "stopping"}), stopped, FINISHED]
    assert (main(["stop", "7"]), hub.orders) == (0, [7])
    assert capsys.readouterr().out == "run 7 stopped by alice\nit ends on south when they are back\n"
    hub.is_online = False
    assert main(["stop", "7"]) == 0
    told = "the hub is offline; the broker stores the request, and run 7 stops when it is back\n"
    assert capsys.readouterr().out == told


def test_fetch_waits_for_the_server_and_gives_a_stopped_run_its_reason(
    hub: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    hub.record()
    stopped, folder = replace(RUNNING, state="stopped", reason="by alice"), Path("runs/hub-7-study")
    hub.states = [replace(stopped, position="", waiting={"hub": "stopping"}), stopped]
    assert main(["fetch", "7"]) == 0
    assert capsys.readouterr() == (f"{folder}\n", "run 7 did not finish: stopped, round 1/2\n")
    assert (Run.read(folder).state, Run.read(folder).reason) == ("interrupted", "stopped by alice")
    assert (folder / "report.html").exists()
    hub.states = [FINISHED]
    assert main(["fetch", "7"]) == 0
    assert "accuracy 0.75" in capsys.readouterr().err


def test_devices_and_runs_are_tables_or_json(hub: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    for command, table, values in (
        (["devices"], device_table(DEVICES), DEVICES),
        (["runs", "--broker", "amqp://alice@127.0.0.1:1"], run_table([RUNNING]), [RUNNING]),
    ):
        assert (main(command), capsys.readouterr().out.splitlines()) == (0, table)
        assert main([*command, "--json"]) == 0
        assert json.loads(capsys.readouterr().out) == list(map(asdict, values))


def test_hub_and_join_pass_on_their_options(monkeypatch: pytest.MonkeyPatch) -> None:
    given: dict[str, Any] = {}
    for name, code in (("at_hub.program.run_hub", 5), ("at_site.program.run_device", 6)):
        monkeypatch.setattr(f"roleml.hub.{name}", lambda code=code, **all_: given.update(all_) or code)
    assert main("hub f --broker b --folder o --data d --allow x --allow y --ready-file r".split()) == 5
    paths = {"file": Path("f"), "ready_file": Path("r")}
    assert given == {**paths, "broker": "b", "folder": "o", "data": "d", "allow": ["x", "y"]}
    assert main("join --name n --label gpu --script s".split()) == 6
    assert {key: each for key, each in given.items() if each} == {
        "name": "n",
        "labels": ["gpu"],
        "script": "s",
    }


@pytest.fixture
def site(hub: Scripted) -> Iterator[HubPageServer]:
    with HubPageServer(hub) as site:
        threading.Thread(target=site.serve_forever, args=(0.01,), daemon=True).start()
        yield site
        site.shutdown()
    assert site.socket.fileno() == -1


def ask(site: HubPageServer, path: str, method: str = "GET") -> tuple[int, Any, bytes]:
    address = urlsplit(site.url)
    with contextlib.closing(http.client.HTTPConnection(address.netloc, timeout=DEADLINE_S)) as connection:
        connection.request(method, path if path.startswith("/") else address.path + path)
        response = connection.getresponse()
        return response.status, response.headers, response.read()


@pytest.mark.parametrize(
    ("state", "path", "status", "text", "live"),
    [
        (RUNNING, "", 200, "<b>1 of 1</b>sites online", True),
        (RUNNING, "/guessed/", 404, "not found", False),
        (RUNNING, "other", 404, "not found", False),
        (RUNNING, "runs/7/stop", 200, "Stop run 7?", False),
        (QUEUED, "runs/7/", 200, "All runs", True),
        (FINISHED, "runs/7/", 200, "All runs", False),
        (replace(FINISHED, waiting={"north": "stopping"}), "runs/7/now", 200, "still stopping on", True),
        (OFFLINE, "runs/7/", 200, "The hub is offline.", True),
        (OFFLINE, "runs/7/stop", 200, "The hub is offline.", False),
        (CommandError("no <run>"), "runs/7/", 404, "no &lt;run&gt;", False),
        (ValueError("damaged"), "runs/7/", 500, "damaged", False),
    ],
    ids=range(11),
)
def test_a_page_refreshes_while_it_can_change_and_stops_nothing(
    site: HubPageServer, hub: Scripted, state: Any, path: str, status: int, text: str, live: bool
) -> None:
    hub.states = [state]
    found, headers, page = ask(site, path)
    assert (found, text in page.decode(), b"<body data-live" in page, hub.orders) == (status, True, live, [])
    assert headers["Content-Security-Policy"].endswith("; frame-ancestors 'none'")


def test_the_button_stops_a_run_only_with_the_secret(site: HubPageServer, hub: Scripted) -> None:
    assert (ask(site, "/guessed/runs/7/stop", "POST")[0], hub.orders) == (404, [])
    status, headers, _ = ask(site, "runs/7/stop", "POST")
    assert (status, headers["Location"], hub.orders) == (303, "./", [7])


def test_a_run_with_files_has_its_report_and_an_archive(site: HubPageServer, hub: Scripted) -> None:
    hub.record()
    hub.states = [FINISHED]
    assert b"0.75" in ask(site, "runs/7/")[2].partition(b"All runs")[2]
    _, headers, content = ask(site, "runs/7/run.zip")
    assert headers["Content-Disposition"] == "attachment; filename=run-7.zip"
    assert {"run-7/run.json", "run-7/report.html"} <= set(zipfile.ZipFile(io.BytesIO(content)).namelist())


TRAINING = {"model": "mlp", "data": "patients", "target": "ill", "updates": "secure-sum"}


def with_study(hub: Scripted, **options: Any) -> None:
    """Write a training without data, and give the hub the result of a study."""
    write(Path("study.yaml"), {"federated": TRAINING | options, "fleet": {"labels": ["eu"]}})
    column = {"kind": "category", "lacking": [], "all": {"count": 20, "counts": [10, 10, 0]}}
    columns = {"ward": column | {"categories": ["a", "z"]}, "ill": column | {"categories": ["no", "yes"]}}
    result = {"statistics": {"format": 1, "min_count": 5, "clients": ["north"], "columns": columns}}
    hub.record()
    (hub.folder / "outcome.json").write_text(json.dumps({"result": result}))


@pytest.mark.slow
def test_submit_first_studies_the_devices_within_their_rules(
    hub: Scripted, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with_study(hub)
    floors = [(5, ["eu"]), (8, ["eu"]), (30, [])]
    devices = [DeviceView("north", "free", labels=labels, min_count=each) for each, labels in floors]
    monkeypatch.setattr(f"{__name__}.DEVICES", devices)
    hub.states = [RUNNING, FINISHED]
    assert main(["submit", "study.yaml", "--set", "rounds=3"]) == 0
    study, training = hub.orders
    options = study.short["statistics"]
    assert (study.name, options["min_count"], options["updates"]) == ("study-schema", 8, ["secure-sum"])
    assert (study.fleet.labels, study.fleet.data) == (["eu"], "patients")
    schema = training.short["federated"]["schema"]
    assert (schema["classes"], schema["inputs"][0]["categories"]) == (["no", "yes"], ["a", "z"])
    assert capsys.readouterr().out == "7\n"
    assert main(["submit", "study.yaml", "--study", "7"]) == 0
    assert [each.short["federated"]["schema"] for each in hub.orders[2:]] == [schema]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "state", "device", "warning"),
    [
        ({}, "finished", "free", ""),
        ({"target": None}, "finished", "busy", ""),
        ({}, "refused", "free", "the study has not finished"),
        ({}, "finished", "offline", "too few sites are online"),
        ({"epsilon": 2}, "finished", "free", "a study is not covered by DP"),
    ],
)
def test_the_categories_of_the_submitter_count_only_if_no_study_is_possible(
    hub: Scripted,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    options: Any,
    state: str,
    device: str,
    warning: str,
) -> None:
    with_study(hub, data="own.csv", updates=None, **options)
    Path("own.csv").write_text("ward,ill\n" + "a,no\nb,yes\na,yes\nb,no\n" * 20)
    monkeypatch.setattr(f"{__name__}.DEVICES", [DeviceView("north", device, labels=["eu"])])
    hub.states = [*[replace(FINISHED, state=state)] * 3, FINISHED]  # two overviews, and the study
    assert main(["submit", "study.yaml"]) == 0
    (schema, *_) = (each["schema"] for each in readings_in(hub.orders[-1].config["roles"]))
    assert schema["inputs"][0]["categories"] == (["a", "b"] if warning else ["a", "z"])
    assert (f"count as missing, since {warning}" in capsys.readouterr().err) == bool(warning)


def test_no_training_follows_a_refused_study(hub: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    with_study(hub)
    hub.states = [replace(QUEUED, state="refused")]
    assert (main(["submit", "study.yaml"]), len(hub.orders)) == (1, 1)
    assert "schema: !include" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "flags", "error"),
    [({"epsilon": 2}, [], "exact means"), ({"model": "trees"}, ["--study"], "need none"),
     ({"schema": {"task": "regression"}}, ["--study"], "its own 'schema'")],
)  # fmt: skip
def test_a_study_that_the_run_does_not_want_is_refused(
    hub: Scripted, capsys: pytest.CaptureFixture[str], options: Any, flags: list[str], error: str
) -> None:
    with_study(hub, **options)
    assert (main(["submit", "study.yaml", *flags]), hub.orders) == (2, [])
    assert error in capsys.readouterr().err


def test_watch_prints_each_warning_once(hub: Scripted, capsys: pytest.CaptureFixture[str]) -> None:
    hub.record()
    texts = [("INFO", "fine"), *[("WARNING", "north/t.train raised ValueError: too few rows\n  more")] * 2]
    logs = [LogLine(1.0, "server", level, "roleml", text).to_json() + "\n" for level, text in texts]
    (hub.folder / "logs.jsonl").write_text("".join(logs))
    warned = replace(RUNNING, warnings=["other data"])
    hub.states = [
        warned,
        replace(warned, position="round 2/2"),
        replace(warned, state="stopped", reason="by bob"),
    ]
    assert main(["watch", "7"]) == 1
    lines = [each for each in capsys.readouterr().err.splitlines() if "warning" in each]
    assert lines == ["warning from server: too few rows", "warning: other data"]


def test_a_failed_site_is_named_in_the_summary_and_not_in_each_round(
    hub: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    cause = "KeyError [at mine.py:2]"
    warnings = [f"round {n} continues without west/trainer: {cause}" for n in (1, 2, 3)]
    warnings += [f"round {n} is slow" for n in (2, 3)]
    hub.record()
    run = Run.read(hub.folder)
    hosts = {name: name for name in ("north", "south", "west")}
    run.details |= {"hub": {"devices": hosts}, "data_sets": {name: ["scans"] for name in hosts}}
    run.details["options"] = {"model": "mlp"}
    run.save()
    (hub.folder / "outcome.json").write_text(json.dumps({"result": run.result, "warnings": warnings}))
    logs = [LogLine(1.0, "server", "WARNING", "roleml", text).to_json() + "\n" for text in warnings]
    (hub.folder / "logs.jsonl").write_text("".join(logs))
    asked = replace(QUEUED, reason="the sites are being asked")
    ended = replace(FINISHED, hosts=hosts, failures={"west": cause}, refusals={"south": "its owner said so"})
    hub.states = [asked, replace(asked, present=1), replace(ended, waiting={"north": "stopping"})]
    assert main(["watch", "7"]) == 0
    printed = " ".join(capsys.readouterr().err.split())
    for text in (
        "waiting for the sites to accept it",
        "continues without west",
        "north used 'scans' south used 'scans', but left the run: its owner said so",
        f"west used 'scans', but failed in every round: {cause}",
        "round 2 is slow (also in later rounds)",
    ):
        assert printed.count(text) == 1, text
    assert "still stopping" not in printed


def test_fetch_marks_the_best_model_of_a_stopped_run(
    hub: Scripted, capsys: pytest.CaptureFixture[str]
) -> None:
    hub.record()
    run = Run.read(hub.folder)
    run.result, run.details["best_so_far"] = {"val_loss": 0.25, "round": 0}, True
    run.save()
    steps = [Entry(1.0 + n, RoleInstanceID("server", "c"), n, {"val_loss": n / 4}) for n in (1, 2)]
    (hub.folder / "record.jsonl").write_text("".join(each.to_json() + "\n" for each in steps))
    hub.states = [replace(RUNNING, state="stopped", reason="by alice")]
    assert main(["fetch", "7"]) == 0
    assert re.search(r"The best model so far: \w+ 1 of 2\n.*val_loss 0.25", capsys.readouterr().err)


@pytest.mark.parametrize(
    ("updates", "given", "needed"),
    [
        (None, None, None),
        ("secure-sum", None, 2),
        ([{"secure-sum": {"threshold": 4}}], 3, 4),
        ("secure-sum", 5, 5),
    ],
)
def test_a_run_needs_the_devices_of_its_secure_sums(
    hub: Scripted, updates: Any, given: Any, needed: Any
) -> None:
    write(
        Path("study.yaml"),
        {"statistics": {"data": "patients", "updates": updates}, "fleet": {"at_least": given}},
    )
    assert main(["submit", "study.yaml"]) == 0
    assert hub.orders[0].fleet.at_least == needed
