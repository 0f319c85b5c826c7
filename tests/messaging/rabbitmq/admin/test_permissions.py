"""The generated permissions as regular expressions. tests/broker/test_provisioning.py has a broker."""

from __future__ import annotations

import base64
import hashlib
import json
import re
import subprocess
from pathlib import Path

import pytest

from roleml.messaging.envelope import Kind
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.permissions import (
    Provision,
    grant_of,
    new_password,
    password_hash,
)

OWN_QUEUES = [
    topology.request_queue("alice", "trainer", Kind.SERVICE),
    topology.request_queue("alice", "trainer", Kind.TASK),
    *(
        queue("alice")
        for queue in (
            topology.inbox_queue,
            lambda actor: topology.process_queue(actor, "1f"),
            lambda actor: topology.wills_queue(actor, "1f"),
            topology.dead_queue,
        )
    ),
]
OWN_EXCHANGE = topology.event_exchange(("alice", "trainer"), "loss")
SHARED = [topology.CALL, topology.PRESENCE]


def allows(pattern: str, name: str) -> bool:
    return re.search(pattern, name) is not None


def test_an_actor_may_declare_and_use_its_own_queues_and_exchanges() -> None:
    grant = grant_of("alice")
    for name in [*OWN_QUEUES, OWN_EXCHANGE]:
        assert all(allows(pattern, name) for pattern in (grant.configure, grant.write, grant.read)), name


@pytest.mark.parametrize("other", ["bob", "alice2", "al", "alice-b", "ALICE"])
def test_an_actor_may_only_subscribe_to_events_of_others(other: str) -> None:
    grant = grant_of("alice")
    for name in [*OWN_QUEUES, OWN_EXCHANGE]:
        theirs = name.replace("alice", other)
        assert not allows(grant.configure, theirs)
        assert not allows(grant.write, theirs)
        assert allows(grant.read, theirs) == theirs.startswith("x.")


def test_shared_exchanges_can_be_used_but_not_declared() -> None:
    grant = grant_of("alice")
    for exchange in SHARED:
        assert not allows(grant.configure, exchange)
        assert allows(grant.write, exchange)
        assert allows(grant.read, exchange)
    for exchange in ("amq.default", "amq.topic", "rml.other", "rml.bounce"):
        assert not allows(grant.write, exchange)


@pytest.mark.parametrize(
    ("key", "allowed"),
    [
        (topology.request_key("bob", "trainer", Kind.TASK, "train"), True),
        (topology.inbox_key("bob"), True),
        (topology.process_key("bob"), True),
        (topology.wills_key(topology.wills_queue("alice", "1f")), True),
        (topology.presence_key("alice", "lost"), True),
        (topology.dead_key("alice"), True),
        (topology.wills_key(topology.wills_queue("bob", "1f")), False),
        (topology.presence_key("bob", "lost"), False),
        (topology.presence_key("alice", "ready"), False),
        (topology.dead_key("bob"), False),
        ("to.#", False),
        ("to.*.trainer.task.train", False),
        ("alice.down", False),
        ("", False),
    ],
)
def test_calls_may_go_to_all_actors_but_not_to_their_last_wills(key: str, allowed: bool) -> None:
    (call, _) = grant_of("alice").topics
    assert allows(call.write, key) == allowed


@pytest.mark.parametrize(
    ("key", "allowed"),
    [
        ("to.alice.trainer.task.train", True),
        ("to.alice.@inbox", True),
        ("to.bob.@inbox", False),
        ("to.*.@inbox", False),
        ("to.alice.#", False),
        ("#", False),
        ("to.alice2.x", False),
    ],
)
def test_an_actor_may_only_receive_its_own_calls(key: str, allowed: bool) -> None:
    (call, _) = grant_of("alice").topics
    assert allows(call.read, key) == allowed


def test_an_actor_may_announce_its_own_presence_and_receive_that_of_all() -> None:
    (_, presence) = grant_of("alice").topics
    assert presence.exchange == topology.PRESENCE
    for state in ("ready", "down", "lost", "back"):
        assert allows(presence.write, topology.presence_key("alice", state))
        assert not allows(presence.write, topology.presence_key("bob", state))
    assert allows(presence.read, topology.presence_key("bob", "*"))
    assert not allows(presence.read, "#")


@pytest.mark.parametrize("name", ["", "a.b", "a*", "a b", "x" * 65, "rml", "rml-a", "amq", "a\n", "ä", "@a"])
def test_invalid_names_of_actors_are_refused(name: str) -> None:
    with pytest.raises(ValueError, match="is not a valid actor name"):
        grant_of(name)
    with pytest.raises(ValueError, match="is not a valid actor name"):
        Provision("app", {name: "x"})


def test_passwords_are_long_and_need_no_quoting_anywhere() -> None:
    made = {new_password() for _ in range(100)}
    assert len(made) == 100
    assert all(re.fullmatch(r"[A-Za-z0-9_-]{32}", password) for password in made)


def test_definitions_hold_salted_hashes_and_no_password() -> None:
    definitions = Provision("app", {"alice": "secret", "bob": None}).definitions()
    alice, bob = definitions["users"]
    assert (alice["name"], bob["name"]) == ("app.alice", "app.bob")
    raw = base64.b64decode(alice["password_hash"])
    assert raw[4:] == hashlib.sha256(raw[:4] + b"secret").digest()
    assert bob["password_hash"] == ""
    assert "secret" not in str(definitions)
    assert password_hash("secret") != password_hash("secret")


def test_a_queue_limit_is_a_policy_that_rejects_new_messages() -> None:
    (policy,) = Provision("app", {"alice": "x"}, max_queue_bytes=1000).definitions()["policies"]
    assert policy["definition"] == {"max-length-bytes": 1000, "overflow": "reject-publish"}
    assert Provision("app", {"alice": "x"}).definitions()["policies"] == []


def test_an_application_without_actors_is_refused() -> None:
    with pytest.raises(ValueError, match="no actor"):
        Provision("app", {})


@pytest.mark.posix
def test_the_script_and_the_definitions_have_the_same_content(tmp_path: Path) -> None:
    """Run the script with a rabbitmqctl that records its arguments."""
    told = tmp_path / "told"
    fake = tmp_path / "rabbitmqctl"
    fake.write_text(
        f'#!/bin/sh\nexec 3>&1 >> {told}\nshift\nprintf "[%s]" "$@"\n'
        '[ "$1" != import_definitions ] || cat "$2"\nprintf "\\n"\n'
        '[ "$1" != list_users ] || printf "my-app.carol\\t[]\\n" >&3\n'
    )
    fake.chmod(0o700)
    provision = Provision("my-app", {"alice": "s e'c", "bob": None, "carol": "x"}, max_queue_bytes=5)
    done = subprocess.run(
        ["sh", "-c", provision.script()],
        env={"PATH": f"{tmp_path}:/usr/bin:/bin", "TMPDIR": str(tmp_path)},
        check=True,
        capture_output=True,
        text=True,
        timeout=200,
    )
    assert done.stderr == "user my-app.carol exists, and keeps its password\n"
    lines = told.read_text()
    definitions = provision.definitions()
    imported, _ = json.JSONDecoder().raw_decode(lines[lines.index("{") :])
    assert [user["name"] for user in imported["users"]] == ["my-app.alice", "my-app.bob"]
    assert {key: imported[key] for key in definitions if key != "users"} == {
        key: value for key, value in definitions.items() if key != "users"
    }
    assert "s e'c" not in provision.script()
    assert {path.name for path in tmp_path.iterdir()} == {"told", "rabbitmqctl"}


@pytest.mark.posix
def test_the_script_stops_at_the_first_error(tmp_path: Path) -> None:
    done = subprocess.run(
        ["sh", "-c", Provision("app", {"alice": "?"}).script()],
        env={"PATH": "/usr/bin:/bin", "RABBITMQCTL": "false", "TMPDIR": str(tmp_path)},
        check=False,
        timeout=200,
    )
    assert done.returncode == 1
    assert not list(tmp_path.iterdir())
