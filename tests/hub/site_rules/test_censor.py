"""The censor of the texts that leave a site."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

import roleml.hub.site_rules.policy
import roleml.library.data.data
import roleml.library.frameworks.scikit_learn.model
import roleml.library.secure.client  # noqa: F401  # the censor knows the phrases of imported modules
from roleml.core.actor.kept_payloads import NOT_KEPT
from roleml.core.actor.last_steps import Closing, Look
from roleml.core.role.types import Message
from roleml.hub.common.messages import Activity, CheckIn
from roleml.hub.site_rules import censor as module
from roleml.hub.site_rules.censor import Censor, public_check_in
from roleml.hub.site_rules.tracebacks import ErrorLog
from roleml.library.rounds.transfers.sent_models import _REFUSALS
from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Answer, Envelope, Kind

OF_DATA = "line 7 of /srv/ward 3/a.csv has {!r} in the column 'age', which is not a number"


@pytest.fixture
def censor(monkeypatch: pytest.MonkeyPatch) -> Censor:
    monkeypatch.setattr(module, "headings", {"age"})
    return Censor(["north", "trainer"], {"/srv/ward 3/a.csv": "patients"}, ["Smith", "weight"])


@pytest.mark.parametrize(
    "cell",
    ["Smith", "O'Neil", "yes", "loss", "987654.321", "张伟", "a', 'b", "the threshold is 12", "++", "x\ny"],
)
def test_a_message_keeps_its_column_and_its_fault_without_the_cell(censor: Censor, cell: str) -> None:
    expected = "line … of patients has '…' in the column 'age', which is not a number"
    assert censor.text(OF_DATA.format(cell)) == expected


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("north/trainer raised KeyError: 987654", "north/trainer raised KeyError: …"),
        ("BillingError: Smith [1.5, 2.5] /home/bob/x", "…"),
        ("the threshold is 2 of 5; the least is 3", "the threshold is 2 of 5; the least is 3"),
        ("Smith: the threshold is 2", "…: the threshold is …"),
        ("a.csv has no column 'weight'", "patients has no column 'weight'"),
        ("ValueError: weight is not allowed here", "ValueError: weight is not allowed here"),
        ("ValueError: Jones is not allowed here", "ValueError: … is not allowed here"),
        ("ValueError: +++ 💊", "ValueError: …"),
        ("the threshold is *", "the threshold is …"),  # the source has this text, but it is not a word
    ],
)
def test_only_known_phrases_and_public_names_pass(censor: Censor, text: str, expected: str) -> None:
    assert censor.text(text) == expected


def test_signed_code_keeps_its_own_words_but_no_path_and_no_cell_from_the_library() -> None:
    censor = Censor(lenient=True)
    assert censor.text("my loss is 3 in /home/bob/app.py") == "my loss is 3 in …/app.py"
    assert "Smith" not in censor.text(OF_DATA.format("Smith"))


def test_signed_code_may_use_a_phrase_of_a_module_that_reads_no_cells() -> None:
    text = "a background job failed in MyTrainer at step 17"
    assert Censor(lenient=True).text(text) == text


def logged(censor: Censor, text: str) -> str:
    """Return the text of a log line as it leaves the site."""
    codec = Codec(usual=Message)
    envelope = Envelope(Kind.EVENT, "1", ("north", "actor"), ("hub", ""), "log")
    sent = codec.decode(censor.body(envelope, codec.encode(Message({"records": [{"text": text}]}))))
    (record,) = sent.args["records"]
    return record["text"]


def test_a_log_line_leaves_without_the_remains_of_its_traceback(censor: Censor) -> None:
    text = "a background job failed\nTraceback (most recent call last):\n  File 'a.py'\nKeyError: 'Smith'"
    assert logged(censor, text) == "a background job failed (the site's own log has the rest)"


def test_a_complete_log_line_does_not_refer_to_the_log_of_the_device(censor: Censor) -> None:
    assert logged(censor, "a background job failed") == "a background job failed"


def test_signed_code_keeps_the_traceback_of_a_log_line_without_its_folders() -> None:
    text = "my job failed\nTraceback (most recent call last):\n  File '{}/a.py'\nKeyError: 'mine'"
    assert logged(Censor(lenient=True), text.format("/home/bob")) == text.format("…")


def test_the_owner_reads_the_whole_error(censor: Censor, capsys: pytest.CaptureFixture[str]) -> None:
    assert censor.error("KeyError: 'Smith'") == "KeyError: '…' (the site's own log has the rest)"
    assert "KeyError: 'Smith'" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("kind", "role", "channel", "answer", "content"),
    [
        (Kind.RESULT, "trainer", "train", Answer.FAILURE, ("failed", "Smith", "KeyError", "File Smith")),
        (Kind.EVENT, "actor", "log", None, Message({"records": [{"text": "Smith"}]})),
        (Kind.RESULT, "actor", "get-warnings", Answer.VALUE, ["Smith"]),
        (Kind.RESULT, "", "report", Answer.VALUE, {"last_failure": {"text": "Smith"}, "roles": {}}),
        (
            Kind.RESULT,
            "",
            "report",
            Answer.VALUE,
            {"last_failure": None, "roles": {"r": {"run": {"error": "Smith"}}}},
        ),
    ],
)
def test_each_kind_of_message_with_a_text_is_censored(
    censor: Censor, kind: Kind, role: str, channel: str, answer: Any, content: Any
) -> None:
    codec, envelope = (
        Codec(usual=Message),
        Envelope(kind, "1", ("north", role), ("hub", ""), channel, answer=answer),
    )
    sent = repr(codec.decode(censor.body(envelope, codec.encode(content))))
    assert ("Smith" in sent, "…" in sent) == (False, True)


def test_unfinished_work_is_named_only_with_names_of_the_code_and_channels_that_were_called(
    censor: Censor,
) -> None:
    censor.code_names.add("on_made")
    censor.body(Envelope(Kind.TASK, "1", ("north", "trainer"), ("hub", "r"), "keep"), Codec().encode(None))
    known = ["the task north/trainer.keep", "the handler of north/trainer for on_made"]
    planted = ["the task north/trainer.Smith", "the task north/trainer.987654"]
    look = censor.look(Look(known, planted, planted, planted, 3, "north/Smith.keep", {}, {}))
    assert look.awaited == known
    assert [*look.later, *look.stored, *look.stuck, look.last] == [*["the task …"] * 6, "…"]
    assert censor.text("KeyError: 'on_made'") == "KeyError: '…'"


def test_signed_code_loses_the_first_line_of_an_error_if_a_later_one_is_about_data() -> None:
    text = f"run() of north/trainer failed: ValueError: Smith\n{OF_DATA.format('Smith')}"
    (public,) = Censor(lenient=True).closing(Closing([], [text])).failed_runs
    assert public == "run() of north/trainer failed: ValueError: … (the site's own log has the rest)"


@pytest.mark.parametrize("path", ["/srv/ward 3/job.json", "/home/bob/job.json"])
def test_a_check_in_has_no_local_paths(path: str) -> None:
    text = f"cannot write {path}"
    told = CheckIn(paused=text, verdicts={"t": text}, parts={"t": Activity(error=text)})
    told = public_check_in(told, Path("/srv/ward 3"))
    assert {told.paused, told.verdicts["t"], told.parts["t"].error} == {"cannot write …/job.json"}


@pytest.mark.parametrize("text", ["zq zq 'zq'", "'zq' zq zq", "'zq', 'zq'"])
def test_hidden_words_leave_no_single_quote(text: str) -> None:
    assert Censor().text(text) == "'…'"


def test_the_hub_recognises_a_censored_request_to_send_a_model_again(censor: Censor) -> None:
    unknown_class = "a.b:PayloadReference is not registered here: import and decorate its class first"
    for error, (_, text) in zip((NOT_KEPT, unknown_class), _REFUSALS, strict=True):
        assert text in censor.error(error)


def test_the_request_to_send_a_model_again_is_no_error_for_the_owner(tmp_path: Path) -> None:
    censor = Censor(error_log=ErrorLog(tmp_path / "errors.log"))
    censor.error(NOT_KEPT, f"StatusError: {NOT_KEPT}")
    censor.error("the role is paused", "StatusError: the role is paused")
    assert (tmp_path / "errors.log").read_text().count("StatusError") == 1


@pytest.mark.parametrize("lenient", [False, True])
def test_the_wrapper_of_a_framework_counts_as_a_reader_of_cells(lenient: bool) -> None:
    text = "the rounds cannot keep the weights of {} positive; remove that argument"
    assert Censor(lenient=lenient).text(text.format(987654)) == text.format("…")


@pytest.mark.parametrize(
    "folder",
    [
        "C:\\Users\\jdoe\\ward\\",
        "C:\\Users\\Jane O'Doe\\OneDrive - St. Mary's (old), 2\\",
        "c:/Users/Jane Doe/",
        "D:\\data/Jane Doe\\",
        "D:\\",
        "\\\\nas-3\\research share\\jdoe\\",
        "\\\\records\\ward\\",
        "//nas-3/share/jdoe/",
        "\\\\?\\C:\\Users\\jdoe\\",
        "\\\\?\\UNC\\nas-3\\share\\",
        "C://Users//jdoe//",
        "file://nas-3/share/jdoe/",
        "file:///C:/Users/Jane%20Doe/",
    ],
)
@pytest.mark.parametrize("form", ["cannot use {}: denied", 'File "{}", line 3', "no {!r}", "{0!r} -> {0!r}"])
def test_only_the_last_part_of_a_windows_path_leaves_the_site(folder: str, form: str) -> None:
    text = form.format(f"{folder}a.csv")
    expected = form.format("…/a.csv").replace("'", '"' if "'" in folder else "'")
    assert module.without_paths(text) == expected
    assert Censor(lenient=True).text(text) == expected
    assert public_check_in(CheckIn(paused=text), Path("site").absolute()).paused == expected


@pytest.mark.parametrize(
    "text",
    [
        "amqps://host/study/a",
        r"the pattern '\d+\.\d+' does not match the column a/b",
        r"bad escape \d at position 3 of \w+",
        "north/trainer: 3/4",
        r"got 'a\nb\tc'",
        r"b'\x00\x01\n'",
        "7 // 2 / 3",
    ],
)
def test_a_text_without_a_path_stays_as_it_is(text: str) -> None:
    assert module.without_paths(text) == text


@pytest.mark.parametrize("path", [r"\Users\jdoe\a.csv", r"\research\Jane Doe\a.csv", r"D:ward\jdoe\a.csv"])
def test_a_windows_site_hides_a_path_without_a_drive_or_a_root(monkeypatch, path: str) -> None:
    monkeypatch.setattr(module, "has_posix", lambda: False)
    assert module.without_paths(f"cannot use {path}: denied") == "cannot use …/a.csv: denied"


def test_the_words_after_a_windows_path_stay() -> None:
    text = "cannot read {}, and 3/4 of the rows at north/trainer are empty"
    assert module.without_paths(text.format(r"C:\ward\a.csv")) == text.format("…/a.csv")


def test_a_long_docstring_is_not_a_phrase() -> None:
    source = '''
def read():
    """Read a file.

    Its name is {folder}Smith{ending}.
    """
    raise ValueError("the file is empty")
'''
    texts = module._string_constants(compile(source, "reader.py", "exec"))
    assert "the file is empty" in texts
    assert not any("Smith" in text for text in texts)
