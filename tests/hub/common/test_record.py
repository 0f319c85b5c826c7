"""The record of a site, and its owner's decisions, through the commands and the pages."""

from __future__ import annotations

import hashlib
import json
import threading
from dataclasses import replace
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.hub.common.messages import Assignment
from roleml.hub.common.record import Line, Record
from roleml.hub.common.site_use import Use
from roleml.hub.common.submission import Study, Submission
from roleml.hub.site_rules.budget import Charge, Ledger
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.servers import OwnerPageServer
from tests.hub.test_commands import ask

USE = Use(["statistics-client"], {"patients": "/srv/p.csv"}, ["age"], ["secure-sum"], 2.75)
SENT = Submission.of(Study("<study>", {"profiles": [{"name": "c1"}]}, ["c1"], files={"app/a.py": b"a = 1"}))
QUEUED = Assignment(3, "alice", "asked")
RUNNING = replace(QUEUED, token="begun", hosts={"c1": "north"})


@pytest.fixture
def device(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> SiteRecord:
    """The record as the site's process has it, with run 3 waiting."""
    monkeypatch.chdir(tmp_path)
    for name in ("ROLEML_BROKER", "ROLEML_INVITATION"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr("getpass.getuser", lambda: "nora")
    (folder := tmp_path / "roleml-north").mkdir()
    Path("north.invitation").write_text("folder: roleml-north\nunknown: 1")
    record = SiteRecord(folder)
    assert record.verdict(QUEUED, SENT, USE, asks=True) is None
    return record


def events(record: Record) -> list[str]:
    return [each.event for each in record.lines()]


@pytest.mark.parametrize("place", [[], ["roleml-north"], ["north.invitation"]])
def test_the_owner_reads_what_a_waiting_run_does(
    device: SiteRecord, place: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["runs", *place]) == 0
    out, err = capsys.readouterr()
    for word in ("alice", "waiting", "sends counts", "patients", "age", "secure-sum", "2.75"):
        assert word in out
    assert "approve: roleml runs roleml-north --approve 3" in err


def test_a_run_that_already_waits_gets_the_warning_that_its_model_can_reveal_rows(
    device: SiteRecord, capsys: pytest.CaptureFixture[str]
) -> None:
    assert device.verdict(QUEUED, SENT, replace(USE, can_reveal_rows=True), asks=True) is None
    assert main(["runs"]) == 0
    assert "the model can reveal rows of your data" in capsys.readouterr().out


def test_an_approved_run_is_recorded_from_the_question_to_its_end(
    device: SiteRecord, capsys: pytest.CaptureFixture[str]
) -> None:
    assert device.verdict(RUNNING, SENT, USE, asks=True) is None
    assert main(["runs", "--approve", "3"]) == 0
    assert [device.verdict(run, SENT, USE, asks=True) for run in (QUEUED, RUNNING)] == ["", ""]
    device.count(RUNNING, 700)
    restarted = SiteRecord(device.folder)
    assert restarted.verdict(RUNNING, SENT, USE, asks=True) == ""
    Ledger(device.folder).store(SENT.digest, Charge({}, 1.5))
    restarted.count(RUNNING, 300)
    restarted.end_others([], [])
    (device.folder / "budget.json").unlink()
    capsys.readouterr()
    assert main(["runs", "--json"]) == 0
    (run,) = json.loads(capsys.readouterr().out)
    assert [run[key] for key in ("state", "approved_by", "nbytes", "epsilon")] == ["ended", "nora", 1000, 1.5]
    assert events(device) == ["asked", "approved", "began", "sent", "sent", "ended"]
    assert "begun" not in device.file.read_text()  # the token is a secret


@pytest.mark.parametrize(
    ("run", "sent"),
    [
        (replace(RUNNING, token="again"), SENT),
        (replace(RUNNING, owner="bob"), SENT),
        (replace(RUNNING, number=4), SENT),
        (RUNNING, Submission.of(replace(SENT.study, name="other"))),
    ],
    ids=["another start", "another user", "another number", "other settings"],
)
def test_one_approval_lets_one_run_begin_once(device: SiteRecord, run: Assignment, sent: Submission) -> None:
    device.approve("3")
    assert device.verdict(RUNNING, SENT, USE, asks=True) == ""
    assert device.verdict(run, sent, USE, asks=True) is None


@pytest.mark.parametrize("has_begun", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        {"roles": ["epoch"]},
        {"data": {"visits": "/srv/v.csv"}},
        {"columns": ["age", "name"]},
        {"columns": None},
        {"protection": []},
        {"signed": True},
    ],
    ids=str,
)
def test_an_approval_covers_only_what_the_owner_has_read(
    device: SiteRecord, change: dict[str, object], has_begun: bool
) -> None:
    wider = replace(USE, **change)  # the hub chooses the site's actor and labels
    device.approve("3")
    assert not has_begun or device.verdict(RUNNING, SENT, USE, asks=True) == ""
    assert device.verdict(RUNNING, SENT, wider, asks=True) is None
    assert (device.find("3").state, device.find("3").use) == ("waiting", wider)
    device.approve("3")
    assert device.verdict(RUNNING, SENT, wider, asks=True) == ""


def test_a_smaller_use_or_another_min_count_needs_no_new_approval(device: SiteRecord) -> None:
    device.approve("3")
    for rows in (5, 8):
        use = replace(USE, columns=[], protection=["secure-sum", f"min_count {rows}"])
        assert device.verdict(RUNNING, SENT, use, asks=True) == ""


def test_the_owner_stops_a_run_although_the_hub_offers_another_under_its_number(device: SiteRecord) -> None:
    device.verdict(RUNNING, SENT, USE, asks=False)
    device.verdict(QUEUED, Submission.of(replace(SENT.study, name="other")), USE, asks=True)
    device.stop(3)
    assert [each.state for each in device.runs()] == ["stopped", "declined"]
    assert device.is_stopped(RUNNING)


def test_another_run_under_a_known_number_has_its_own_id(
    device: SiteRecord, capsys: pytest.CaptureFixture[str]
) -> None:
    other = Submission.of(replace(SENT.study, name="other"))
    device.verdict(QUEUED, other, USE, asks=True)
    device.end_others([], [other.digest])
    assert [(each.id, each.state) for each in device.runs()] == [("3", "withdrawn"), ("3.2", "waiting")]
    assert [main(["runs", "--approve", each]) for each in ("3", "9", "3.2")] == [2, 2, 0]
    assert "run 3 is not waiting for approval; its state is: withdrawn" in capsys.readouterr().err


def test_a_no_is_final_and_the_submitter_gets_its_reason(device: SiteRecord) -> None:
    assert main(["stop", "3", "--reason", "ask the board"]) == 0
    assert main(["runs", "--approve", "3"]) == 2
    device.add(Line("approved", 3, "alice", digest=SENT.digest))  # written at the same time
    told = "its rule 'approve': its owner has said no: ask the board"
    assert [device.verdict(RUNNING, SENT, USE, asks=asks) for asks in (True, False)] == [told, told]


def test_refusals_and_failures_are_recorded_once(device: SiteRecord) -> None:
    for _ in range(2):
        assert device.verdict(replace(QUEUED, number=4), None, "unreadable", asks=True) == "unreadable"
        assert device.verdict(RUNNING, SENT, USE, asks=False) == ""
    device.count(RUNNING, 0, "no memory")
    for _ in range(2):
        device.end_others([], [])
    assert events(device) == ["asked", "refused", "began", "failed", "ended"]
    assert [(r.state, r.reason) for r in device.runs()] == [
        ("failed", "no memory"),
        ("refused", "unreadable"),
    ]


def test_the_owner_gets_the_configuration_and_only_code_that_may_run(device: SiteRecord) -> None:
    device.verdict(replace(QUEUED, number=4), SENT, replace(USE, signed=True), asks=True)
    files = sorted(str(each.relative_to(device.folder)) for each in device.folder.glob("submitted/**/*.*"))
    assert files == ["submitted/3/config.yaml", "submitted/4/code/app/a.py", "submitted/4/config.yaml"]


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ("stop 3 --device --name alice", "--device works without the hub"),
        ("stop 3 --name alice --reason x", "--reason is for the owner of a site"),
        ("stop 3 --device elsewhere", "elsewhere has no site's audit log"),
        ("stop 3 --device", "there are several audit logs; name one of roleml-north, roleml-south"),
        ("stop 8 --device roleml-north", "has no run 8"),
        ("runs --approve 3 --name alice", "--approve is for the folder of a site"),
    ],
)
def test_an_unclear_command_decides_nothing(
    device: SiteRecord, words: str, error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("roleml-south").mkdir()
    Path("roleml-south", device.file.name).touch()
    assert (main(words.split()), events(device)) == (2, ["asked"])
    assert error in capsys.readouterr().err


def test_writers_share_one_chain_of_hashes(tmp_path: Path) -> None:
    def write(record: Record) -> None:
        for number in range(5):
            record.add(Line("sent", number))

    threads = [threading.Thread(target=write, args=[Record(tmp_path / "r")]) for _ in range(3)]
    for step in (threading.Thread.start, threading.Thread.join):
        list(map(step, threads))
    lines = (tmp_path / "r").read_bytes().splitlines(keepends=True)
    hashes = [hashlib.sha256(each).hexdigest() for each in lines[:14]]
    assert [json.loads(each).get("previous") for each in lines] == [None, *hashes]


def test_a_changed_line_is_reported_and_a_torn_one_loses_no_other(
    device: SiteRecord, capsys: pytest.CaptureFixture[str]
) -> None:
    device.approve("3")
    device.file.write_text(device.file.read_text().replace("p.csv", "weather.csv") + '{"event": "be')
    device.verdict(RUNNING, SENT, USE, asks=True)
    assert (main(["runs", "--record"]), events(device)) == (0, ["asked", "approved", "began"])
    assert capsys.readouterr().err.replace(f" of roleml-north/{device.file.name}", "").splitlines() == [
        "warning: a line before line 2 was changed or deleted",
        "warning: line 3 is damaged",
    ]


def test_the_buttons_decide_only_with_the_secret_and_after_a_question(device: SiteRecord) -> None:
    with OwnerPageServer(SiteRecord(device.folder)) as site:
        threading.Thread(target=site.serve_forever, args=(0.01,), daemon=True).start()
        first, question = ask(site, "")[2], ask(site, "runs/3/approve")[2]
        wrong = [
            ask(site, path, "POST")[0] for path in ("/guessed/runs/3/approve", "runs/4/approve", "runs/3/")
        ]
        assert (wrong, events(device)) == ([404] * 3, ["asked"])
        assert [ask(site, f"runs/3/{page}", "POST")[0] for page in ("approve", "stop")] == [303, 303]
        site.shutdown()
    assert (b"&lt;study&gt;" in first, b"runs/3/approve" in first, b"secure-sum" in question) == (True,) * 3
    assert events(device) == ["asked", "approved", "stopped"]


def test_the_owner_is_not_asked_about_code_that_she_could_only_read_in_part(device: SiteRecord) -> None:
    sent = Submission.of(replace(SENT.study, files={"a": b"", "a/b.py": b"", "unseen.py": b""}))
    with pytest.raises(FileExistsError):
        device.verdict(QUEUED, sent, replace(USE, signed=True, code_digest="abc"), asks=True)
    assert [run.id for run in device.runs()] == ["3"]


def test_a_site_notices_a_lost_ledger_or_audit_log(tmp_path: Path) -> None:
    record = SiteRecord(tmp_path / "new")
    record.folder.mkdir()
    assert record.lost_files() == []
    record.verdict(RUNNING, SENT, USE, asks=False)
    Ledger(record.folder).store(SENT.digest, Charge({"patients": "/patients.csv"}, 2.5))
    record.count(RUNNING, 100)
    assert record.lost_files() == []
    for name in ("budget.json", "site-record.jsonl"):
        (record.folder / name).unlink()
        (warning,) = record.lost_files()
        assert name in warning
