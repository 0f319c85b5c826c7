"""`roleml hub init`, its invitations, and the start of the programs that use them."""

from __future__ import annotations

import configparser
import json
import re
import shlex
import ssl
import subprocess
import time
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import Mock
from urllib.parse import quote

import pika.exceptions
import pytest
import yaml

from roleml.cli.main import main, parser
from roleml.hub.at_hub import invitations
from roleml.hub.at_site import program as standing
from roleml.hub.common.login import user_login
from roleml.hub.common.messages import Assignment
from roleml.hub.execution.network import Network
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.admin import sync_connection
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.url import BrokerURL
from roleml.messaging.transport import wrapped_transports
from roleml.shared.yaml_files import load_yaml
from tests.actors import Actors, Probe, wait_until
from tests.broker.node import Node
from tests.broker.test_tls import make_certificates
from tests.programs import ROOT

pytestmark = pytest.mark.slow

NAMES = "--devices north,south --users alice --admins carol".split()
PLAIN = ["--broker", "amqp://admin:secret@broker.example"]


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))


@pytest.fixture
def users(monkeypatch: pytest.MonkeyPatch) -> dict[str, Any]:
    """The users of a broker that accepts all definitions and logins. Nothing connects.

    As after RabbitMQ 4.3, only its exported definitions have the hashes of passwords.
    """
    found: dict[str, Any] = {}

    def get(_: ManagementAPI, path: str) -> Any:
        listed = [{"name": name, "has_password": True} for name in found]
        return {"users": listed, "definitions": {"users": list(found.values())}}[path]

    monkeypatch.setattr(ManagementAPI, "get", get)
    monkeypatch.setattr(ManagementAPI, "keeps_topic_permissions", lambda *_: True)
    monkeypatch.setattr(
        ManagementAPI, "post", lambda *_, body: found.update({each["name"]: each for each in body["users"]})
    )
    monkeypatch.setattr("roleml.messaging.rabbitmq.admin.sync_connection.connect", Mock())
    monkeypatch.setattr(ManagementAPI, "delete", lambda _, __, name: found.pop(name))
    monkeypatch.setattr("roleml.messaging.rabbitmq.admin.tls._open_socket", Mock(side_effect=OSError))
    return found


def url_of_device(monkeypatch: pytest.MonkeyPatch, file: str) -> BrokerURL:
    monkeypatch.setattr(standing, "stand_by", stand_by := Mock())
    standing.run_device(Path(file))
    name, url, *_ = stand_by.call_args.args
    return BrokerURL.parse(url, name)


def test_an_invitation_has_the_login_the_authority_and_safe_rules_but_no_secret_of_others(
    users: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    folder = make_certificates(Path("certificates"), "broker.example")
    Path("both.pem").write_text((folder / "ca.key").read_text() + (folder / "ca.pem").read_text())
    url = "amqps://admin:secret@broker.example?cafile=both.pem&heartbeat=20"
    assert main(["hub", "init", "study", "--broker", url, *NAMES]) == 0
    passwords = dict(line.split(":") for line in Path("study/roleml-users.txt").read_text().split())
    monkeypatch.setenv("ROLEML_BROKER", url)
    found = [url_of_device(monkeypatch, "study/north.invitation")]
    found.append(BrokerURL.parse(user_login("study/alice.invitation")[1], "alice"))
    authority = ssl.PEM_cert_to_DER_cert((folder / "ca.pem").read_text())
    for name, each in zip(("north", "alice"), found, strict=True):
        assert (str(each), each.options["heartbeat"]) == (
            f"amqps://study.{name}@broker.example:5671/study",
            "20",
        )
        assert (each.password, each.tls().get_ca_certs(True)) == (passwords[each.user], [authority])
        text = (file := Path(f"study/{name}.invitation")).read_text()
        assert [word for word in (*passwords.values(), "secret", "PRIVATE") if word in text] == [
            each.password
        ]
        assert file.stat().st_mode & 0o077 == 0
    rules = read_settings(DeviceSettings, Path("study/north.invitation"))
    assert (rules.approve, rules.least_rows, rules.has_keys, rules.sites) == (
        True,
        5,
        True,
        ["north", "south"],
    )
    assert rules.requires.secure_sum
    assert [name for name, user in users.items() if user["tags"]] == ["study.carol"]


@pytest.mark.parametrize("devices", ["[north, south]", "\n  - north\n  - south"])
def test_a_second_call_adds_names_and_keeps_the_rest(users: dict[str, Any], devices: str) -> None:
    main(["hub", "init", "study", *PLAIN, *NAMES])
    file, north = Path("study/hub.yaml"), Path("study/north.invitation")
    file.write_text(file.read_text().replace("[north, south]", devices + "\n# mine\nmax_runs: 9"))
    before, invited = read_settings(HubSettings, file), north.read_text()
    Path("rules.yaml").write_text("approve:\ncolumns: [age, 'no']\ndata: /only/there")
    assert main(["hub", "init", "study", *PLAIN, "--devices", "west", "--device-file", "rules.yaml"]) == 0
    after = read_settings(HubSettings, file)
    assert vars(after) == vars(before) | {"devices": ["north", "south", "west"]}
    assert (after.max_runs, "# mine" in file.read_text(), north.read_text()) == (9, True, invited)
    west = read_settings(DeviceSettings, Path("study/west.invitation"), data=".")
    assert (west.approve, west.min_count, west.columns["*"].only) == (False, 5, ["age", "no"])
    assert west.sites == after.devices
    assert west.withholds_identifiers
    north.write_text(invited + "columns:\n  never:\n  - name\n# mine\nworks_for: [alice]\n")
    moved = ["--broker", "amqp://admin:secret@other.example", "--device-file", "rules.yaml"]
    assert main(["hub", "init", "study", *moved, "--devices", "north"]) == 0
    own = read_settings(DeviceSettings, north, data=".")
    assert (own.broker, own.works_for) == ("amqp://north@other.example:5672/study", ["alice"])
    assert (own.approve, own.columns, own.sites) == (False, west.columns, ["north", "south"])


@pytest.mark.parametrize(
    ("words", "error"),
    [
        ([*PLAIN, "--devices", "north"], "needs sites and users"),
        ([*PLAIN, *NAMES, "--users", "North"], "north is named twice"),
        ([*PLAIN, *NAMES, "--devices", "server"], "cannot be named server"),
        ([*PLAIN, *NAMES, "--devices", "../west"], "not a valid actor name"),
        ([*PLAIN, *NAMES, "--device-file", "wrong.yaml"], "did you mean 'approve'"),
        ([*PLAIN, *NAMES, "--device-file", "named.yaml"], "gets from this command"),
        (["--broker", "https://admin@host", *NAMES], "name a RabbitMQ"),
        (["--broker", "amqps://admin@host?cafile=absent.pem", *NAMES], "absent.pem"),
    ],
)
def test_a_wrong_call_changes_nothing(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str], words: list[str], error: str
) -> None:
    Path("wrong.yaml").write_text("aprove: true")
    Path("named.yaml").write_text("name: north")
    assert (main(["hub", "init", "study", *words]), users, Path("study").exists()) == (2, {}, False)
    assert error in " ".join(capsys.readouterr().err.split())


def test_the_users_of_another_hub_stay(users: dict[str, Any], capsys: pytest.CaptureFixture[str]) -> None:
    main(["hub", "init", "study", *PLAIN, *NAMES])
    before = dict(users)
    assert (main(["hub", "init", "other/study", *PLAIN, *NAMES]), users) == (2, before)
    assert "already has study.hub" in capsys.readouterr().err


def test_a_fleet_is_invited_with_one_step_for_all_sites(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    names = [f"sensor{number:03}" for number in range(12)]
    Path("rules.yaml").write_text("approve: false\nmax_seconds: 604800")
    flags = ["--sites", "\n".join(names), "--users", "alice", "--device-file", "rules.yaml"]
    assert main(["hub", "init", "study", *PLAIN, *flags]) == 0
    (step,) = [line for line in capsys.readouterr().out.splitlines() if "roleml join" in line]
    assert step.split() == "on each of 12 sites roleml join NAME.invitation --data PATH".split()
    last = read_settings(DeviceSettings, Path("study/sensor011.invitation"))
    assert (last.approve, last.max_seconds, last.sites) == (False, 604800, names)
    assert last.requires.secure_sum is not None
    for flag, name, needs_consent in [("--remove", "sensor003", False), ("--sites", "later", True)]:
        assert main(["hub", "init", "study", *PLAIN, flag, name]) == 0
        assert ("accept the keys" in capsys.readouterr().out) == needs_consent


@pytest.mark.parametrize("count", [1, 12])
def test_sites_whose_rules_name_their_data_need_no_flag(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str], count: int
) -> None:
    Path("rules.yaml").write_text("data: {readings: /var/lib/readings.csv}")
    names = ",".join(f"sensor{number}" for number in range(count))
    flags = ["--sites", names, "--users", "alice", "--device-file", "rules.yaml"]
    assert main(["hub", "init", "study", *PLAIN, *flags]) == 0
    (step,) = [line for line in capsys.readouterr().out.splitlines() if "roleml join" in line]
    assert step.endswith(".invitation")


def test_a_file_named_init_is_the_file_of_a_hub() -> None:
    Path("init").touch()
    assert parser().parse_args(["hub", "init"]).file == Path("init")


def test_a_unit_repeats_the_command_and_never_has_a_password(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    main(["hub", "init", "study", *PLAIN, *NAMES])
    Path("my 100%.csv").touch()
    words = ["join", "study/north.invitation", "--data", "my 100%.csv", "--label", "a", "--label", "b"]
    capsys.readouterr()
    assert main([*words, "--systemd"]) == 0
    (unit := configparser.ConfigParser()).read_string(capsys.readouterr().out)  # which also reads %% as %
    assert shlex.split(unit["Service"]["ExecStart"])[1:] == ["-m", "roleml", *words]
    assert Path(unit["Service"]["WorkingDirectory"]) == Path.cwd()
    assert main(["hub", *PLAIN, "--systemd"]) == 2
    assert "secret" not in "".join(capsys.readouterr())


@pytest.mark.one_try("the order of starting")
def test_a_machine_waits_for_its_broker_but_not_after_a_refusal(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    lost = pika.exceptions.ProbableAuthenticationError(pika.exceptions.StreamLostError())
    down = [ConnectionRefusedError(), ConnectionRefusedError(), lost]
    refusals = [pika.exceptions.ProbableAuthenticationError(), pika.exceptions.ProbableAccessDeniedError()]
    opened = Mock(side_effect=[*down, Mock(), *refusals])
    monkeypatch.setattr("roleml.messaging.rabbitmq.admin.sync_connection.SyncConnection", opened)
    monkeypatch.setattr(standing, "FIRST_PAUSE_S", 0)
    connect = partial(sync_connection.connect, BrokerURL.parse("amqp://north@broker.example/study"), "test")
    standing._wait_for_broker(connect)
    assert [each.partition(":")[0] for each in caplog.messages] == ["waiting for the broker"] * 2
    for error in ("password is wrong", "does not exist"):
        with pytest.raises(MsgConnectionError, match=error):
            standing._wait_for_broker(connect)


@pytest.mark.broker
def test_an_admin_sees_the_run_of_each_queue_and_connection(managed_node: Node) -> None:
    node, vhost = managed_node, "invited"
    management = f"127.0.0.1:{node.management_port}"
    options = ["--broker", node.url(node.admin, node.admin), "--management", f"http://{management}"]
    assert main(["hub", "init", vhost, *options, *NAMES]) == 0
    password = read_settings(HubSettings, Path(vhost, "carol.invitation")).password
    api = ManagementAPI(f"http://{vhost}.carol:{quote(password)}@{management}")
    url = user_login(f"{vhost}/north.invitation")[1]
    network = Network(url, Assignment(14, "alice", "token", {"north": "north"}), ["north"])
    actors = Actors()
    try:
        with wrapped_transports(network.connect):
            actors.make("north", {"probe": Probe()}).start()
        queues = api.get("queues", vhost)
        assert {each["arguments"].get("x-rml-label") for each in queues} == {"run 14 of alice"}
        names = node.list_connections(vhost)
        assert ["for run 14 of alice" in json.dumps(each) for each in names] == [True, True]
        of_actor = [each["name"] for each in queues if "@wills" not in each["name"]]
        assert [each["name"] for each in queues if re.search(network.queue_filter, each["name"])] == of_actor
        other_run = Network(url, Assignment(15, "alice", "other", {"north": "north"}), ["north"])
        assert not re.search(other_run.queue_filter, str(of_actor))
        wait_until(lambda: api.get("consumers", vhost))
        assert all(each["consumer_tag"].endswith("run 14 of alice") for each in api.get("consumers", vhost))
    finally:
        actors.stop()
        node.delete_vhost(vhost)


def test_init_warns_of_an_authority_without_key_usage(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    make = "openssl req -x509 -newkey ed25519 -nodes -keyout ca.key -out ca.pem -subj /CN=ca".split()
    for extension in ([], ["-addext", "keyUsage=critical,keyCertSign"]):
        subprocess.run([*make, *extension], check=True, capture_output=True)
        assert (
            main(["hub", "init", "study", "--broker", "amqps://a:b@broker.example?cafile=ca.pem", *NAMES])
            == 0
        )
        assert ("no key usage extension" in capsys.readouterr().err) == (not extension)


@pytest.mark.broker
def test_init_needs_an_administrator_and_keeps_the_description_of_a_vhost(
    managed_node: Node, capsys: pytest.CaptureFixture[str]
) -> None:
    node, management = managed_node, f"127.0.0.1:{managed_node.management_port}"
    api = ManagementAPI(f"http://{node.admin}:{node.admin}@{management}")

    def init(user: str, password: str) -> int:
        options = ["--broker", node.url(user, password), "--management", f"http://{management}"]
        return main(["hub", "init", "described", *options, *NAMES])

    api._ask("PUT", ("vhosts", "described"), b'{"description": "our study", "tags": "production"}')
    try:
        for tags in ("", "monitoring"):
            api._ask("PUT", ("users", "nora"), json.dumps({"password": "right", "tags": tags}).encode())
            for password in ("right", "other"):
                assert init("nora", password) == 3
                said = " ".join(capsys.readouterr().err.split())
                assert ("is not an administrator" in said) == (password == "right")
                assert ("password is wrong" in said) == (password == "other")
        assert init(node.admin, node.admin) == 0
        vhost = api.get("vhosts", "described")
        assert (vhost["description"], vhost["tags"]) == ("our study", ["production"])
    finally:
        node.delete_user("nora")
        node.delete_vhost("described")


def init(*words: str, rules: str | None = None) -> int:
    """Call `hub init study`, with a --device-file that has these rules."""
    if rules is not None:
        Path("rules.yaml").write_text(rules)
        words += ("--device-file", "rules.yaml")
    return main(["hub", "init", "study", *PLAIN, *words])


def invitation(name: str) -> dict[str, Any]:
    return yaml.safe_load(Path(f"study/{name}.invitation").read_text())


def test_a_late_site_gets_the_rules_of_the_study_but_not_the_exception_of_another(
    users: dict[str, Any],
) -> None:
    init(*NAMES, rules="min_count: 20\ncolumns: {never: [postcode]}\nmax_seconds: null\nenvironment: {A: b}")
    init("--sites", "north,south", rules="threads: 2")
    init("--sites", "east", rules="min_count: 3\nenvironment: {C: d}")
    init("--sites", "west")
    north, east, west = map(invitation, ("north", "east", "west"))
    differing = {key for key in north | west if north.get(key) != west.get(key)}
    assert differing == {"name", "folder", "broker", "password", "sites"}
    assert (west["min_count"], east["min_count"], east["columns"]) == (20, 3, {"never": ["postcode"]})
    assert east["environment"] == north["environment"] | {"C": "d"}


def test_a_folder_without_stored_rules_says_so_until_it_has_them(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    init(*NAMES, rules="min_count: 20")
    Path("study/roleml-rules.yaml").unlink()
    for name in ("west", "east"):
        assert init("--sites", name) == 0
        assert re.search(f"rules are unknown.*{name}.*--device-file", capsys.readouterr().err)
    init("--sites", "west", rules="min_count: 20")
    Path("rules.yaml").rename("study/roleml-rules.yaml")
    init("--sites", "isle")
    assert "unknown" not in capsys.readouterr().err
    assert invitation("west")["min_count"] == invitation("isle")["min_count"] == 20


@pytest.mark.parametrize("more", [[], ["--sites", "west"]])
def test_a_move_changes_the_login_in_all_invitations_and_nothing_else(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str], more: list[str]
) -> None:
    make_certificates(Path("tls"), "broker.example")
    init(*NAMES, "--broker", "amqps://a:b@broker.example?cafile=tls/ca.pem", rules="min_count: 20")
    for name in ("north", "alice"):
        file = Path(f"study/{name}.invitation")
        file.write_text(file.read_text().replace("min_count: 20", "min_count: 50") + "proxy: http://p:1\n")
    before = {name: invitation(name) for name in ("north", "alice", "carol")}
    Path("study/south.invitation").unlink()
    users.clear()
    assert init("--broker", "amqps://a:b@other.example", *more) == 0
    for name, keys in before.items():
        del keys["authority"]
        assert invitation(name) == keys | {"broker": f"amqps://{name}@other.example:5671/study"}
        assert f"study.{name}" in users
    assert invitation("south")["min_count"] == 20
    assert re.search("on north, south +set 'broker' and 'authority' in your", capsys.readouterr().out)


def test_adding_a_site_does_no_work_for_the_others(
    users: dict[str, Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    init(*NAMES)
    before = dict(users)  # an import would give each hash a new salt
    monkeypatch.setattr(ManagementAPI, "get", get := Mock(return_value=list(users.values())))
    monkeypatch.setattr(invitations, "load_yaml", load := Mock(wraps=invitations.load_yaml))
    assert init("--sites", "west") == 0
    assert users == before | {"study.west": users["study.west"]}
    get.assert_called_once_with("users")
    assert [call.args[0].name for call in load.call_args_list] == ["hub.yaml"]


@pytest.mark.parametrize(
    "words",
    [
        "--remove west",
        "--remove hub",
        "--rotate west",
        "--remove north,south",
        "--sites north --remove north",
    ],
)
def test_a_wrong_change_of_members_changes_nothing(users: dict[str, Any], words: str) -> None:
    init(*NAMES)
    before = dict(users), Path("study/hub.yaml").read_text()
    assert init(*words.split()) == 2
    assert (users, Path("study/hub.yaml").read_text()) == before


@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("study --remove sout", "no site or user sout; it has alice, carol, north, south"),
        ("study --rotate north --remove north", "north is in both --rotate and --remove"),
        ("stdy --rotate north", "name the folder of your study"),
    ],
)
def test_a_mistyped_change_of_members_says_what_would_be_right(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str], words: str, text: str
) -> None:
    init(*NAMES)
    assert main(["hub", "init", *words.split(), *PLAIN]) == 2
    assert text in " ".join(capsys.readouterr().err.split())


def test_only_the_folder_of_a_study_replaces_passwords_that_it_lacks(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    init(*NAMES)
    assert (
        main(["hub", "init", "other/study", *PLAIN, *NAMES, "--rotate", "hub,north,south,alice,carol"]) == 2
    )
    passwords = Path("study/roleml-users.txt")
    backup = passwords.read_text()
    assert init("--rotate", "north") == 0
    passwords.write_text(backup)
    assert init() == 2
    assert "add --rotate north" in " ".join(capsys.readouterr().err.split())
    assert (init("--rotate", "north"), init()) == (0, 0)


def test_an_authority_that_ends_soon_is_reported_and_the_script_extends_it(
    users: dict[str, Any], capsys: pytest.CaptureFixture[str]
) -> None:
    def run(command: str) -> str:
        return subprocess.run(shlex.split(command), check=True, capture_output=True, text=True).stderr

    subject = "-subj '/CN=RoleML test authority'"
    run(f"openssl req -x509 -newkey rsa:2048 -nodes -keyout ca.key -out ca.pem -days 60 {subject}")
    broker = ["--broker", "amqps://a:b@broker.example?cafile=ca.pem"]
    init(*NAMES, *broker)
    assert "authority ca.pem expires in 60.0 days" in capsys.readouterr().err
    Path("old.pem").write_text(invitation("north")["authority"])
    assert "has been extended" in run(f"'{ROOT}/brokers/make-certificates.sh' . broker.example")
    init(*broker)
    said = capsys.readouterr()
    assert (said.err, "set 'authority' in your invitation" in said.out) == ("", True)
    Path("new.pem").write_text(invitation("north")["authority"])
    run("openssl verify -CAfile old.pem server.pem")
    run(f"openssl verify -attime {int(time.time()) + 300 * 86400} -CAfile new.pem server.pem")


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("others", [0, 150])
def test_a_study_whose_names_spell_floats_without_quotes_works_and_is_repaired(
    users: dict[str, Any], others: int
) -> None:
    sites = ["4170e218", "north", "1E-5", *(f"site{number:03}" for number in range(others))]
    Path("rules.yaml").write_text(f"trusts: {{'7e7': '{'ab' * 32}'}}")
    names = ["--sites", ",".join(sites), "--users", "7e7", "--admins", "8e8", "--device-file", "rules.yaml"]
    assert main(["hub", "init", "study", *PLAIN, *names]) == 0
    files = [Path("study", name) for name in ("hub.yaml", "4170e218.invitation", "north.invitation")]
    written = [load_yaml(file) for file in files]
    assert (written[0]["devices"], written[0]["admins"], written[1]["name"]) == (sites, ["8e8"], sites[0])
    assert (written[2]["sites"], list(written[2]["trusts"])) == (sites, ["7e7"])
    kinds = (HubSettings, DeviceSettings, DeviceSettings)
    settings = list(map(read_settings, kinds, files, strict=True))

    for file in [*files, Path("study/roleml-rules.yaml")]:  # as 1.2.0 wrote them
        file.write_text(re.sub(r"'(4170e218|1E-5|7e7|8e8)'", r"\1", file.read_text()))
    assert load_yaml(files[1])["name"] == 4170e218
    assert list(map(read_settings, kinds, files, strict=True)) == settings
    assert main(["hub", "init", "study", *PLAIN]) == 0
    assert list(map(read_settings, kinds, files, strict=True)) == settings
    if not others:  # a long list stays as it is, since its reader has no such floats
        assert [load_yaml(file) for file in files] == written
