"""`roleml hub init --remove` and `--rotate`: the login ends, and so does what rests on it."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.hub.at_hub.record_gaps import mark_gaps
from roleml.hub.at_hub.store import Folder, State, Store
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.record import Record
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings
from roleml.library.conductor.fleet import FleetOptions
from roleml.runs.folder import HUB_RECORD
from tests.hub.at_hub import test_init
from tests.hub.at_hub.test_init import NAMES, PLAIN, init, invitation

in_folder = test_init.in_folder
users = test_init.users
KEYS = {"alice": "a" * 64, "carol": "c" * 64}
TRUSTS = f"trusts: {KEYS}\n"


def files_of(folder):
    return {file.name: file.read_bytes() for file in Path(folder).iterdir() if file.is_file()}


@pytest.mark.parametrize("flag", ["--remove", "--rotate"])
@pytest.mark.parametrize("how", ["renamed", "vhost omitted", "renamed without the hub's file"])
def test_a_login_ends_whatever_the_name_of_the_folder(users, flag, how):
    vhost = "heart" if how == "vhost omitted" else "old"
    assert main(["hub", "init", "old", "--broker", f"{PLAIN[1]}/{vhost}", *NAMES]) == 0
    Path("old").rename("study")
    north, south, before = invitation("north"), invitation("south"), dict(users)
    names = []
    if how == "renamed without the hub's file":
        Path("study/hub.yaml").unlink()
        names = ["--sites", "north" if flag == "--remove" else "north,south", *NAMES[2:]]
    assert init(flag, "south", *names) == 0
    assert invitation("north") == north
    assert users.keys() - {f"{vhost}.south"} == before.keys() - {f"{vhost}.south"}
    if flag == "--remove":
        assert f"{vhost}.south" not in users
    else:
        assert invitation("south")["password"] != south["password"]


@pytest.mark.parametrize("flag", ["--remove", "--rotate"])
@pytest.mark.parametrize(
    ("url", "text"),
    [
        (f"{PLAIN[1]}/other", "are in the vhost 'study', not in 'other'"),
        ("amqp://admin:secret@other.example", "are at broker.example, not at other.example"),
    ],
)
def test_no_login_is_said_to_end_at_another_broker(users, capsys, flag, url, text):
    init(*NAMES)
    before = files_of("study")
    users.clear()
    assert init(flag, "south", "--broker", url) == 2
    assert text in " ".join(capsys.readouterr().err.split())
    assert (users, files_of("study")) == ({}, before)


def test_a_restored_broker_never_gets_the_login_of_a_removed_site(users):
    init(*NAMES)
    users.clear()
    assert init("--remove", "south") == 0
    assert sorted(users) == ["study.alice", "study.carol", "study.hub", "study.north"]


@pytest.mark.parametrize("remaining", [{"carol": KEYS["carol"]}, {}])
def test_nobody_goes_on_trusting_a_removed_user(users, capsys, remaining):
    rules = f"trusts: {remaining | {'alice': KEYS['alice']}}\n"
    init(*NAMES, rules=rules)
    with Path("study/hub.yaml").open("a") as file:
        file.write(f"{rules}# mine\n")
    capsys.readouterr()
    assert init("--remove", "alice", "--sites", "west") == 0
    assert re.search("on each site +delete alice from 'trusts'", capsys.readouterr().out)
    init("--sites", "east")
    init("--sites", "isle", rules=rules)
    assert "still trusts the removed user alice" in capsys.readouterr().err
    for name in ("north", "south", "west", "east", "isle"):
        assert read_settings(DeviceSettings, Path(f"study/{name}.invitation")).trusts == remaining
    assert read_settings(HubSettings, Path("study/hub.yaml")).trusts == remaining
    assert not any(KEYS["alice"].encode() in content for content in files_of("study").values())
    assert "# mine" in Path("study/hub.yaml").read_text()
    init("--users", "alice", "--sites", "isle", rules=rules)
    assert "alice" in invitation("isle")["trusts"]


def test_a_key_that_an_earlier_release_has_left_behind_is_reported(users, capsys):
    init(*NAMES, rules=TRUSTS)
    assert "signing key" not in capsys.readouterr().err
    Path("study/roleml-rules.yaml").write_text(TRUSTS.replace("carol", "dave"))
    init("--sites", "west")
    assert "signing key of dave, who is not a user" in capsys.readouterr().err


def test_a_new_password_names_the_open_runs_of_its_user(users, capsys):
    init(*NAMES)
    init("--rotate", "alice")
    assert "roleml runs --broker study/alice.invitation" in capsys.readouterr().out
    runs = [("alice", "finished"), ("alice", "running"), ("carol", "running"), ("alice", "queued")]
    tickets = [
        Ticket(number, owner, f"name{number}", "", FleetOptions(), [], state=state)
        for number, (owner, state) in enumerate(runs, 1)
    ]
    Store([Folder(Path("study/roleml-hub/queue"))]).save(State(tickets), {})
    init("--rotate", "alice,north")
    assert re.findall("roleml stop .*", capsys.readouterr().out) == [
        "roleml stop 2 --broker study/alice.invitation  # name2, running",
        "roleml stop 4 --broker study/alice.invitation  # name4, queued",
    ]


def test_the_audit_log_has_removals_and_new_passwords(users, capsys, monkeypatch):
    monkeypatch.setattr("getpass.getuser", lambda: "olga")
    init(*NAMES)
    assert init("--remove", "nobody") == 2
    init("--remove", "south,alice", "--rotate", "north,hub")
    record = Record(Path("study/roleml-hub", HUB_RECORD))
    mark_gaps(record, State(), has_second_copy=False)  # as at the hub's first start
    capsys.readouterr()
    assert main(["runs", "study/roleml-hub", "--record"]) == 0
    out, err = capsys.readouterr()
    assert [line.split()[2:7] for line in out.splitlines()[1:]] == [
        ["south", "removed", "olga", "the", "site's"],
        ["alice", "removed", "olga", "the", "user's"],
        ["north", "rotated", "olga", "the", "site's"],
        ["hub", "rotated", "olga", "the", "hub's"],
    ]
    assert err == ""


def test_a_login_ends_although_the_audit_log_cannot_be_written(users, capsys):
    init(*NAMES)
    Path("study/roleml-hub").write_text("a file")
    assert init("--remove", "south") == 0
    assert "audit log lacks this change" in capsys.readouterr().err
    assert "study.south" not in users
    assert read_settings(HubSettings, Path("study/hub.yaml")).devices == ["north"]
