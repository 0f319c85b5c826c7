"""The changes and refusals of `roleml broker provision`, with a stand-in for the broker."""

from __future__ import annotations

import json
from contextlib import nullcontext
from functools import partial
from pathlib import Path
from unittest.mock import Mock, call

import pytest

from roleml.cli.broker import provision as module
from roleml.cli.main import main
from roleml.messaging.rabbitmq.admin.management import ManagementAPI
from roleml.messaging.rabbitmq.admin.passwords import read_passwords
from roleml.shared.yaml_files import save_yaml

APPLY = "--apply http://admin@127.0.0.1:1"


@pytest.fixture
def broker(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Mock:
    """A broker with the former user `app.old`, and a user of another application."""
    broker = Mock()
    names = ("app.old", "other.x")
    answers = {  # as after RabbitMQ 4.3, only the export has hashes
        "users": [{"name": name, "has_password": False} for name in names],
        "definitions": {"users": [{"name": name, "password_hash": ""} for name in names]},
    }
    broker.get = answers.__getitem__
    broker.exported_users = partial(ManagementAPI.exported_users, broker)
    monkeypatch.setattr(module, "administering", lambda _: nullcontext(broker))
    monkeypatch.setattr(module, "apply", broker.apply)
    monkeypatch.chdir(tmp_path)
    save_yaml(Path("a.yaml"), {"name": "a"})
    return broker


def provision(options: str) -> int:
    return main(f"broker provision a.yaml --vhost app {options}".split())


def test_apply_prints_nothing_and_deletes_a_former_user_only_on_request(
    broker: Mock, capsys: pytest.CaptureFixture[str]
) -> None:
    assert provision(APPLY) == 0
    assert capsys.readouterr() == (
        "",
        "passwords of 1 actors, 1 of them new, are in roleml-users.txt\nprovisioned 1 users in vhost 'app'\n"
        "not in these configurations, but still able to log in: old. To delete a user, add --remove NAME\n",
    )
    before = read_passwords(Path("roleml-users.txt"))
    assert provision(f"{APPLY} --remove app.old --rotate a --format definitions") == 0
    out, error = capsys.readouterr()
    assert [user["name"] for user in json.loads(out)["users"]] == ["app.a"]
    assert (broker.apply.call_count, broker.delete.call_args_list) == (2, [call("users", "app.old")])
    assert [line[:24] for line in error.splitlines()[2:]] == [
        "app.a has a new password",
        "deleted the user app.old",
    ]
    assert read_passwords(Path("roleml-users.txt")) != before


@pytest.mark.parametrize(
    ("options", "error"),
    [
        (f"{APPLY} --observer old", "the broker already has app.old, but not with the passwords in"),
        (f"{APPLY} --certificates --remove x", "there is no user app.x; former actors: old"),
        ("--format script --remove x", "former actors: none"),
        (f"{APPLY} --remove a", "it is still in a configuration"),
        ("--remove old", "the broker would keep its user"),
        ("--rotate a", "it has no password in"),
        ("--rotate x", "there is no such actor"),
        ("--rotate a --certificates", "have no password"),
    ],
)
def test_a_change_that_cannot_be_complete_changes_nothing(
    broker: Mock, options: str, error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert (provision(options), error in capsys.readouterr().err) == (2, True)
    assert (broker.apply.called, broker.delete.called, Path("roleml-users.txt").exists()) == (False,) * 3
