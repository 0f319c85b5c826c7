"""Every error has a permanent code, and a page with an error message that is really raised."""

from __future__ import annotations

import ast
import importlib
import pkgutil
import re
import sys
import traceback
from pathlib import Path

import pytest

import roleml
from roleml.cli.explain.pages import codes, page, title
from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError, MissingKeyError, Problem, UnknownKeyError
from roleml.core.role.exceptions import CallerError
from roleml.experiments.checks.files import check_file
from roleml.experiments.checks.findings import Code
from roleml.hosting.foreground import tell
from roleml.messaging.rabbitmq.admin.diagnostics import CODES
from roleml.shared.errors import RoleMLError, pointer
from tests.provoked import APPLICATION, CHECKED, PROVOKED

ROOT = Path(__file__).resolve().parent.parent

# Codes are permanent. A new class gets a new code, and a line here.
FOR_EVER = """
RML-R001 RoleInteractionError
RML-R002 CallerError
RML-R003 HandlerError
RML-R004 ChannelNotFoundError
RML-R005 TaskResultTimeoutError
RML-R006 NoSuchEventError
RML-R007 InternalError
RML-R008 NoSuchRoleError
RML-R009 StatusError
RML-R010 RoleOffloadedError
RML-R011 StatusTransferCallbackError
RML-R012 ActorNotFoundError
RML-R013 MergerTimeoutError
RML-R014 MergingFailedError
RML-R015 CheckpointError
RML-R016 TaskCancelledError
RML-R020 TooFewClientsError
RML-R021 ForgeryError
RML-R022 MissingCodeError
RML-R023 PoolStoppedError
RML-C001 ConfigError
RML-C002 MissingKeyError
RML-C003 UnknownKeyError
RML-C004 WrongTypeError
RML-C005 UnknownChoiceError
RML-C006 UnknownElementError
RML-C007 MissingModuleError
RML-C008 MissingNameError
RML-C009 FailedImportError
RML-C010 BrokenFileError
RML-C101 Code.ELEMENT
RML-C102 Code.NAME
RML-C103 Code.FORM
RML-C104 Code.MEMBER
RML-C105 Code.LINK
RML-C106 Code.NOBODY_HEARD
RML-C107 Code.EVENT
RML-C108 Code.CONDITIONS
RML-C109 Code.UNREACHABLE
RML-C110 Code.PATTERN
RML-C111 Code.NO_EFFECT
RML-C112 Code.OPEN
RML-C113 Code.ROUNDS
RML-C114 Code.MODEL
RML-C115 Code.START_ORDER
RML-C116 Code.SENDER
RML-M001 MessagingError
RML-M002 CodecError
RML-M003 EncodeError
RML-M004 DecodeError
RML-M005 ProcedureInvokerError
RML-M006 InvalidInvokerError
RML-M007 ProcedureNotFoundError
RML-M008 InvocationRefusedError
RML-M009 InvocationAbortError
RML-M010 InvocationRedirectError
RML-M011 InvocationFailedError
RML-M012 MsgConnectionError
RML-M013 HandshakeError
RML-M014 HandwaveError
RML-M015 InvocationCancelledError
RML-M016 IgnoredLoginError
RML-D001 AbsentError
RML-D002 DeploymentError
RML-D003 RunEndedError
RML-D004 SettingError
RML-D005 WorkerEndedError
RML-D006 DeadlockError
RML-D007 VirtualClockError
RML-L001 CommandError
RML-L002 CommandLineError
RML-L003 RunFailedError
RML-L004 BrokerNotUpError
RML-L005 EndedTooEarlyError
RML-B001 connection
RML-B002 version
RML-B003 permission
RML-B004 broker
RML-B005 alarm
RML-B006 limits
RML-B007 name
RML-B008 management
RML-B009 node
RML-B010 cluster
RML-B011 tasks
RML-B012 consumers
RML-B013 version skew
RML-B014 leftovers
RML-B015 statistics
RML-B016 roles
RML-B017 handlers
RML-B018 clock
RML-B019 certificate
RML-B020 hub
RML-B021 run
RML-B022 routing
RML-B023 sandbox
RML-B024 waits
"""

# Internal errors, which are always caught.
NOT_SEEN = {
    "FilteredOut": "a filter rejects a value with it",
    "Interruption": "a signal interrupts the main thread with it",
    "Halt": "it stops a run with the virtual clock, which then fails with another error",
    "MalformedError": "a message from outside that is rejected, logged and counted",
    "UnreadableError": "an image file is named, left out and counted",
    "MissingDataError": "a site turns it into the text of its refusal",
    "ProxyError": "the cause of a MsgConnectionError, which has its text and its advice",
    "NoSampleError": "`roleml submit` asks the sites for the schema",
    "NotTakenError": "a stopping actor leaves a task to its next process",
    "UnreadStreamsError": "`read` defers the streams until its result is used",
    "SlowStreamError": "`read` then reads the streams in steps",
    "NoTestSetError": "the coordinator ends the run without a final test",
    "Refused": "a type of the codec refuses a value; the codec adds the place",
    "RejectedError": "a message from outside that is rejected, logged and counted",
    "RemoteTraceback": "the cause of another error, from another actor",
    "WorkerError": "the cause of another error, from a loader's worker",
    "MissingItemError": "a batch leaves out the item that is None",
    "SimulatedCrash": "it unwinds the threads of a crashed actor, whose failures do not count",
    "SwappedDimensionsError": "it ends the trial of a module, which the short form reports as a ConfigError",
    "TransferError": "an invalid transfer, which the receiver rejects",
    "UnreachableQuorumError": "a round gives up; the coordinator ends the run with its text as the reason",
    "Unsupported": "a type of the codec refuses a value; the codec adds the place",
}


def classes() -> list[type[Exception]]:
    """Return all public exception classes of RoleML that users may see."""
    found: set[type[Exception]] = set()
    for module in pkgutil.walk_packages(roleml.__path__, "roleml."):
        if module.name.endswith(("__main__", ".win32", ".windows_children")):  # those two need Windows
            continue
        for name, value in vars(importlib.import_module(module.name)).items():
            if (
                isinstance(value, type)
                and issubclass(value, BaseException)
                and value.__module__ == module.name
                and not name.startswith("_")
                and name not in NOT_SEEN
            ):
                found.add(value)
    return sorted(found, key=lambda cls: cls.__name__)


def test_every_exception_class_has_its_own_code() -> None:
    without = [cls.__name__ for cls in classes() if "code" not in vars(cls) and cls is not RoleMLError]
    assert not without, (
        f"no code: {without}. Derive them from roleml.shared.errors.RoleMLError, set code = 'RML-...' to the "
        "next free one, describe it in roleml/cli/explain/pages and in FOR_EVER; then `make schema`"
    )
    assert all(issubclass(cls, RoleMLError) for cls in classes())


def test_codes_never_change() -> None:
    now = {f"{cls.code} {cls.__name__}" for cls in classes() if cls is not RoleMLError}
    now |= {f"{code.value} {code}" for code in Code if code is not Code.PROFILES}
    now |= {f"{code} {subject}" for subject, code in CODES.items()}
    assert now == set(FOR_EVER.strip().splitlines())
    assert len({line.split()[0] for line in now}) == len(now), "two have the same code"


def test_every_code_has_a_page_with_cause_and_remedy() -> None:
    assert codes() == sorted(line.split()[0] for line in FOR_EVER.strip().splitlines())
    for code in codes():
        text = page(code)
        named, _, rest = text.partition("\n")[0].removeprefix("# ").partition(": ")
        assert code in named.split(", ")
        assert title(code) == rest
        assert "\n## What it means\n" in text
        assert "\n## What to do\n\n- " in text


@pytest.mark.parametrize("code", sorted(PROVOKED))
def test_a_page_shows_the_actual_error(code: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(str(tmp_path))
    (tmp_path / "application.py").write_text(APPLICATION, encoding="utf-8")
    (tmp_path / "broken.py").write_text("import nothing_of_that_name\n", encoding="utf-8")
    for name in ("application", "broken"):  # other tests have modules of these names
        monkeypatch.delitem(sys.modules, name, raising=False)
    with pytest.raises(RoleMLError) as raised:
        PROVOKED[code](tmp_path)
    assert raised.value.code == code
    assert f"```text\n{raised.value}\n```" in page(code)


def test_the_pages_of_check_show_its_actual_findings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.delitem(sys.modules, "application", raising=False)
    (tmp_path / "application.py").write_text(APPLICATION, encoding="utf-8")
    shown = set()
    for name, text in CHECKED.items():
        (tmp_path / name).write_text(text, encoding="utf-8")
        findings = check_file(name)
        for severity, problem in [*findings.sorted(), *(("note", note) for note in findings.notes)]:
            where, what = str(problem.mark), str(problem).removeprefix(f"{problem.mark}: ")
            if f"```text\n{where}: {severity}: {what} [{problem.code}]\n```" in page(problem.code):
                shown.add(problem.code)
    monkeypatch.delitem(sys.modules, "application", raising=False)
    assert shown == {code.value for code in Code} - {Code.PROFILES.value}


def test_every_finding_of_the_doctor_has_a_code() -> None:
    subjects = set()
    for file in (
        "roleml/messaging/rabbitmq/admin/diagnostics.py",
        "roleml/cli/doctor/invitation.py",
        "roleml/monitoring/diagnosis.py",
        "roleml/monitoring/routing.py",
        "roleml/monitoring/problems.py",
    ):
        for node in ast.walk(ast.parse((ROOT / file).read_text(encoding="utf-8"))):
            if isinstance(node, ast.Call) and getattr(node.func, "id", "") == "Finding":
                level, subject = node.args[:2]
                if not (isinstance(level, ast.Constant) and level.value == "ok"):
                    subjects |= {each.value for each in ast.walk(subject) if isinstance(each, ast.Constant)}
    assert len(subjects) > 8
    assert {each for each in subjects if isinstance(each, str)} == set(CODES)


@pytest.mark.parametrize(("subject", "code"), CODES.items())
def test_a_page_of_the_doctor_shows_its_actual_output(subject: str, code: str) -> None:
    shown = page(code).partition("```text\n")[2].partition("\n```")[0]
    assert re.fullmatch(rf"(ERROR  |warning) {subject}: .+(\n        -> .+)?", shown), shown


def test_a_traceback_ends_with_a_reference_to_the_page() -> None:
    error = CallerError("no such round")
    assert str(error) == "no such round"  # without the reference, since the text is sent and compared
    assert error.__notes__ == [pointer(["RML-R002"])]
    assert traceback.format_exception(error)[-1].strip() == error.__notes__[0]


def test_several_problems_refer_to_several_pages() -> None:
    error = ConfigError(
        Problem(("naem",), "unknown", UnknownKeyError), Problem((), "needs a name", MissingKeyError)
    )
    assert error.__notes__ == [pointer(["RML-C003", "RML-C002"])]
    assert "RML-C003" in pointer(["RML-C003", "RML-C002"])
    assert "also RML-C002" in pointer(["RML-C003", "RML-C002"])


def test_the_command_line_names_the_page(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["run", "not-there.yaml"]) == 2
    assert "roleml explain RML-L001" in capsys.readouterr().err
    assert tell("roleml run", CallerError("no such round")) == 1
    assert "roleml explain RML-R002" in capsys.readouterr().err


def test_explain_prints_the_page_or_lists_all(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["explain", "c003"]) == 0
    assert capsys.readouterr().out == page("RML-C003")
    assert main(["explain"]) == 0
    listed = capsys.readouterr().out.splitlines()
    assert [line.split()[0] for line in listed] == codes()
    assert main(["explain", "RML-C0003"]) == 2
    assert "did you mean 'RML-C003'?" in capsys.readouterr().err


def test_the_manual_lists_all_pages() -> None:
    listed = re.findall(
        r"\[(RML-[A-Z]\d{3})\]\(", (ROOT / "docs/reference/troubleshooting.md").read_text("utf-8")
    )
    assert sorted(listed) == codes()
