from __future__ import annotations

import json
import stat
from argparse import Namespace
from pathlib import Path

import pytest

from roleml.cli.broker.members import read_members
from roleml.cli.main import main
from roleml.cli.surveying import expected_actors
from roleml.library.secure.identity import read_identity
from roleml.library.secure.messages import ForgeryError

ACTOR = "name: server\nbroker: amqp://broker.example:5673/fl?heartbeat=5\n"
BATCH = "profiles:\n- name: client1\n- {name: client2, address: here}\n"
CONDUCTOR = "profiles_separate: [{name: edge}]\nprofiles_individual: [lone]\nroles: {client.*: {}}\n"


@pytest.fixture(autouse=True)
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    for name, text in (("server", ACTOR), ("batch", BATCH), ("conductor", CONDUCTOR)):
        (tmp_path / f"{name}.yaml").write_text(text)
    return tmp_path


def provision(*arguments: str) -> int:
    return main(["broker", "provision", *arguments])


def test_all_kinds_of_configurations_are_accepted(capsys: pytest.CaptureFixture[str]) -> None:
    assert provision("server.yaml", "batch.yaml", "conductor.yaml") == 0
    definitions = json.loads(capsys.readouterr().out)
    names = [user["name"] for user in definitions["users"]]
    assert names == [f"fl.{name}" for name in ("server", "client1", "client2", "edge", "lone", "conductor")]
    assert definitions["vhosts"] == [{"name": "fl"}]


@pytest.mark.parametrize(
    ("text", "actors"),
    [
        ("profiles: [{name: a, roles: {}}]\nexperiment: {seed: 1}", ["a"]),
        ("profiles: [{name: a, roles: {}}]\nwait_for_members_s: 60", ["a"]),
        ("profiles: [{name: a, seed: 1}]\nexperiment: {seed: 1}", ["a"]),
        ("profiles: [{name: a, roles: {}}, {name: conductor}]\nexperiment: {seed: 1}", ["a", "conductor"]),
        ("profiles: [{name: a}]\nexperiment: {seed: 1}", ["a", "conductor"]),
    ],
)
def test_provision_and_status_expect_a_conductor_only_if_the_run_has_one(folder, text, actors):
    file = folder / "app.yaml"
    file.write_text(text)
    assert list(read_members([file]).actors) == actors
    assert expected_actors(Namespace(config=file)) == actors


def test_passwords_are_saved_in_a_private_file_and_not_printed(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    provision("batch.yaml", "--users", "secrets.txt", "--vhost", "fl")
    file = folder / "secrets.txt"
    first = dict(line.split(":") for line in file.read_text().splitlines())
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    file.chmod(0o644)
    for form in ("definitions", "script", "env"):
        provision("batch.yaml", "server.yaml", "--users", "secrets.txt", "--format", form)
    second = dict(line.split(":") for line in file.read_text().splitlines())
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert first == {name: second[name] for name in first}
    assert set(second) == {"fl.client1", "fl.client2", "fl.server"}
    shown = "".join(capsys.readouterr())
    assert not any(password in shown for password in second.values())


def test_passwords_are_printed_on_request(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    provision("server.yaml", "--format", "env", "--show-passwords")
    password = (folder / "roleml-users.txt").read_text().strip().partition(":")[2]
    out = capsys.readouterr().out
    assert f"ROLEML_BROKER='amqp://fl.server:{password}@broker.example:5673/fl?heartbeat=5'" in out


def test_one_environment_variable_works_for_all_actors(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    provision("server.yaml", "batch.yaml", "--format", "env")
    out = capsys.readouterr().out
    url = "amqp://{actor}@broker.example:5673/fl?heartbeat=5&password_file=" + str(
        folder / "roleml-users.txt"
    )
    assert out == f"ROLEML_BROKER='{url}'\n"


def test_with_certificates_there_is_no_password(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    provision("server.yaml", "--certificates")
    (user,) = json.loads(capsys.readouterr().out)["users"]
    assert user["password_hash"] == ""
    assert not (folder / "roleml-users.txt").exists()
    provision("server.yaml", "--certificates", "--format", "env")
    assert "&certfile=fl.{actor}.pem&keyfile=fl.{actor}.key'" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("roles: {}", "no actors in bad.yaml"),
        ("{name: a.b, broker: 'amqp://x/fl'}", "'a.b' is not a valid actor name"),
        ("{name: rml-x, broker: 'amqp://x/fl'}", "reserved"),
        (
            "{name: a, broker: 'amqp://x/a%20b'}",
            "the vhost 'a b' cannot be a part of user names",
        ),
        ("{name: a, broker: 'amqp://x'}", "add --vhost NAME"),
        ("profiles: {a: b}", "must be a list of actors"),
        ("profiles: [{address: x}]", "without a name"),
        ("- 1", "without a name"),
        ("just text", "must contain a mapping"),
        ("name: [", "bad.yaml"),
        (
            "profiles: [{name: a, broker: 'amqp://u:pw@x'}, {name: b, broker: 'amqp://y'}]",
            "different brokers",
        ),
    ],
)
def test_errors_in_a_configuration_are_reported(
    folder: Path, capsys: pytest.CaptureFixture[str], text: str, message: str
) -> None:
    (folder / "bad.yaml").write_text(text)
    assert provision("bad.yaml") == 2
    error = capsys.readouterr().err
    assert message in error
    assert "pw" not in error
    assert provision("missing.yaml") == 2


def test_a_damaged_password_file_is_not_overwritten(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (folder / "roleml-users.txt").write_text("server\n")
    assert provision("server.yaml") == 2
    assert "roleml-users.txt:1: expected user:password" in capsys.readouterr().err
    assert (folder / "roleml-users.txt").read_text() == "server\n"


def test_an_unreachable_management_api_says_so(capsys: pytest.CaptureFixture[str]) -> None:
    assert provision("server.yaml", "--apply", "http://admin:hidden@127.0.0.1:1") == 2
    error = capsys.readouterr().err
    assert "rabbitmq_management" in error
    assert "hidden" not in error
    assert provision("server.yaml", "--apply", "127.0.0.1:15672") == 2


def test_former_users_of_this_application_are_named(capsys: pytest.CaptureFixture[str]) -> None:
    provision("server.yaml", "batch.yaml")
    provision("conductor.yaml", "--vhost", "fl.other")
    assert "able to log in" not in capsys.readouterr().err
    provision("server.yaml")
    assert "still able to log in: client1, client2. " in capsys.readouterr().err


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--remove server --format script", "still in a configuration"),
        ("--remove client1", "add --apply URL or --format script"),
        ("--remove client3 --format script", "no user fl.client3; former actors: client1, client2"),
        ("--rotate client1", "there is no such actor"),
        ("--rotate alice --observer alice", "no password in roleml-users.txt"),
        ("--rotate server --certificates", "have no password"),
        ("--rotate server --format env", "would keep the old password"),
        ("--rotate server --apply http://admin@127.0.0.1:1", "cannot reach"),
    ],
)
def test_a_refused_change_of_users_leaves_the_passwords_as_they_are(
    folder: Path, capsys: pytest.CaptureFixture[str], options: str, message: str
) -> None:
    provision("server.yaml", "batch.yaml")
    before = (folder / "roleml-users.txt").read_text()
    assert provision("server.yaml", *options.split()) == 2
    assert message in capsys.readouterr().err
    assert (folder / "roleml-users.txt").read_text() == before


def test_signing_keys_are_private_and_change_only_on_request(folder: Path) -> None:
    def public(*more: str) -> dict[str, str]:
        assert provision("--vhost", "fl", "--keys", "keys", "--format", "script", *more) == 0
        return dict(line.split(":") for line in (folder / "keys/public.txt").read_text().splitlines())

    first = public("batch.yaml", "--observer", "watcher")
    assert list(first) == ["client1", "client2"]
    assert stat.S_IMODE((folder / "keys/client1.key").stat().st_mode) == 0o600
    signature = read_identity(folder / "keys", "client1").sign(b"text")
    read_identity(folder / "keys", "client2").verify("client1/trainer", signature, b"text", "a text")

    old = (folder / "keys/client1.key").rename(folder / "handed-over")
    assert public("batch.yaml") == first
    with pytest.raises(ValueError, match=r"cannot read .*client1\.key"):
        read_identity(folder / "keys", "client1")
    assert public("batch.yaml", "--rotate", "client1")["client2"] == first["client2"]
    old.replace(folder / "keys/client1.key")
    with pytest.raises(ValueError, match="does not match"):
        read_identity(folder / "keys", "client1")
    assert list(public("server.yaml", "--remove", "client2")) == ["client1", "server"]


def test_only_the_devices_of_a_hub_get_signing_keys(folder: Path) -> None:
    (folder / "hub.yaml").write_text("devices: [north, south]\nusers: [alice]\nadmins: [carol]\n")
    assert provision("hub.yaml", "--vhost", "fl", "--keys", "keys") == 0
    assert {file.name for file in (folder / "keys").iterdir()} == {"north.key", "south.key", "public.txt"}
    with pytest.raises(ForgeryError, match="hub/trainer has no key"):
        read_identity(folder / "keys", "north").require_known(["south/trainer", "hub/trainer"])


def test_damaged_signing_keys_are_not_replaced(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (folder / "public.txt").write_text("client1:abc\n")
    assert provision("server.yaml", "--keys", ".") != 0
    assert "public.txt is damaged" in capsys.readouterr().err


@pytest.mark.parametrize("section", ["federated: {model: mlp, ", "statistics: {"])
def test_the_short_form_has_a_user_for_each_client_of_its_data(
    section: str, folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rows = "".join(f"{'abc'[row % 3]},{row * 7 % 11}.5,{'yes' if row % 2 else 'no'}\n" for row in range(60))
    (folder / "rows.csv").write_text(f"clinic,dose,label\n{rows}")
    (folder / "study.yaml").write_text(section + "data: rows.csv, by: clinic}\n")
    assert provision("study.yaml", "--vhost", "fl", "--keys", "keys") == 0
    users = [user["name"] for user in json.loads(capsys.readouterr().out)["users"]]
    clients = ["client1", "client2", "client3"]
    assert users == [f"fl.{name}" for name in (*clients, "server", "conductor")]
    assert sorted(each.stem for each in (folder / "keys").glob("*.key")) == clients


def test_the_short_form_of_a_hub_adds_no_users(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (folder / "study.yaml").write_text("federated: {data: patients, model: mlp}\n")
    (folder / "hub.yaml").write_text("devices: [north]\n")
    assert provision("study.yaml", "--vhost", "fl") == 2
    assert "name the file of their hub instead" in capsys.readouterr().err
    assert provision("study.yaml", "hub.yaml", "--vhost", "fl") == 0
    assert [user["name"] for user in json.loads(capsys.readouterr().out)["users"]] == ["fl.hub", "fl.north"]
