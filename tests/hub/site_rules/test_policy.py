"""The file of a site, and its judgement of runs."""

from __future__ import annotations

import datetime
import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.login import login
from roleml.hub.common.messages import Assignment
from roleml.hub.common.signatures import public_key
from roleml.hub.common.submission import LIVE_RUNS, SCRIPT_FILE, Study, Submission
from roleml.hub.site_rules.policy import refusal_reason, with_local_paths
from roleml.hub.site_rules.settings import DeviceSettings, read_settings
from roleml.shared import file_names
from roleml.shared.usage import CommandError
from tests.hub.world import study, write
from tests.programs import ROOT


def with_element(**element: Any) -> Study:
    roles = {"client1": {"trainer": {"class": "epoch", "impl": {"dataset": element}}}}
    config = {"profiles": [{"name": "client1"}], "roles": roles, "fleet": {"data": "../photos"}}
    return Study("study", config, ["client1"], modules=["mine"])


def judged(submission: Submission, owner: str = "alice", **settings: Any) -> str:
    device = DeviceSettings(**{"name": "north", "data": {"photos": "/srv/scans"}, **settings})
    return refusal_reason(device, Assignment(1, owner, "a"), Submission.unpack(submission.pack()))


@pytest.mark.parametrize(
    ("element", "reason"),
    [
        (
            {"constructor": "data", "constructor_args": {"source": "../photos/a", "target": "Sepal.Length"}},
            "",
        ),
        ({"class": "mlp", "serializer": "pickle", "serializer_destination": "$run/mine.pkl"}, ""),
        ({"class": "json.JSONDecoder"}, ""),
        ({"class": "absent.Model"}, "absent is not installed"),
        ({"constructor": "os.getcwd"}, "os.getcwd is not allowed"),
        ({"constructor": "roleml.shared.importing.load"}, "importing.load is not allowed"),
        ({"class": "roleml.library.script_clients.process.Script"}, "Script is not allowed"),
        ({"class": "roleml.library.scripts.process.Script"}, "Script is not allowed"),
        ({"constructor_args": {"transforms": ["mine.flip"]}}, "mine.flip is not allowed"),
        ({"deserializer": "pickle"}, "could run code"),
        ({"constructor_args": {"source": "/srv/other"}}, "outside of the run's folder"),
        ({"constructor_args": {"source": "../photos/../other"}}, "outside of the run's folder"),
        ({"constructor_args": {"source": b"/srv/other"}}, "not plain data"),
        ({"serializer_destination": "$run/../2/model"}, "outside of the run's folder"),
        ({"serializer_destination": "${src}/a.py"}, "outside of the run's folder"),
        ({"serializer_destination": "../photos/a"}, "would write into its data"),
        ({"constructor_args": {"source": {"schema": "/srv/other.csv"}}}, "outside of the run's folder"),
        ({"constructor_args": {"source": {"constructor_args": {"schema": "/a"}}}}, "outside of the run's"),
        ({"constructor_args": {"data": {"schema": "/srv/other.csv"}}}, "outside of the run's folder"),
        ({"constructor_args": {"files": {"/srv/other.png": 1}}}, "outside of the run's folder"),
        ({"constructor_args": {"files": {"../photos/a.png": 1}}}, "outside of the run's folder"),
        ({"constructor_args": {"source": [{"file": " /srv/other.png"}]}}, "outside of the run's folder"),
        ({"constructor_args": {"source": [{"file": "a\\..\\..\\b.png"}]}}, "outside of the run's folder"),
        ({"constructor_args": {"schema": {"classes": ["/m/01g3"]}, "missing": [".."], "delimiter": "~"}}, ""),
        ({"constructor_args": {"source": "$run/written.csv"}}, "can only be a 'serializer_destination'"),
        ({"serializer": "json", "serializer_destination": "$script"}, "its script can only be run"),
        ({"constructor_args": {"source": "$script"}}, "its script can only be run"),
        ({"class": "sklearn.linear_model.SGDClassifier"}, ""),
        ({"class": "sklearn.pipeline.Pipeline"}, "Pipeline is not allowed"),
        ({"class": "pretrained"}, "PretrainedModel is not allowed"),
    ],
)
def test_an_unsigned_run_may_only_use_what_the_device_allows(element: Any, reason: str) -> None:
    found = judged(Submission.of(with_element(**element)), allow=["json.*", "absent.*"], script="/srv/a.py")
    assert reason in found
    assert bool(found) == bool(reason)


def test_an_unsigned_run_gets_no_class_of_a_module_that_starts_processes() -> None:
    names = []
    for file in [*ROOT.glob("roleml/library/**/*.py"), *ROOT.glob("roleml/kits/**/*.py")]:
        source = file.read_text()
        if re.search(r"(import|from) (subprocess|roleml\.shared\.(children|launchers))\b", source):
            module = ".".join(file.relative_to(ROOT).with_suffix("").parts)
            names += [f"{module}.{cls}" for cls in re.findall(r"^class (\w+)", source, re.MULTILINE)]
    assert "roleml.library.script_clients.supervision.RunningScript" in names
    assert [name for name in names if not judged(Submission.of(with_element(**{"class": name})))] == []


def test_a_device_can_allow_a_short_name() -> None:
    assert judged(Submission.of(with_element(**{"class": "pretrained"})), allow=["pretrained"]) == ""


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        ({"test": 0.1, "validation": 0, "schema": {"classes": ["/m/01g3"]}}, ""),
        ({"augment": [{"RandomRotation": {"degrees": 2.5}}]}, ""),
        ({"transforms": [{"os.getcwd": {}}]}, "could run other code"),
        ({"transforms": {"train": ["os.getcwd"]}}, "could run other code"),
        ({"division": "os.getcwd"}, "could run other code"),
        ({"source": "os.getcwd"}, "only reads its data"),
        ({"test": "beside-the-script.csv"}, "only reads its data"),
        ({"test": {"type": "../photos/a"}}, "only reads its data"),
    ],
)
def test_an_unsigned_run_gives_the_script_of_a_device_nothing_but_its_data(data: Any, reason: str) -> None:
    content, arguments = with_element(), {"script": "$script", "data": {"source": "../photos", **data}}
    content.config["roles"]["client1"]["trainer"] = {
        "class": "script",
        "impl": {"model": {"constructor_args": arguments}},
    }
    found = judged(Submission.of(content), script="/srv/train.py")
    assert reason in found
    assert bool(found) == bool(reason)


@pytest.mark.parametrize("start", ["", "  ", "\N{BOM}", "\N{BOM} "])
def test_an_unsigned_run_cannot_make_the_hub_read_a_configuration(start: str) -> None:
    content = with_element()
    content.config["experiment"] = {"commands": [f"{start}configure /srv/hub.yaml"]}
    assert "'configure' is not allowed" in judged(Submission.of(content), name="hub")


@pytest.mark.parametrize(
    "short",
    [
        {"federated": {"model": "mlp", "updates": "small", "algorithm": "fedadam"}},
        {"federated": {"model": "sklearn.linear_model.SGDClassifier"}},
        {"federated": {"model": "trees"}},
        {"federated": {"script": "train.py"}},
        {"statistics": {}},
    ],
)
def test_short_forms_of_the_library_need_no_signature(tmp_path: Path, short: Any) -> None:
    (tmp_path / "rows.csv").write_text("x,label\n" + "".join(f"{n},{'ab'[n % 2]}\n" for n in range(200)))
    (tmp_path / "train.py").touch()
    file = write(tmp_path / "a.yaml", {form: {"data": "rows.csv", **rest} for form, rest in short.items()})
    submission = read_submission(file)
    assert judged(submission, name="hub", data={}) == ""
    assert judged(submission, data={"*": "/srv/own.csv"}, script="/srv/train.py") == ""


@pytest.mark.extra
def test_a_submitter_without_data_learns_of_the_schema(tmp_path: Path) -> None:
    short = {"model": "sklearn.linear_model.SGDClassifier", "data": "patients"}
    with pytest.raises(ConfigError, match=r"no folder or file .*patients.* add 'schema: !include"):
        read_submission(write(tmp_path / "a.yaml", {"federated": short}))
    schema = {"task": "classification", "classes": ["unwell", "well"], "shape": [3]}
    content = read_submission(write(tmp_path / "a.yaml", {"federated": {**short, "schema": schema}}))
    assert b"unwell" in content.content


@pytest.mark.extra
def test_a_signature_is_valid_for_one_owner_and_one_content(tmp_path: Path) -> None:
    trusts = {user: public_key(tmp_path, user) for user in ("alice", "bob")}
    content = with_element(constructor="mine.data")
    signed = Submission.of(content, tmp_path / "alice.key")
    changed = replace(Submission.of(replace(content, files={"mine.py": b""})), signature=signed.signature)
    assert judged(signed, trusts=trusts, signed_only=True) == ""
    assert "does not match its key of bob" in judged(signed, "bob", trusts=trusts)
    assert "does not match its key of alice" in judged(changed, trusts=trusts)
    assert judged(signed, trusts=trusts, works_for=[]) == "it does not work for alice"
    assert "only takes signed runs" in judged(Submission.of(with_element()), trusts=trusts, signed_only=True)


@pytest.mark.extra
def test_the_key_of_a_user_never_makes_a_client_of_secure_sums(tmp_path: Path) -> None:
    from roleml.library.secure.identity import write_keys

    write_keys(tmp_path, ["north"])
    clients = (tmp_path / "public.txt").read_text()
    assert public_key(tmp_path, "alice") == public_key(tmp_path, "alice") != public_key(tmp_path, "bob")
    assert (tmp_path / "alice.key").stat().st_mode & 0o777 == 0o600
    assert (tmp_path / "public.txt").read_text() == clients
    with pytest.raises(CommandError, match=r"north is in .*public\.txt, and so counts as a client"):
        public_key(tmp_path, "north")
    with pytest.raises(CommandError, match="name"):
        public_key(tmp_path / "keys", "../alice")


@pytest.mark.extra
def test_only_a_signed_run_has_modules_and_only_those_that_it_needs(tmp_path: Path) -> None:
    file = study(tmp_path, "study", 1)
    public_key(tmp_path, "alice")
    with (tmp_path / "application.py").open("a", encoding="utf-8") as module:
        module.write("def later():\n    from layers.small import Net\n")
    (tmp_path / "layers").mkdir()
    for name in ("layers/small.py", "unrelated.py"):
        (tmp_path / name).touch()
    assert read_submission(file).study.files == {}
    assert set(read_submission(file, key_file=tmp_path / "alice.key").study.files) == {
        "application.py",
        "layers/small.py",
    }


@pytest.mark.parametrize(
    "change",
    [
        {"files": {"../a.py": b""}},
        {"config": {"federated": {}}},
        {"actors": 3},
        {"config": {"profiles": [{"name": "client", "count": 10**6}]}},
    ],
)
def test_an_invalid_submission_is_not_unpacked(change: Any) -> None:
    with pytest.raises(
        ValueError, match=r"outside of its folder|unknown key|not a submission|'submitted actors' is 10,000"
    ):
        Submission.unpack(Submission.of(replace(with_element(), **change)).pack())


def test_a_device_puts_its_own_data_and_keeps_its_own_folders() -> None:
    content = with_element(constructor_args={"source": "../photos/train"})
    content.config["experiment"] = {"actor": {"workdir": "/", "allow_pickle": True}}
    config = with_local_paths(
        content.configs_for("north", {})["client1"], DeviceSettings(data={"*": "/srv"}), content, ""
    )
    assert config["roles"]["trainer"]["impl"]["dataset"]["constructor_args"] == {"source": "/srv/train"}
    hidden = with_element(constructor_args={"source": {"schema": "../photos/a"}})
    assert "../photos" not in str(
        with_local_paths(
            hidden.configs_for("north", {})["client1"], DeviceSettings(data={"*": "/srv"}), hidden, ""
        )
    )
    assert config.keys().isdisjoint({"workdir", "allow_pickle", "src"})
    assert (
        judged(Submission.of(content), data={"texts": "/srv"})
        == "it has no data named 'photos'; it has texts"
    )


@pytest.mark.parametrize(
    ("hours", "free", "busy"),
    [  # days of January 2024, which began on a Monday
        ("09:00-17:00", ["01 09:00", "07 16:59"], ["01 08:59", "01 17:00"]),
        ("mon-fri 18:00-06:00", ["01 18:00", "06 05:59"], ["01 05:00", "02 06:00", "06 18:00"]),
        ("Sat-Mon", ["06 00:00", "01 23:59"], ["02 00:00", "05 23:59"]),
        ("wed", ["03 12:00"], ["04 12:00"]),
    ],
)
def test_a_device_works_in_its_hours(hours: str, free: list[str], busy: list[str]) -> None:
    is_free = DeviceSettings(hours=[hours]).is_free
    assert [
        each for each in free + busy if is_free(datetime.datetime.fromisoformat(f"2024-01-{each}"))
    ] == free


def test_a_device_can_be_named_after_its_machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("socket.gethostname", lambda: "lab.example")
    assert read_settings(DeviceSettings, None, name="device-{host}").name == "device-lab-example"
    assert read_settings(DeviceSettings, write(tmp_path / "a.yaml", {"name": "{host}"})).name == "lab-example"


def test_paths_begin_at_the_file_and_errors_name_its_line(tmp_path: Path) -> None:
    file = write(tmp_path / "north.yaml", {"data": "scans", "labels": ["eu"]})
    with pytest.raises(CommandError, match="scans does not exist"):
        read_settings(DeviceSettings, file)
    (tmp_path / "scans").mkdir()
    settings = read_settings(DeviceSettings, file, labels=["gpu"], data=None)
    assert (settings.data_for("any"), settings.labels) == (str(tmp_path / "scans"), ["gpu"])
    with pytest.raises(ConfigError, match=r"north.yaml:2.*mon-fri 18:00-06:00"):
        read_settings(DeviceSettings, write(file, {"hours": ["at night"]}))


@pytest.mark.parametrize(
    ("user", "given", "name", "used"),
    [
        ("north", None, "north", "{actor}"),
        ("study.north", None, "north", "study.north"),
        ("all", "me", "me", "all"),
    ],
)
def test_the_name_is_the_user_of_the_url(user: str, given: str | None, name: str, used: str) -> None:
    assert login(f"amqp://{user}:x@host/study", given) == (name, f"amqp://{used}:x@host/study")


@pytest.mark.parametrize(
    ("signature", "settings", "end"),
    [
        (b"", {}, "and the run is not signed"),
        (b"x", {}, "and it has no key of alice under 'trusts'"),
        (b"x", {"trusts": {"alice": ""}}, "and the signature does not match its key of alice"),
    ],
)
def test_a_refusal_says_why_a_signature_has_not_helped(
    signature: bytes, settings: Any, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("roleml.hub.site_rules.trust.is_signed_by", lambda *_: False)
    submission = replace(Submission.of(with_element(constructor="data")), signature=signature)
    assert judged(submission, signed_only=True, **settings) == f"it only takes signed runs, {end}"
    assert judged(submission, works_for=["bob"]) == "it does not work for alice"
    assert judged(submission, works_for=["alice"], **settings) == ""


@pytest.mark.parametrize(
    "name",
    [
        "C:\\a.py",
        "C:a.py",
        "C:/a.py",
        "\\a.py",
        "/a.py",
        "\\\\nas\\share\\a.py",
        "..\\a.py",
        "b\\..\\..\\a.py",
    ],
)
def test_no_system_unpacks_a_file_that_would_leave_its_folder_on_windows(name: str) -> None:
    for change in ({"files": {name: b""}}, {"used": {name: "a.py"}}):
        with pytest.raises(ValueError, match="outside of its folder"):
            Submission.unpack(Submission.of(replace(with_element(), **change)).pack())


@pytest.mark.parametrize(
    ("change", "weights", "reason"),
    [
        ({"files": {"aux.py": b""}}, {}, "device"),
        ({"files": {"a.py:b": b""}}, {}, "stream"),
        ({"files": {"a.py": b"", "A.py": b""}}, {}, "letter case"),
        ({"name": "..\\study"}, {}, "outside of its folder"),
        ({}, {f"{'0' * 32}/nul.json": b""}, "device"),
    ],
)
def test_only_windows_rejects_files_that_it_cannot_store(monkeypatch, change, weights, reason) -> None:
    packed = Submission.of(replace(with_element(), **change), weights=weights).pack()
    monkeypatch.setattr(file_names, "PLATFORM", "linux")
    Submission.unpack(packed)
    monkeypatch.setattr(file_names, "PLATFORM", "win32")
    with pytest.raises(ValueError, match=reason):
        Submission.unpack(packed)


@pytest.mark.parametrize(
    ("element", "reason"),
    [
        ({"constructor_args": {"source": "C:\\Users\\jdoe\\other.csv"}}, "outside of the run's folder"),
        ({"constructor_args": {"source": "d:other.csv"}}, "outside of the run's folder"),
        ({"constructor_args": {"source": [{"file": " C:/other.png"}]}}, "outside of the run's folder"),
        ({"constructor_args": {"files": {"C:/other.png": 1}}}, "outside of the run's folder"),
        ({"serializer_destination": "C:/Users/jdoe/start.bat"}, "outside of the run's folder"),
        ({"serializer_destination": "$run/D:start.bat"}, "outside of the run's folder"),
        ({"serializer_destination": "$run/COM1"}, "device"),
        ({"constructor_args": {"source": "CON"}}, "device"),
        ({"constructor_args": {"source": [{"file": "CON"}]}}, "device"),
        ({"constructor_args": {"source": [{"target": "D:scan"}]}}, "outside of the run's folder"),
        ({"constructor_args": {"rename": {"a": "D:/scan.png"}}}, "outside of the run's folder"),
        ({"constructor_args": {"target": "T:N ratio", "columns": ["A:G"], "ratio": "1:2"}}, ""),
        ({"constructor_args": {"test": "../photos/a.csv::$DATA"}}, "stream"),
        ({"constructor_args": {"test": "../photos/a.csv."}}, "drops the dots"),
        ({"constructor_args": {"test": "../photos/PATIEN~1.CSV"}}, "short name"),
        (
            {
                "constructor_args": {
                    "source": "../photos/a.csv",
                    "test": 0.2,
                    "target": "aux",
                    "drop": "HDL:LDL",
                }
            },
            "",
        ),
    ],
)
def test_an_unsigned_run_names_no_other_file_of_a_windows_site(monkeypatch, element, reason) -> None:
    submission = Submission.of(with_element(**element))
    monkeypatch.setattr(file_names, "PLATFORM", "linux")
    assert judged(submission) == ""
    monkeypatch.setattr(file_names, "PLATFORM", "win32")
    verdict = judged(submission)
    assert reason in verdict
    assert bool(verdict) == bool(reason)


def test_a_windows_site_refuses_a_script_even_if_it_is_trusted(monkeypatch, tmp_path) -> None:
    trainer = {"class": "script", "impl": {"model": {"constructor_args": {"script": "$script"}}}}
    config = {"profiles": [{"name": "client1"}], "roles": {"client1": {"trainer": trainer}}}
    trusts = {"alice": public_key(tmp_path, "alice")}
    run = Study("study", config, ["client1"], files={SCRIPT_FILE: b""})
    submission = Submission.of(run, tmp_path / "alice.key")
    assert judged(submission, trusts=trusts) == ""
    monkeypatch.setattr("roleml.hub.site_rules.policy.has_posix", lambda: False)
    assert "needs WSL" in judged(submission, trusts=trusts)


@pytest.mark.extra  # signatures
@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({}, ""),
        ({"max_seconds": 60}, ""),
        ({"sites": ["north", "south"]}, "it answers only in secure sums, and an elastic run may change"),
        ({"verify_keys": False}, "it answers only in secure sums"),
        ({"approve": True}, "it has the rule 'approve'"),
        ({"min_count": 5}, "it has the rule 'min_count'"),
        ({"environment": {"ROLEML_IDENTIFIERS": "1"}}, "it withholds identifiers"),
    ],
)
def test_a_site_with_keys_approvals_or_rules_for_its_data_refuses_an_elastic_run(
    tmp_path: Path, settings: dict[str, Any], reason: str
) -> None:
    config = {"profiles": [{"name": "w1"}], "roles": {"w1": {"r": "epoch"}}, "fleet": {"elastic": True}}
    run = Study("app", config, ["w1"], needs=[LIVE_RUNS])
    trusts = {"alice": public_key(tmp_path, "alice")}
    found = judged(Submission.of(run, tmp_path / "alice.key"), trusts=trusts, **settings)
    assert (bool(found), found.startswith(reason)) == (bool(reason), True), found
    assert judged(Submission.of(run), **settings) == "an elastic run needs a signature"
