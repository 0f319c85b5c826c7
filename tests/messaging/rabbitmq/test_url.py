from __future__ import annotations

import traceback
from pathlib import Path

import pytest

from roleml.messaging.rabbitmq.url import BrokerURL


@pytest.fixture(autouse=True)
def no_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("ROLEML_BROKER_USER", "ROLEML_BROKER_PASSWORD"):
        monkeypatch.delenv(name, raising=False)


def login(url: str, actor: str = "alice") -> tuple[str, str]:
    parsed = BrokerURL.parse(url, actor)
    return parsed.user, parsed.password


def test_a_url_is_parsed() -> None:
    url = BrokerURL.parse("amqp://us%40er:p%2Fw@one,two:5673/v%2Fhost?heartbeat=5")
    assert url.hosts == (("one", 5672), ("two", 5673))
    assert (url.user, url.password, url.vhost) == ("us@er", "p/w", "v/host")
    assert url.parameters(0, {}).heartbeat == 5
    assert BrokerURL.parse("amqps://one").hosts == (("one", 5671),)


def test_one_url_works_for_all_actors(tmp_path: Path) -> None:
    users = tmp_path / "users"
    users.write_text("app.bob:b:ob\napp.alice:secret\n")
    url = f"amqp://{{actor}}@host/app?password_file={users}"
    assert login(url) == ("app.alice", "secret")
    assert login(url, "bob") == ("app.bob", "b:ob")
    with pytest.raises(ValueError, match=r"no password for app\.carol"):
        login(url, "carol")


def test_a_broker_may_have_users_that_are_only_named_after_actors(tmp_path: Path) -> None:
    (tmp_path / "users").write_text("alice:secret\n")
    url = BrokerURL.parse(f"amqp://{{actor}}@host/app?password_file={tmp_path / 'users'}", "alice")
    other = url.with_plain_user()
    assert other is not None
    assert (url.user, other.user, other.password) == ("app.alice", "alice", "secret")
    assert other.with_plain_user() is None
    assert BrokerURL.parse("amqp://{actor}:x@host/app?identity=required", "alice").with_plain_user() is None


def test_a_password_can_be_in_a_file_of_one_line(tmp_path: Path) -> None:
    (tmp_path / "password").write_text("secret\n")
    assert login(f"amqp://alice@host?password_file={tmp_path / 'password'}") == ("alice", "secret")
    with pytest.raises(ValueError, match="cannot be read"):
        login(f"amqp://alice@host?password_file={tmp_path / 'none'}")


def test_the_environment_has_defaults_for_the_url(monkeypatch: pytest.MonkeyPatch) -> None:
    assert login("amqp://host") == ("guest", "guest")
    monkeypatch.setenv("ROLEML_BROKER_USER", "env")
    monkeypatch.setenv("ROLEML_BROKER_PASSWORD", "hidden")
    assert login("amqp://host") == ("env", "hidden")
    assert login("amqp://bob@host") == ("bob", "hidden")
    assert login("amqp://bob:x@host") == ("bob", "x")


def test_a_certificate_without_a_password_is_the_login() -> None:
    assert login("amqps://host/app?certfile=a.pem") == ("app.alice", "")
    assert login("amqps://carol@host?certfile={actor}.pem") == ("carol", "")
    assert login("amqps://carol:x@host?certfile=a.pem") == ("carol", "x")


@pytest.mark.parametrize(
    ("url", "required"),
    [
        ("amqp://app.alice:x@host/app", "app"),
        ("amqp://{actor}:x@host/app", "app"),
        ("amqp://app.alice:x@host/other", None),
        ("amqp://alice:x@host/app", None),
        ("amqp://guest:x@host", None),
        ("amqp://app.alice:x@host/app?identity=claimed", None),
        ("amqp://app.alice:x@host/app?identity=required", "app"),
    ],
)
def test_identity_is_required_if_each_actor_has_its_own_user(url: str, required: str | None) -> None:
    assert BrokerURL.parse(url, "alice").identity_of("alice") == required


def test_required_identity_needs_the_actor_s_own_user() -> None:
    with pytest.raises(
        ValueError, match=r"own user 'app.alice': start the URL with amqp://{actor}@"
    ) as raised:
        BrokerURL.parse("amqp://guest:hidden@host/app?identity=required").identity_of("alice")
    assert "hidden" not in str(raised.value)


def test_the_user_of_an_actor_needs_the_vhost_of_its_application() -> None:
    for url in ("amqp://{actor}:x@host", "amqps://host?certfile=a.pem"):
        with pytest.raises(ValueError, match=r"add the vhost of the application at the end, /NAME"):
            BrokerURL.parse(url, "alice")


def test_a_password_that_was_changed_is_read_for_the_next_connection(tmp_path: Path) -> None:
    file = tmp_path / "password"
    file.write_text("old\n")
    url = BrokerURL.parse(f"amqp://alice@host/app?password_file={file}", "alice")
    file.write_text("new\n")
    assert url.parameters(0, {}).credentials.password == "new"


@pytest.mark.parametrize(
    ("url", "message"),
    [
        ("http://host", "amqp:// or amqps://"),
        ("amqp://host?hartbeat=1", "'heartbeat'"),
        ("amqp://host?identity=require", "required"),
        ("amqp://host:port", "'host' in the broker URL has no valid port"),
        ("amqp://host:65536", "a number up to 65535"),
        ("amqp://a host", "'a host' in the broker URL is not a host"),
        ("amqp:/host", "starts with amqp://"),
        ("amqp://[::1", "is not valid: it has an incomplete IPv6 address"),
        ("amqp://host?heartbeat=soon", "heartbeat=soon .* whole number of seconds"),
        ("amqp://{actr}:x@host", "{actr} in the broker URL; only {actor} can be used"),
        ("amqp://a:hid/den@host", "'/' as %2F"),
        ("amqp://a:hid#den@host", "'#' as %23"),
        ("amqp://a:12/hidden@host", "before its host; "),
        ("amqp://a:12?hidden@host", "before its host; "),
        ("amqp://a:12?hidden=1@host", "before its host; "),
        ("amqp://a:[hidden@host", "as %5B"),
        ("amqp://a:hidden\u2100@host", "unusual characters"),
        ("amqp://a:{hidden}@host", "'{' as %7B"),
        ("amqp://a:hidden", "expected host:port, or user:password@host"),
        ("a:hidden@host/app", "starts with amqp://"),
        ("amqp:a:hidden@host", "starts with amqp://"),
    ],
)
def test_an_invalid_url_is_explained(url: str, message: str) -> None:
    with pytest.raises(ValueError, match=message) as raised:
        BrokerURL.parse(url)
    assert "hid" not in "".join(traceback.format_exception(raised.value)).partition("ValueError: ")[2]


def test_a_password_may_have_an_at_sign_or_a_colon() -> None:
    assert login("amqp://alice:se@cr:et@host") == ("alice", "se@cr:et")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig"])
@pytest.mark.parametrize("line", ["s\u00e9cret\r\n", "bob:b\r\nalice:s\u00e9cret\r\n"])
def test_a_password_file_may_come_from_windows(tmp_path: Path, encoding: str, line: str) -> None:
    (tmp_path / "users").write_bytes(line.encode(encoding))
    assert login(f"amqp://alice@host?password_file={tmp_path / 'users'}") == ("alice", "s\u00e9cret")


def test_a_password_file_that_is_no_text_is_explained_without_its_content(tmp_path: Path) -> None:
    (tmp_path / "users").write_bytes(b"hidden\xff")
    with pytest.raises(ValueError, match="is not a text file in UTF-8") as raised:
        login(f"amqp://alice@host?password_file={tmp_path / 'users'}")
    assert "hidden" not in str(raised.value)


def test_a_password_is_not_shown() -> None:
    url = BrokerURL.parse("amqp://alice:hidden@host/app")
    assert "hidden" not in f"{url} {url!r}"
    assert str(url) == "amqp://alice@host:5672/app"


@pytest.mark.parametrize("rest", ["a@SEC/RET@h/v", "a@SEC?RET@h", "a@SEC:RET/x@h:1", "1?{SECRET}@h"])
def test_a_password_with_several_special_characters_is_not_shown(rest: str) -> None:
    with pytest.raises(ValueError, match="%40") as raised:
        BrokerURL.parse(f"amqp://u:{rest}")
    assert not any(part in str(raised.value).upper() for part in ("SEC", "RET"))


def test_a_vhost_may_have_an_at_sign() -> None:
    assert BrokerURL.parse("amqp://u:p@h/team@lab").vhost == "team@lab"


@pytest.mark.parametrize(
    ("url", "end"), [("http://h", ", not http://"), ("secret", ""), ("u:secret@h://", "")]
)
def test_only_a_real_scheme_is_repeated_in_its_refusal(url: str, end: str) -> None:
    with pytest.raises(ValueError, match=f"starts with amqp:// or amqps://{end}$"):
        BrokerURL.parse(url, "a")
